//! Reads the stored `network-config` of a NoCloud seed, and reports the parts that are not in effect.

use std::path::Path;
use std::time::Duration;

use futures_util::TryStreamExt;
use machine_config::{MachineConfig, PhysicalNic, SeedFinding, SeedNetwork};
use rtnetlink::packet_route::link::{LinkAttribute, Prop};

use crate::conditions::{Condition, ConditionKind};
use crate::network::routes::connect_netlink;
use crate::paths;

const NETLINK_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the stored file, which is empty if the machine never had a seed with a `network-config`.
pub(crate) fn read_stored_seed() -> SeedNetwork {
    std::fs::read(paths::SEED_NETWORK_CONFIG_FILE)
        .map(|bytes| SeedNetwork::from_stored(&bytes))
        .unwrap_or_default()
}

/// Returns the problems of the file on this machine.
pub(crate) async fn seed_findings(seed: &SeedNetwork) -> Vec<SeedFinding> {
    if seed.settings.interfaces.is_empty() {
        return seed.findings(&[]);
    }
    let mut nics = physical_nics(Path::new("/sys/class/net"));
    for nic in &mut nics {
        let query = Box::pin(alternative_names(nic.name.clone()));
        let names = tokio::time::timeout(NETLINK_TIMEOUT, query).await;
        nic.alternative_names = names.ok().flatten().unwrap_or_default();
    }
    seed.findings(&nics)
}

/// Returns the problems of the stored file, unless the config's interfaces replace the file.
pub(crate) async fn seed_findings_for_config(config: &MachineConfig) -> Vec<SeedFinding> {
    if !config.network().interfaces.is_empty() {
        return Vec::new();
    }
    seed_findings(&read_stored_seed()).await
}

/// Returns a condition if the machine may lack a setting that its seed was meant to give it.
pub async fn seed_network_condition(config: &MachineConfig) -> Option<Condition> {
    condition_for(&seed_findings_for_config(config).await)
}

fn condition_for(findings: &[SeedFinding]) -> Option<Condition> {
    let serious = findings.iter().filter(|finding| finding.is_serious);
    let messages: Vec<_> = serious.map(|finding| finding.message.as_str()).collect();
    (!messages.is_empty()).then(|| {
        Condition::new(
            ConditionKind::SeedNetworkIgnored,
            "network-config",
            messages.join("; "),
        )
    })
}

/// Lists the interfaces that have a device driver. sysfs does not have their alternative names.
fn physical_nics(directory: &Path) -> Vec<PhysicalNic> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut nics: Vec<PhysicalNic> = entries
        .filter_map(|entry| {
            let driver = entry.path().join("device/driver").read_link().ok()?;
            let mac = std::fs::read_to_string(entry.path().join("address")).ok()?;
            Some(PhysicalNic {
                name: entry.file_name().into_string().ok()?,
                alternative_names: Vec::new(),
                mac: mac.trim().to_owned(),
                driver: driver.file_name()?.to_str()?.to_owned(),
            })
        })
        .collect();
    nics.sort_by(|one, other| one.name.cmp(&other.name));
    nics
}

async fn alternative_names(name: String) -> Option<Vec<String>> {
    let handle = connect_netlink().ok()?;
    let mut links = handle.link().get().match_name(name).execute();
    let link = links.try_next().await.ok()??;
    let mut names = Vec::new();
    for attribute in link.attributes {
        if let LinkAttribute::PropList(properties) = attribute {
            for property in properties {
                if let Prop::AltIfName(name) = property {
                    names.push(name);
                }
            }
        }
    }
    Some(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::space::NetNamespace;

    #[test]
    fn unmatched_entry_is_a_condition_unless_it_sets_only_dhcp() {
        let sysfs = tempfile::tempdir().unwrap();
        for name in ["ens18", "cni0"] {
            let directory = sysfs.path().join(name);
            std::fs::create_dir_all(directory.join("device")).unwrap();
            crate::durable::write_atomically(
                &directory.join("address"),
                b"52:54:00:00:00:01\n",
                0o600,
            )
            .unwrap();
        }
        std::os::unix::fs::symlink("../virtio_net", sysfs.path().join("ens18/device/driver"))
            .unwrap();
        let message = |entry: &str| {
            let text = format!("version: 2\nethernets:\n  eth0: {entry}\n");
            let seed = SeedNetwork::parse(text.as_bytes()).unwrap();
            condition_for(&seed.findings(&physical_nics(sysfs.path()))).map(|found| found.message)
        };
        assert_eq!(
            message("{addresses: [192.0.2.11/24]}").unwrap(),
            "3:3 no NIC matches the name eth0 (this machine has ens18 52:54:00:00:00:01)"
        );
        assert_eq!(message("{dhcp4: true}"), None);
        assert_eq!(
            message("{match: {driver: virtio_net}, addresses: [192.0.2.11/24]}"),
            None
        );
    }

    #[test]
    fn alternative_names_come_from_the_kernel() {
        let space = NetNamespace::new();
        space.ip("link add ens18 type veth peer name other");
        space.ip("link property add dev ens18 altname enp0s18");
        let names = space.run(|| {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build().unwrap();
            runtime.block_on(alternative_names("ens18".to_owned()))
        });
        assert_eq!(names.unwrap(), ["enp0s18"]);
    }
}
