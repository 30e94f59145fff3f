//! Reads and changes the settings of interfaces with the programs `ethtool` and `ip`.

use std::time::Duration;

use anyhow::Context;
use machine_plan::network::ethernet::{
    EthernetInterface, NicSetting, ObservedNicSetting, ObservedNicSettings,
};
use serde_json::Value;

use crate::host::programs;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn list_interfaces() -> anyhow::Result<Vec<EthernetInterface>> {
    let json = programs::run("ip", &["-json", "-details", "link"], "", COMMAND_TIMEOUT).await?;
    let links: Vec<Value> =
        serde_json::from_str(&json).context("cannot parse the output of ip link")?;
    let mut interfaces: Vec<_> = links.iter().filter_map(parse_link).collect();
    for nic in interfaces.iter_mut().filter(|nic| !nic.is_virtual) {
        // udev may be renaming the NIC, and then runs the unit again.
        let text = ethtool(&["--driver", &nic.name]).await.unwrap_or_default();
        nic.driver = field(&text, "driver:").unwrap_or_default().to_owned();
    }
    Ok(interfaces)
}

pub(super) async fn read_settings(interface: &str) -> anyhow::Result<ObservedNicSettings> {
    let mut settings = parse_offloads(&ethtool(&["--show-features", interface]).await?);
    // The command fails for an interface without rings.
    if let Ok(text) = ethtool(&["--show-ring", interface]).await {
        settings.extend(
            ["rx", "tx"]
                .iter()
                .filter_map(|ring| parse_ring(&text, ring)),
        );
    }
    Ok(settings)
}

pub(super) async fn change_setting(
    interface: &str,
    setting: &NicSetting,
    value: &str,
) -> anyhow::Result<()> {
    let (command, name) = match setting {
        NicSetting::Offload(name) => ("--features", name),
        NicSetting::Ring(name) => ("--set-ring", name),
    };
    ethtool(&[command, interface, name, value]).await.map(drop)
}

async fn ethtool(arguments: &[&str]) -> anyhow::Result<String> {
    programs::run("ethtool", arguments, "", COMMAND_TIMEOUT).await
}

fn parse_link(link: &Value) -> Option<EthernetInterface> {
    // ip prints the permanent address only if the current address differs.
    let address = link["permaddr"].as_str().or(link["address"].as_str());
    Some(EthernetInterface {
        index: link["ifindex"].as_u64()?.try_into().ok()?,
        name: link["ifname"].as_str()?.to_owned(),
        permanent_address: address.unwrap_or_default().to_owned(),
        driver: String::new(),
        is_virtual: link["linkinfo"]["info_kind"].is_string() || link["link_type"] == "loopback",
    })
}

/// Parses the text output, in which a group's members are indented. The JSON output has no groups.
fn parse_offloads(text: &str) -> ObservedNicSettings {
    let mut settings = ObservedNicSettings::new();
    let mut heading = "";
    for (name, state) in text.lines().filter_map(|line| line.split_once(": ")) {
        let is_member = name.starts_with('\t');
        if !is_member {
            heading = name;
        } else if let Some(group) = settings.get_mut(&NicSetting::Offload(heading.to_owned())) {
            // A group changes only through its members.
            group.requested = None;
        }
        let (active, note) = state.split_once(' ').unwrap_or((state, ""));
        let requested = match note {
            "[fixed]" => None,
            "[requested on]" => Some("on"),
            "[requested off]" => Some("off"),
            _ => Some(active),
        };
        let state = ObservedNicSetting {
            active: active.to_owned(),
            requested: requested.map(str::to_owned),
            group: is_member.then(|| heading.to_owned()),
            maximum: None,
        };
        settings.insert(NicSetting::Offload(name.trim().to_owned()), state);
    }
    settings
}

fn parse_ring(text: &str, ring: &str) -> Option<(NicSetting, ObservedNicSetting)> {
    let (maximums, current) = text.split_once("Current hardware settings:")?;
    let label = format!("{}:", ring.to_uppercase());
    let size = |section: &str| field(section, &label)?.parse::<u32>().ok();
    let active = size(current)?.to_string();
    let state = ObservedNicSetting {
        requested: Some(active.clone()),
        active,
        group: None,
        maximum: size(maximums),
    };
    Some((NicSetting::Ring(ring.to_owned()), state))
}

fn field<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    text.lines()
        .find_map(|line| line.strip_prefix(label))
        .map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_has_current_and_maximum_size_unless_unsupported() {
        let text = "Ring parameters for eno1:\nPre-set maximums:\nRX:\t\t4096\nRX Mini:\tn/a\nTX:\t\tn/a\n\
                    Current hardware settings:\nRX:\t\t256\nRX Mini:\tn/a\nTX:\t\tn/a\nTX Push:\toff\n";
        let (_, rx) = parse_ring(text, "rx").unwrap();
        assert_eq!((rx.active.as_str(), rx.maximum), ("256", Some(4096)));
        assert_eq!(parse_ring(text, "tx"), None);
    }

    #[test]
    fn bond_member_is_a_physical_nic_with_its_permanent_address() {
        let link = serde_json::json!({
            "ifindex": 3, "ifname": "eno2", "link_type": "ether",
            "address": "52:54:00:12:34:56", "permaddr": "52:54:00:12:34:57",
            "linkinfo": { "info_slave_kind": "bond" },
        });
        let member = parse_link(&link).unwrap();
        assert!(!member.is_virtual);
        assert_eq!(member.permanent_address, "52:54:00:12:34:57");
    }
}
