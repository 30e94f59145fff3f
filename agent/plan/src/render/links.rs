//! Renders the systemd-networkd files for virtual interfaces: bonds, VLANs, bridges and VRFs.

use machine_config::{Interface, InterfaceSelector, Made, Network};

use super::network::{line, section};
use crate::files::RenderedFile;

/// The parts of a `.netdev` file's path before and after the interface name.
const MAKES: [&str; 2] = ["/etc/systemd/network/10-machined-", ".netdev"];

/// Returns the interface that the `.netdev` file at `path` creates, or `None` for other files. The
/// agent must delete the interface together with the file, because networkd does not.
pub(crate) fn made_by(path: &str) -> Option<&str> {
    path.strip_prefix(MAKES[0])?.strip_suffix(MAKES[1])
}

/// Returns the name of a virtual interface, or `None` for a physical interface.
pub(super) fn name(interface: &Interface) -> Option<&str> {
    match (&interface.made, &interface.selector) {
        (Some(_), InterfaceSelector::Name(name)) => Some(name),
        _ => None,
    }
}

/// Renders the `.netdev` file of each virtual interface, and a `.network` file for each member NIC
/// that has no entry of its own.
pub(super) fn files(network: &Network) -> Vec<RenderedFile> {
    let mut files = Vec::new();
    for interface in &network.interfaces {
        let (Some(made), Some(name)) = (&interface.made, name(interface)) else {
            continue;
        };
        let path = MAKES.join(name);
        files.push(RenderedFile::public(path, device(name, made)));
        let entry =
            |which: &InterfaceSelector| network.interfaces.iter().any(|one| one.selector == *which);
        let cards = made.members().iter().filter(|member| !entry(member));
        for (place, card) in cards.enumerate() {
            let path = format!("/etc/systemd/network/09-machined-{name}@{place}.network");
            files.push(RenderedFile::public(
                path,
                member(card, made, name, interface.mtu),
            ));
        }
    }
    files
}

/// Returns the `[Network]` settings that attach `interface` to the VLANs, bond, bridge or VRF on
/// top of it.
pub(super) fn above<'a>(
    interface: &Interface,
    network: &'a Network,
) -> Vec<(&'static str, &'a str)> {
    let others = network.interfaces.iter();
    let all = others.filter_map(|other| Some((other.made.as_ref()?, name(other)?)));
    all.filter_map(|(made, name)| match made {
        Made::Vlan { link, .. } => (*link == interface.selector).then_some(("VLAN", name)),
        made => {
            let has = made.members().contains(&interface.selector);
            has.then_some((master(made), name))
        }
    })
    .collect()
}

const fn master(made: &Made) -> &'static str {
    match made {
        Made::Bond(_) => "Bond",
        Made::Bridge(_) => "Bridge",
        Made::Vlan { .. } => "VLAN",
        Made::Vrf { .. } => "VRF",
    }
}

fn device(name: &str, made: &Made) -> String {
    let mut text = String::from("[NetDev]\n");
    line(&mut text, "Name", name);
    line(&mut text, "Kind", master(made).to_ascii_lowercase());
    // Otherwise networkd derives a MAC address from the interface name and the machine ID, and DHCP
    // assigns a different IP address than it gives to the NIC.
    if let Some(InterfaceSelector::HardwareAddress(address)) = made.members().first()
        && !matches!(made, Made::Vrf { .. })
    {
        line(&mut text, "MACAddress", address);
    }
    match made {
        Made::Bond(bond) => {
            section(&mut text, "Bond");
            line(&mut text, "Mode", bond.mode);
            // Without link monitoring, a NIC that has lost its link stays in use.
            line(&mut text, "MIIMonitorSec", "100ms");
            if let Some(policy) = bond.hash_policy {
                line(&mut text, "TransmitHashPolicy", policy);
            }
            if let Some(rate) = bond.lacp_rate {
                line(&mut text, "LACPTransmitRate", rate);
            }
        }
        Made::Vlan { id, .. } => {
            section(&mut text, "VLAN");
            line(&mut text, "Id", id);
        }
        Made::Vrf { table, .. } => {
            section(&mut text, "VRF");
            line(&mut text, "Table", table);
        }
        Made::Bridge(_) => {}
    }
    text
}

/// Renders the `.network` file for a member NIC of a bond or bridge. It matches on the permanent
/// MAC address, because the NIC's current address may be that of the bond or bridge.
fn member(card: &InterfaceSelector, made: &Made, name: &str, mtu: Option<u32>) -> String {
    let mut text = String::from("[Match]\n");
    match card {
        InterfaceSelector::Name(name) => line(&mut text, "Name", name),
        InterfaceSelector::HardwareAddress(address) => {
            line(&mut text, "PermanentMACAddress", address);
        }
        InterfaceSelector::Driver(driver) => line(&mut text, "Driver", driver),
    }
    line(&mut text, "Type", "ether");
    if let Some(mtu) = mtu {
        section(&mut text, "Link");
        line(&mut text, "MTUBytes", mtu);
    }
    section(&mut text, "Network");
    line(&mut text, master(made), name);
    line(&mut text, "LinkLocalAddressing", "no");
    text
}
