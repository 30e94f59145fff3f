//! Validates interface selectors and virtual interfaces: bonds, VLANs, bridges and VRFs.

use super::network::covers;
use crate::document::{InterfaceSection, MemberSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Bond, BondMode, Interface, InterfaceSelector, Made};

/// The MTU of a NIC whose config sets none.
const MTU: u32 = 1500;

/// Validates an interface selector, which must set exactly one of name, MAC address and driver.
pub(super) fn selector(
    chosen: [&Option<String>; 3],
    at: &Path,
    report: &mut Report<'_>,
) -> Option<InterfaceSelector> {
    const ONE: &str = "set exactly one of name, hardwareAddress and driver";
    match chosen.iter().filter(|choice| choice.is_some()).count() {
        1 => {}
        // A selector may be present but invalid, which is already reported.
        _ if !report.whole(at) => return None,
        0 => {
            report.value(at, Fault::new("does not select an interface").hint(ONE));
            return None;
        }
        _ => {
            report.value(
                at,
                Fault::new("has more than one interface selector").hint(ONE),
            );
            return None;
        }
    }
    let [name, address, driver] = chosen;
    if let Some(name) = name {
        // The kernel limits names to 15 bytes. systemd treats the name as a glob pattern.
        let allowed = |c: char| c.is_ascii_graphic() && !matches!(c, '/' | ':' | '"' | '\\' | '!');
        if name.is_empty()
            || name.len() > 15
            || !name.chars().all(allowed)
            || matches!(name.as_str(), "lo" | "." | ".." | "all" | "default")
        {
            let fault = Fault::new("is not a valid interface name");
            report.value(
                &at.key("name"),
                fault.hint("use 1 to 15 characters, for example eth0"),
            );
        }
        return Some(InterfaceSelector::Name(name.clone()));
    }
    if let Some(address) = address {
        let octet = |part: &str| part.len() == 2 && part.bytes().all(|b| b.is_ascii_hexdigit());
        let parts = address.split(':').collect::<Vec<_>>();
        if parts.len() != 6 || !parts.iter().all(|part| octet(part)) {
            let fault = Fault::new("is not a valid MAC address");
            report.value(
                &at.key("hardwareAddress"),
                fault.hint("write the address like 52:54:00:12:34:56"),
            );
        } else if address == "00:00:00:00:00:00"
            || u8::from_str_radix(parts[0], 16).is_ok_and(|first| first & 1 == 1)
        {
            let fault = Fault::new("must not be an all-zero or multicast MAC address");
            report.value(
                &at.key("hardwareAddress"),
                fault.hint("use the NIC's own address, as ip link shows it"),
            );
        }
        return Some(InterfaceSelector::HardwareAddress(
            address.to_ascii_lowercase(),
        ));
    }
    let driver = driver.as_ref()?;
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    if driver.is_empty() || driver.len() > 64 || !driver.bytes().all(allowed) {
        let fault = Fault::new("is not a valid driver name");
        report.value(&at.key("driver"), fault.hint("use a kernel driver such as virtio_net"));
    }
    Some(InterfaceSelector::Driver(driver.clone()))
}

