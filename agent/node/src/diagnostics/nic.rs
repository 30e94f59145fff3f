//! Reads a NIC's driver, speed, offloads and ring sizes.

use machined_proto::v1::HostLink;

use super::PROGRAM_TIMEOUT;
use crate::host::programs;

/// Adds the driver's settings to a link.
pub(super) async fn add_driver_settings(link: &mut HostLink) -> anyhow::Result<()> {
    let sysfs = std::path::Path::new("/sys/class/net").join(&link.name);
    let driver = sysfs.join("device/driver").read_link().unwrap_or_default();
    link.driver = driver
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned();
    let speed = tokio::fs::read_to_string(sysfs.join("speed"))
        .await
        .unwrap_or_default();
    link.speed_mbps = speed.trim().parse().unwrap_or(0);
    let features = programs::run(
        "ethtool",
        &["--show-features", &link.name],
        "",
        PROGRAM_TIMEOUT,
    )
    .await?;
    parse_offloads(&features, link);
    if !link.driver.is_empty() {
        // ethtool fails if the driver has no rings.
        let rings =
            programs::run("ethtool", &["--show-ring", &link.name], "", PROGRAM_TIMEOUT).await;
        parse_rings(&rings.unwrap_or_default(), link);
    }
    Ok(())
}

fn parse_offloads(output: &str, link: &mut HostLink) {
    for (name, state) in output
        .lines()
        .filter_map(|line| line.trim().split_once(": "))
    {
        if state.starts_with("on") {
            link.offloads_on.push(name.to_owned());
        } else if !state.contains("[fixed]") {
            link.offloads_off.push(name.to_owned());
        }
    }
}

/// ethtool prints the maximum sizes first, and then the current sizes.
fn parse_rings(output: &str, link: &mut HostLink) {
    let sizes = |label: &str| {
        let values = output.lines().filter_map(|line| line.strip_prefix(label));
        let mut values = values.map(|value| value.trim().parse().unwrap_or(0));
        (values.next().unwrap_or(0), values.next().unwrap_or(0))
    };
    (link.rx_ring_max, link.rx_ring) = sizes("RX:");
    (link.tx_ring_max, link.tx_ring) = sizes("TX:");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offloads_and_ring_sizes_are_parsed() {
        let mut link = HostLink::default();
        let features = "Features for en0:\nrx-checksumming: on [fixed]\n\ttx-checksum-ipv4: off \
                        [fixed]\n\ttx-tcp-segmentation: off [requested on]\n";
        parse_offloads(features, &mut link);
        assert_eq!(link.offloads_on, ["rx-checksumming"]);
        assert_eq!(link.offloads_off, ["tx-tcp-segmentation"]);
        let rings = "Pre-set maximums:\nRX:\t\t4096\nRX Mini:\tn/a\nTX:\t\tn/a\nCurrent hardware settings:\nRX:\t\t256\nTX:\t\t64\n";
        parse_rings(rings, &mut link);
        assert_eq!(
            [
                link.rx_ring,
                link.rx_ring_max,
                link.tx_ring,
                link.tx_ring_max
            ],
            [256, 4096, 64, 0]
        );
    }
}
