//! Renders the systemd-networkd files for virtual interfaces: bonds, VLANs, bridges and VRFs.

use machine_config::{Interface, InterfaceSelector, NetworkSettings, VirtualLink};

use super::network::{push_key_value, push_section_header};
use crate::render::files::RenderedFile;

/// The parts of a `.netdev` file's path before and after the interface name.
const NETDEV_PATH_PARTS: [&str; 2] = ["/etc/systemd/network/10-machined-", ".netdev"];

/// Returns the interface that the `.netdev` file at `path` creates, or `None` for other files. The
/// agent must delete the interface together with the file, because networkd does not.
pub(crate) fn netdev_interface_name(path: &str) -> Option<&str> {
    path.strip_prefix(NETDEV_PATH_PARTS[0])?
        .strip_suffix(NETDEV_PATH_PARTS[1])
}

/// Returns the name of a virtual interface, or `None` for a physical interface.
pub(super) fn virtual_interface_name(interface: &Interface) -> Option<&str> {
    match (&interface.virtual_link, &interface.selector) {
        (Some(_), InterfaceSelector::Name(name)) => Some(name),
        _ => None,
    }
}

/// Renders the `.netdev` file of each virtual interface, and a `.network` file for each member NIC
/// that has no entry of its own.
pub(super) fn virtual_interface_files(network: &NetworkSettings) -> Vec<RenderedFile> {
    let mut files = Vec::new();
    for interface in &network.interfaces {
        let (Some(kind), Some(name)) = (&interface.virtual_link, virtual_interface_name(interface))
        else {
            continue;
        };
        let path = NETDEV_PATH_PARTS.join(name);
        files.push(RenderedFile::world_readable(
            path,
            netdev_text(name, kind, interface.mac_address.as_deref()),
        ));
        let has_own_entry = |selector: &InterfaceSelector| {
            network
                .interfaces
                .iter()
                .any(|other| other.selector == *selector)
        };
        let nics = kind
            .member_interfaces()
            .iter()
            .filter(|member| !has_own_entry(member));
        for (index, nic) in nics.enumerate() {
            let path = format!("/etc/systemd/network/09-machined-{name}@{index}.network");
            files.push(RenderedFile::world_readable(
                path,
                member_network_text(nic, kind, name, interface.mtu),
            ));
        }
    }
    files
}

/// Returns the `[Network]` settings that attach `interface` to the VLANs, bond, bridge or VRF on
/// top of it.
pub(super) fn vlan_bond_bridge_vrf_settings<'a>(
    interface: &Interface,
    network: &'a NetworkSettings,
) -> Vec<(&'static str, &'a str)> {
    let others = network.interfaces.iter();
    let all = others
        .filter_map(|other| Some((other.virtual_link.as_ref()?, virtual_interface_name(other)?)));
    all.filter_map(|(kind, name)| match kind {
        VirtualLink::Vlan { link, .. } => (*link == interface.selector).then_some(("VLAN", name)),
        kind => {
            let is_member = kind.member_interfaces().contains(&interface.selector);
            is_member.then_some((networkd_kind(kind), name))
        }
    })
    .collect()
}

const fn networkd_kind(kind: &VirtualLink) -> &'static str {
    match kind {
        VirtualLink::Bond(_) => "Bond",
        VirtualLink::Bridge(_) => "Bridge",
        VirtualLink::Vlan { .. } => "VLAN",
        VirtualLink::Vrf { .. } => "VRF",
    }
}

fn netdev_text(name: &str, kind: &VirtualLink, mac_address: Option<&str>) -> String {
    let mut text = String::from("[NetDev]\n");
    push_key_value(&mut text, "Name", name);
    push_key_value(&mut text, "Kind", networkd_kind(kind).to_ascii_lowercase());
    // Otherwise networkd derives a MAC address from the interface name and the machine ID, and DHCP
    // assigns a different IP address than it gives to the NIC.
    if let Some(address) = mac_address {
        push_key_value(&mut text, "MACAddress", address);
    } else if let Some(InterfaceSelector::HardwareAddress(address)) =
        kind.member_interfaces().first()
        && !matches!(kind, VirtualLink::Vrf { .. })
    {
        push_key_value(&mut text, "MACAddress", address);
    }
    match kind {
        VirtualLink::Bond(bond) => {
            push_section_header(&mut text, "Bond");
            push_key_value(&mut text, "Mode", bond.mode);
            // Without link monitoring, a NIC that has lost its link stays in use.
            push_key_value(&mut text, "MIIMonitorSec", "100ms");
            if let Some(policy) = bond.hash_policy {
                push_key_value(&mut text, "TransmitHashPolicy", policy);
            }
            if let Some(rate) = bond.lacp_rate {
                push_key_value(&mut text, "LACPTransmitRate", rate);
            }
        }
        VirtualLink::Vlan { id, .. } => {
            push_section_header(&mut text, "VLAN");
            push_key_value(&mut text, "Id", id);
        }
        VirtualLink::Vrf { table, .. } => {
            push_section_header(&mut text, "VRF");
            push_key_value(&mut text, "Table", table);
        }
        VirtualLink::Bridge(_) => {}
    }
    text
}

/// Renders the `.network` file for a member NIC of a bond or bridge. It matches on the permanent
/// MAC address, because the NIC's current address may be that of the bond or bridge.
fn member_network_text(
    nic: &InterfaceSelector,
    kind: &VirtualLink,
    name: &str,
    mtu: Option<u32>,
) -> String {
    let mut text = nic_match_section(nic);
    if let Some(mtu) = mtu {
        push_section_header(&mut text, "Link");
        push_key_value(&mut text, "MTUBytes", mtu);
    }
    push_section_header(&mut text, "Network");
    push_key_value(&mut text, networkd_kind(kind), name);
    push_key_value(&mut text, "LinkLocalAddressing", "no");
    text
}

/// Renders a `.network` file for each entry of `unmanagedInterfaces`. The names sort after those of
/// the configured interfaces, and before the image's default file.
pub(super) fn unmanaged_interface_files(network: &NetworkSettings) -> Vec<RenderedFile> {
    let file = |(index, nic)| {
        let path = format!("/etc/systemd/network/10-machined-unmanaged-{index:02}.network");
        RenderedFile::world_readable(path, nic_match_section(nic) + "\n[Link]\nUnmanaged=yes\n")
    };
    network
        .unmanaged_interfaces
        .iter()
        .enumerate()
        .map(file)
        .collect()
}

fn nic_match_section(nic: &InterfaceSelector) -> String {
    let mut text = String::from("[Match]\n");
    match nic {
        InterfaceSelector::Name(name) => push_key_value(&mut text, "Name", name),
        InterfaceSelector::HardwareAddress(address) => {
            push_key_value(&mut text, "PermanentMACAddress", address);
        }
        InterfaceSelector::Driver(driver) => push_key_value(&mut text, "Driver", driver),
    }
    push_key_value(&mut text, "Type", "ether");
    text
}