/// Validates an entry's `bond`, `vlan`, `bridge` or `vrf` settings. Returns `None` for a physical
/// interface.
pub(super) fn made(section: &InterfaceSection, at: &Path, report: &mut Report<'_>) -> Option<Made> {
    let InterfaceSection {
        name,
        bond,
        vlan,
        bridge,
        vrf,
        ..
    } = section;
    let ways = [
        bond.is_some(),
        vlan.is_some(),
        bridge.is_some(),
        vrf.is_some(),
    ];
    let ways = ways.into_iter().filter(|way| *way).count();
    if ways == 0 {
        nobodys(name.as_deref(), at, report);
        return None;
    }
    if ways > 1 {
        let fault = Fault::new("has more than one virtual interface type");
        report.value(at, fault.hint("set only one of bond, vlan, bridge and vrf"));
        return None;
    }
    let plain = |name: &String| {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.');
        name.bytes().all(allowed)
    };
    if !name.as_ref().is_some_and(plain) && report.whole(at) {
        let fault = Fault::new("a virtual interface needs a valid name");
        report.value(
            at,
            fault.hint("set name, using only letters, digits, -, _ and ."),
        );
    }
    if let Some(bond) = bond {
        let at = at.key("bond");
        // The kernel supports these options only in some bond modes.
        let lacp = bond.mode == BondMode::Lacp;
        let hashes = lacp || matches!(bond.mode, BondMode::BalanceXor | BondMode::BalanceTlb);
        for (key, said) in [
            ("lacpRate", bond.lacp_rate.is_some() && !lacp),
            (
                "transmitHashPolicy",
                bond.transmit_hash_policy.is_some() && !hashes,
            ),
        ] {
            if said {
                let fault = Fault::new(format!("has no effect in bond mode {}", bond.mode));
                report.value(&at.key(key), fault.hint("remove the field, or use mode 802.3ad"));
            }
        }
        return Some(Made::Bond(Bond {
            mode: bond.mode,
            interfaces: members(&bond.interfaces, &at, report),
            hash_policy: bond.transmit_hash_policy,
            lacp_rate: bond.lacp_rate,
        }));
    }
    if let Some(bridge) = bridge {
        // A bridge may have no ports, for example if virtual machines attach to it later.
        let listed = bridge.interfaces.iter().enumerate();
        let at = at.key("bridge").key("interfaces");
        let all = listed.filter_map(|(index, one)| member(one, &at.index(index), report));
        return Some(Made::Bridge(all.collect()));
    }
    if let Some(vrf) = vrf {
        let at = at.key("vrf");
        table(vrf.table, &at, report);
        return Some(Made::Vrf {
            table: vrf.table,
            interfaces: members(&vrf.interfaces, &at, report),
        });
    }
    let vlan = vlan.as_ref()?;
    if !(1..=4094).contains(&vlan.id) {
        let fault = Fault::new(format!("{} is not a valid VLAN ID", vlan.id));
        report.value(&at.key("vlan").key("id"), fault.hint("use an ID from 1 to 4094"));
    }
    let link = if vlan.link.contains(':') {
        InterfaceSelector::HardwareAddress(vlan.link.to_ascii_lowercase())
    } else {
        InterfaceSelector::Name(vlan.link.clone())
    };
    Some(Made::Vlan { id: vlan.id, link })
}

/// Rejects routing table 0 and the kernel's reserved tables: default, main and local (253 to 255).
pub(super) fn table(table: u32, at: &Path, report: &mut Report<'_>) {
    if table == 0 || (253..=255).contains(&table) {
        let fault = Fault::new(format!("routing table {table} is reserved by the kernel"));
        report.value(&at.key("table"), fault.hint("use another table, such as 100"));
    }
}

/// Rejects a name such as `bond0` or `eth0.100` if the entry does not create that interface. The
/// machine would have no network.
fn nobodys(name: Option<&str>, at: &Path, report: &mut Report<'_>) {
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
    let fault = Fault::new("looks like a virtual interface, but the entry does not create one");
    report.later(&at.key("name"), fault.hint(hint));
}

fn members(listed: &[MemberSection], at: &Path, report: &mut Report<'_>) -> Vec<InterfaceSelector> {
    let at = at.key("interfaces");
    if listed.is_empty() {
        let fault = Fault::new("must list at least one interface");
        report.value(&at, fault.hint("list the interfaces, for example - name: eth0"));
    }
    let listed = listed.iter().enumerate();
    let all = listed.filter_map(|(index, one)| member(one, &at.index(index), report));
    all.collect()
}

fn member(
    section: &MemberSection,
    at: &Path,
    report: &mut Report<'_>,
) -> Option<InterfaceSelector> {
    let chosen = [&section.name, &section.hardware_address, &section.driver];
    selector(chosen, at, report)
}

