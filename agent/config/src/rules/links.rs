//! Validates interface selectors and virtual interfaces: bonds, VLANs, bridges and VRFs.

use super::network::shadowing_interface_pattern;
use crate::document::{InterfaceSection, MemberSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{Bond, BondMode, Interface, InterfaceSelector, VirtualLink};

/// The MTU of a NIC whose config sets none.
const DEFAULT_MTU: u32 = 1500;

/// Validates an interface selector, which must set exactly one of name, MAC address and driver.
pub(super) fn validate_interface_selector(
    selectors: [&Option<String>; 3],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<InterfaceSelector> {
    const HINT: &str =
        "to select the interface, set exactly one of name, hardwareAddress and driver";
    match selectors.iter().filter(|choice| choice.is_some()).count() {
        1 => {}
        // A selector may be present but invalid, which is already reported.
        _ if !report.is_subtree_valid(at) => return None,
        0 => {
            report.reject_value(
                at,
                ValueError::new("does not select an interface").with_hint(HINT),
            );
            return None;
        }
        _ => {
            report.reject_value(
                at,
                ValueError::new("has more than one interface selector").with_hint(HINT),
            );
            return None;
        }
    }
    let [name, address, driver] = selectors;
    if let Some(name) = name {
        // The kernel limits names to 15 bytes. systemd treats the name as a glob pattern.
        let allowed = |c: char| c.is_ascii_graphic() && !matches!(c, '/' | ':' | '"' | '\\' | '!');
        if name.is_empty()
            || name.len() > 15
            || !name.chars().all(allowed)
            || matches!(name.as_str(), "lo" | "." | ".." | "all" | "default")
        {
            let error = ValueError::new("is not a valid interface name");
            report.reject_value(
                &at.key("name"),
                error.with_hint(
                    "use 1 to 15 ASCII characters, such as eth0, without spaces, slashes, \
                     backslashes, colons, double quotes or exclamation marks; lo, all, default, . \
                     and .. are reserved",
                ),
            );
        }
        return Some(InterfaceSelector::Name(name.clone()));
    }
    if let Some(address) = address {
        let address = validate_mac_address(address, &at.key("hardwareAddress"), report);
        return Some(InterfaceSelector::HardwareAddress(address));
    }
    let driver = driver.as_ref()?;
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    if driver.is_empty() || driver.len() > 64 || !driver.bytes().all(allowed) {
        let error = ValueError::new("is not a valid NIC driver name");
        report.reject_value(
            &at.key("driver"),
            error.with_hint("use a kernel driver such as virtio_net"),
        );
    }
    Some(InterfaceSelector::Driver(driver.clone()))
}

/// Returns the address in lower case.
fn validate_mac_address(
    address: &str,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> String {
    let octet = |part: &str| part.len() == 2 && part.bytes().all(|b| b.is_ascii_hexdigit());
    let parts = address.split(':').collect::<Vec<_>>();
    if parts.len() != 6 || !parts.iter().all(|part| octet(part)) {
        let error = ValueError::new("is not a valid MAC address");
        report.reject_value(
            at,
            error.with_hint("write the address like 52:54:00:12:34:56"),
        );
    } else if address == "00:00:00:00:00:00"
        || u8::from_str_radix(parts[0], 16).is_ok_and(|first| first & 1 == 1)
    {
        let error = ValueError::new("must not be an all-zero or multicast MAC address");
        report.reject_value(
            at,
            error.with_hint("use the NIC's own address, as ip link shows it"),
        );
    }
    address.to_ascii_lowercase()
}

/// Validates an entry's `macAddress`.
pub(super) fn validate_virtual_mac_address(
    section: &InterfaceSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<String> {
    let (address, at) = (section.mac_address.as_ref()?, at.key("macAddress"));
    if section.bond.is_none() && section.vlan.is_none() && section.bridge.is_none() {
        let error = ValueError::new("only a bond, VLAN or bridge can be given a MAC address");
        report.reject_key(&at, error.with_hint("to select a NIC, use hardwareAddress"));
    }
    Some(validate_mac_address(address, &at, report))
}

/// Validates `unmanagedInterfaces`, which must leave the machine a NIC to be reached through.
pub(super) fn validate_unmanaged_interfaces(
    sections: &[MemberSection],
    interfaces: &[Interface],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<InterfaceSelector> {
    let mut selectors = Vec::new();
    for (index, section) in sections.iter().enumerate() {
        let at = at.index(index);
        let fields = [&section.name, &section.hardware_address, &section.driver];
        let Some(selector) = validate_interface_selector(fields, &at, report) else {
            continue;
        };
        let selects_several = match &selector {
            InterfaceSelector::Name(name) => name.contains(['*', '?', '[']),
            InterfaceSelector::HardwareAddress(_) => false,
            InterfaceSelector::Driver(_) => true,
        };
        let is_configured = |interface: &Interface| {
            interface.selector == selector
                || super::network::shadowing_interface_pattern(&interface.selector, &selector)
                    .is_some()
                || (interface.virtual_link.iter())
                    .any(|link| link.member_interfaces().contains(&selector))
        };
        if interfaces.iter().any(is_configured) {
            let error = ValueError::new(
                "has no effect, because machine.network.interfaces selects the same NICs",
            );
            report.reject_value(
                &at,
                error.with_hint("remove the NICs from one of the two lists"),
            );
        } else if selects_several && interfaces.is_empty() {
            let error = ValueError::new(
                "may select every NIC, which would leave the machine without a network",
            );
            let hint = "list the machine's own NIC in machine.network.interfaces, such as {name: ens5, dhcp: true}";
            report.reject_value(&at, error.with_hint(hint));
        }
        selectors.push(selector);
    }
    selectors
}

/// Validates an entry's `bond`, `vlan`, `bridge` or `vrf` settings. Returns `None` for a physical
/// interface.
pub(super) fn validate_virtual_interface(
    section: &InterfaceSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<VirtualLink> {
    let InterfaceSection {
        name,
        bond,
        vlan,
        bridge,
        vrf,
        ..
    } = section;
    let type_count = [
        bond.is_some(),
        vlan.is_some(),
        bridge.is_some(),
        vrf.is_some(),
    ];
    let type_count = type_count.into_iter().filter(|way| *way).count();
    if type_count == 0 {
        reject_undefined_virtual(name.as_deref(), at, report);
        return None;
    }
    if type_count > 1 {
        let error = ValueError::new("has more than one virtual interface type");
        report.reject_value(
            at,
            error.with_hint("set only one of bond, vlan, bridge and vrf"),
        );
        return None;
    }
    let plain = |name: &String| {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.');
        name.bytes().all(allowed)
    };
    if !name.as_ref().is_some_and(plain) && report.is_subtree_valid(at) {
        let error = ValueError::new("a virtual interface needs a valid name");
        report.reject_value(
            at,
            error.with_hint(
                "set the virtual interface's name, using only letters, digits, -, _ and .",
            ),
        );
    }
    if let Some(bond) = bond {
        let at = at.key("bond");
        // The kernel supports these options only in some bond modes.
        let lacp = bond.mode == BondMode::Lacp;
        let hashes = lacp || matches!(bond.mode, BondMode::BalanceXor | BondMode::BalanceTlb);
        for (key, is_set) in [
            ("lacpRate", bond.lacp_rate.is_some() && !lacp),
            (
                "transmitHashPolicy",
                bond.transmit_hash_policy.is_some() && !hashes,
            ),
        ] {
            if is_set {
                let error = ValueError::new(format!(
                    "has no effect in bond mode {}, and is not allowed in that mode",
                    bond.mode
                ));
                report.reject_value(
                    &at.key(key),
                    error.with_hint("remove the field, or use bond mode 802.3ad"),
                );
            }
        }
        return Some(VirtualLink::Bond(Bond {
            mode: bond.mode,
            interfaces: validate_members(&bond.interfaces, &at, report),
            hash_policy: bond.transmit_hash_policy,
            lacp_rate: bond.lacp_rate,
        }));
    }
    if let Some(bridge) = bridge {
        // A bridge may have no ports, for example if virtual machines attach to it later.
        let listed = bridge.interfaces.iter().enumerate();
        let at = at.key("bridge").key("interfaces");
        let all =
            listed.filter_map(|(index, entry)| validate_member(entry, &at.index(index), report));
        return Some(VirtualLink::Bridge(all.collect()));
    }
    if let Some(vrf) = vrf {
        let at = at.key("vrf");
        reject_reserved_routing_table(vrf.table, &at, report);
        return Some(VirtualLink::Vrf {
            table: vrf.table,
            interfaces: validate_members(&vrf.interfaces, &at, report),
        });
    }
    let vlan = vlan.as_ref()?;
    if !(1..=4094).contains(&vlan.id) {
        let error = ValueError::new(format!("{} is not a valid VLAN ID", vlan.id));
        report.reject_value(
            &at.key("vlan").key("id"),
            error.with_hint("use a VLAN ID from 1 to 4094"),
        );
    }
    let link = if vlan.link.contains(':') {
        InterfaceSelector::HardwareAddress(vlan.link.to_ascii_lowercase())
    } else {
        InterfaceSelector::Name(vlan.link.clone())
    };
    Some(VirtualLink::Vlan { id: vlan.id, link })
}

/// Rejects routing table 0 and the kernel's reserved tables: default, main and local (253 to 255).
pub(super) fn reject_reserved_routing_table(
    table: u32,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    if table == 0 || (253..=255).contains(&table) {
        let error = ValueError::new(format!("routing table {table} is reserved by the kernel"));
        report.reject_value(
            &at.key("table"),
            error.with_hint("use another routing table, such as 100"),
        );
    }
}

/// Rejects a name such as `bond0` or `eth0.100` if the entry does not create that interface. The
/// machine would have no network.
fn reject_undefined_virtual(name: Option<&str>, at: &DocumentPath, report: &mut ProblemReport<'_>) {
    let Some(name) = name.filter(|name| !name.contains(['*', '?'])) else {
        return;
    };
    let numbered = |prefix: &str| {
        let rest = name.strip_prefix(prefix);
        rest.is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_digit()))
    };
    let hint = match name.split_once('.') {
        Some((link, id)) => {
            let id = id
                .parse::<u16>()
                .map_or("…".to_owned(), |id| id.to_string());
            format!("add vlan: {{id: {id}, link: {link}}}")
        }
        None if numbered("bond") || numbered("team") => {
            "add bond: with its mode and its interfaces".to_owned()
        }
        None if numbered("br") => "add bridge: with its interfaces".to_owned(),
        None if numbered("vlan") => "add vlan: with its id and its link".to_owned(),
        None => return,
    };
    let error = ValueError::new(
        "the name looks like a virtual interface (a bond, bridge or VLAN), but the entry does not create one",
    );
    report.reject_unless_stored_config(&at.key("name"), error.with_hint(hint));
}

fn validate_members(
    listed: &[MemberSection],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<InterfaceSelector> {
    let at = at.key("interfaces");
    if listed.is_empty() {
        let error = ValueError::new("a bond, bridge or VRF must list at least one interface");
        report.reject_value(
            &at,
            error.with_hint("list the member interfaces, for example - name: eth0"),
        );
    }
    let listed = listed.iter().enumerate();
    let all = listed.filter_map(|(index, entry)| validate_member(entry, &at.index(index), report));
    all.collect()
}

fn validate_member(
    section: &MemberSection,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<InterfaceSelector> {
    let selectors = [&section.name, &section.hardware_address, &section.driver];
    validate_interface_selector(selectors, at, report)
}

/// Validates the relationships between interfaces: VLAN parents, membership in bonds, bridges and
/// VRFs, and cycles.
pub(super) fn validate_interface_relationships(
    all: &[Interface],
    paths: &[DocumentPath],
    report: &mut ProblemReport<'_>,
) {
    let (mut claimed, mut vlans) = (Vec::new(), Vec::new());
    for (interface, at) in all.iter().zip(paths) {
        let is_used = all.iter().any(|other| match &other.virtual_link {
            Some(VirtualLink::Vlan { link, .. }) => *link == interface.selector,
            Some(virtual_link) => virtual_link
                .member_interfaces()
                .contains(&interface.selector),
            None => false,
        });
        let unaddressed = !interface.dhcp && interface.addresses.is_empty();
        let may_be_unaddressed = matches!(
            interface.virtual_link,
            Some(VirtualLink::Bridge(_) | VirtualLink::Vlan { .. } | VirtualLink::Vrf { .. })
        );
        if unaddressed && !is_used && !may_be_unaddressed && report.is_subtree_valid(at) {
            let error = ValueError::new("the interface has neither dhcp nor addresses");
            report.reject_value(at, error.with_hint("set dhcp: true, or list addresses"));
        }
        let Some(virtual_link) = &interface.virtual_link else {
            continue;
        };
        if let VirtualLink::Vlan { id, link } = virtual_link {
            validate_vlan_parent(interface, link, all, at, report);
            if vlans.contains(&(id, link)) {
                let error = ValueError::new("another entry creates the same VLAN")
                    .with_hint("use one entry for each VLAN ID on a parent interface");
                report.reject_value(&at.key("vlan"), error);
            }
            vlans.push((id, link));
        }
        for member in virtual_link.member_interfaces() {
            let is_vrf = matches!(virtual_link, VirtualLink::Vrf { .. });
            match membership_error(member, all, &claimed, is_vrf) {
                Some(error) => report.reject_value(at, error),
                None => claimed.push(member),
            }
        }
        if has_cycle(interface, all) {
            let error = ValueError::new(
                "the interface depends on itself through VLAN parents or member interfaces",
            )
            .with_hint("remove the cycle in vlan.link and interfaces");
            report.reject_value(at, error);
        }
    }
}

/// Checks that a VLAN has exactly one parent interface, whose MTU is at least the VLAN's.
fn validate_vlan_parent(
    vlan: &Interface,
    link: &InterfaceSelector,
    all: &[Interface],
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    let below = at.key("vlan").key("link");
    let parent = all.iter().find(|other| other.selector == *link);
    let parent_mtu = parent.and_then(|parent| parent.mtu).unwrap_or(DEFAULT_MTU);
    if matches!(link, InterfaceSelector::Name(name) if name.contains(['*', '?'])) {
        let error = ValueError::new("the VLAN's parent must not contain wildcards");
        report.reject_value(
            &below,
            error.with_hint("name exactly one interface as the VLAN's parent"),
        );
    } else if parent.is_none() && report.is_subtree_valid(at) {
        let error =
            ValueError::new("the VLAN's parent is not an entry in machine.network.interfaces");
        let hint = "add an entry with this name or hardwareAddress to machine.network.interfaces";
        report.reject_value(&below, error.with_hint(hint));
    } else if vlan.mtu.is_some_and(|mtu| mtu > parent_mtu) {
        let error = ValueError::new(format!(
            "the VLAN's MTU exceeds the parent interface's MTU of {parent_mtu}"
        ));
        report.reject_value(
            &at.key("mtu"),
            error.with_hint("raise the parent interface's mtu too"),
        );
    }
}

/// Returns an error if the interface cannot be a member of a bond, bridge or VRF.
fn membership_error(
    member: &InterfaceSelector,
    all: &[Interface],
    claimed: &[&InterfaceSelector],
    is_vrf: bool,
) -> Option<ValueError> {
    if claimed.contains(&member) {
        let error =
            ValueError::new("a member interface already belongs to another bond, bridge or VRF");
        return Some(error.with_hint("add each interface to only one bond, bridge or VRF"));
    }
    let same = |other: &&Interface| match other.virtual_link {
        Some(_) => other.selector == *member,
        None => {
            other.selector == *member
                || shadowing_interface_pattern(member, &other.selector).is_some()
        }
    };
    let own_entry = all.iter().find(same);
    if is_vrf {
        let error =
            || ValueError::new("a member of the VRF has no entry in machine.network.interfaces");
        return match own_entry {
            Some(_) => None,
            None => Some(error().with_hint(
                "add an entry for the VRF member, with its addresses, to \
                 machine.network.interfaces",
            )),
        };
    }
    let own_entry = own_entry?;
    if own_entry.virtual_link.is_none() {
        let error = ValueError::new(
            "a member NIC also has its own entry in interfaces, which is not allowed in a bond or bridge",
        );
        return Some(error.with_hint(
            "remove the NIC's entry, and move its settings to this entry for the bond or bridge",
        ));
    }
    (own_entry.dhcp || !own_entry.addresses.is_empty()).then(|| {
        ValueError::new(
            "a member interface has its own addresses or uses DHCP, which is not allowed in a \
             bond or bridge",
        )
        .with_hint("configure addresses on the top-level interface only (the bond or bridge)")
    })
}

/// Whether an interface depends on itself through VLAN parents or members.
fn has_cycle(from: &Interface, all: &[Interface]) -> bool {
    let mut pending = vec![from];
    let mut seen = Vec::new();
    while let Some(virtual_link) = pending.pop().and_then(|entry| entry.virtual_link.as_ref()) {
        let link = match virtual_link {
            VirtualLink::Vlan { link, .. } => std::slice::from_ref(link),
            other => other.member_interfaces(),
        };
        for below in link {
            if *below == from.selector {
                return true;
            }
            if !seen.contains(&below) {
                seen.push(below);
                pending.extend(all.iter().filter(|other| other.selector == *below));
            }
        }
        while pending
            .last()
            .is_some_and(|entry| entry.virtual_link.is_none())
        {
            pending.pop();
        }
    }
    false
}
