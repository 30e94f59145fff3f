//! Bonds, VLANs, bridges and routing domains, as systemd-networkd makes them.

use machine_config::{Interface, InterfaceSelector, Made, Network};

use super::network::{line, section};
use crate::files::RenderedFile;

/// How the file that makes an interface is named, before and after its name.
const MAKES: [&str; 2] = ["/etc/systemd/network/10-machined-", ".netdev"];

/// The interface that a file makes, if it makes one: it has to go with the file, for networkd leaves it.
pub(crate) fn made_by(path: &str) -> Option<&str> {
    path.strip_prefix(MAKES[0])?.strip_suffix(MAKES[1])
}

/// The name of an interface that the machine makes.
pub(super) fn name(interface: &Interface) -> Option<&str> {
    match (&interface.made, &interface.selector) {
        (Some(_), InterfaceSelector::Name(name)) => Some(name),
        _ => None,
    }
}

/// What makes them, and puts cards into them.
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

/// What an interface carries, as lines of its `[Network]`.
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
    // Else networkd makes one of its name and the machine's id, and DHCP gives another address than to the card.
    if let Some(InterfaceSelector::HardwareAddress(address)) = made.members().first()
        && !matches!(made, Made::Vrf { .. })
    {
        line(&mut text, "MACAddress", address);
    }
    match made {
        Made::Bond(bond) => {
            section(&mut text, "Bond");
            line(&mut text, "Mode", bond.mode);
            // Without it a card that lost its link stays in use.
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

/// A card that is in a bond or bridge. Its present hardware address may be that one's.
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