/// Validates the relationships between interfaces: VLAN parents, membership in bonds, bridges and
/// VRFs, and cycles.
pub(super) fn together(all: &[Interface], places: &[Path], report: &mut Report<'_>) {
    let (mut taken, mut vlans) = (Vec::new(), Vec::new());
    for (interface, at) in all.iter().zip(places) {
        let carries = all.iter().any(|other| match &other.made {
            Some(Made::Vlan { link, .. }) => *link == interface.selector,
            Some(made) => made.members().contains(&interface.selector),
            None => false,
        });
        let silent = !interface.dhcp && interface.addresses.is_empty();
        let bare = matches!(
            interface.made,
            Some(Made::Bridge(_) | Made::Vlan { .. } | Made::Vrf { .. })
        );
        if silent && !carries && !bare && report.whole(at) {
            let fault = Fault::new("the interface has neither dhcp nor addresses");
            report.value(at, fault.hint("set dhcp: true, or list addresses"));
        }
        let Some(made) = &interface.made else {
            continue;
        };
        if let Made::Vlan { id, link } = made {
            carried(interface, link, all, at, report);
            if vlans.contains(&(id, link)) {
                let fault = Fault::new("another entry creates the same VLAN").hint("use one entry for each VLAN ID on a parent interface");
                report.value(&at.key("vlan"), fault);
            }
            vlans.push((id, link));
        }
        for member in made.members() {
            let domain = matches!(made, Made::Vrf { .. });
            match misplaced(member, all, &taken, domain) {
                Some(fault) => report.value(at, fault),
                None => taken.push(member),
            }
        }
        if circles(interface, all) {
            let fault = Fault::new("the interface depends on itself").hint("remove the cycle in vlan.link and interfaces");
            report.value(at, fault);
        }
    }
}

/// Checks that a VLAN has exactly one parent interface, whose MTU is at least the VLAN's.
fn carried(
    vlan: &Interface,
    link: &InterfaceSelector,
    all: &[Interface],
    at: &Path,
    report: &mut Report<'_>,
) {
    let below = at.key("vlan").key("link");
    let carrier = all.iter().find(|other| other.selector == *link);
    let most = carrier.and_then(|carrier| carrier.mtu).unwrap_or(MTU);
    if matches!(link, InterfaceSelector::Name(name) if name.contains(['*', '?'])) {
        let fault = Fault::new("the VLAN's parent must not contain wildcards");
        report.value(&below, fault.hint("name exactly one interface"));
    } else if carrier.is_none() && report.whole(at) {
        let fault = Fault::new("the VLAN's parent is not an entry in interfaces");
        let hint = "add an entry with this name or hardwareAddress";
        report.value(&below, fault.hint(hint));
    } else if vlan.mtu.is_some_and(|mtu| mtu > most) {
        let fault = Fault::new(format!("exceeds the parent interface's MTU of {most}"));
        report.value(&at.key("mtu"), fault.hint("raise the parent interface's mtu too"));
    }
}

/// Returns an error if the interface cannot be a member of a bond, bridge or VRF.
fn misplaced(
    member: &InterfaceSelector,
    all: &[Interface],
    taken: &[&InterfaceSelector],
    domain: bool,
) -> Option<Fault> {
    if taken.contains(&member) {
        let fault = Fault::new("a member interface already belongs to another bond, bridge or VRF");
        return Some(fault.hint("add each interface to only one bond, bridge or VRF"));
    }
    let same = |other: &&Interface| match other.made {
        Some(_) => other.selector == *member,
        None => other.selector == *member || covers(member, &other.selector).is_some(),
    };
    let own = all.iter().find(same);
    if domain {
        let fault = || Fault::new("a member of the VRF has no entry in interfaces");
        return match own {
            Some(_) => None,
            None => Some(fault().hint("add an entry for the member, with its addresses")),
        };
    }
    let own = own?;
    if own.made.is_none() {
        let fault = Fault::new("a member NIC also has its own entry in interfaces");
        return Some(fault.hint("remove the NIC's entry, and move its settings to this entry"));
    }
    (own.dhcp || !own.addresses.is_empty()).then(|| {
        Fault::new("a member interface has its own addresses or uses DHCP")
            .hint("configure addresses on the top-level interface only")
    })
}

/// Whether an interface depends on itself through VLAN parents or members.
fn circles(from: &Interface, all: &[Interface]) -> bool {
    let mut ahead = vec![from];
    let mut seen = Vec::new();
    while let Some(made) = ahead.pop().and_then(|one| one.made.as_ref()) {
        let link = match made {
            Made::Vlan { link, .. } => std::slice::from_ref(link),
            other => other.members(),
        };
        for below in link {
            if *below == from.selector {
                return true;
            }
            if !seen.contains(&below) {
                seen.push(below);
                ahead.extend(all.iter().filter(|other| other.selector == *below));
            }
        }
        while ahead.last().is_some_and(|one| one.made.is_none()) {
            ahead.pop();
        }
    }
    false
}
