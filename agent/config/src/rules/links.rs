//! Which interface is meant, and those that the machine makes: bonds, VLANs and bridges.

use super::network::covers;
use crate::document::{InterfaceSection, MemberSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Bond, BondMode, Interface, InterfaceSelector, Made};

/// What a card carries unless it is told otherwise.
const MTU: u32 = 1500;

/// By name, hardware address or driver, whichever is given.
pub(super) fn selector(
    chosen: [&Option<String>; 3],
    at: &Path,
    report: &mut Report<'_>,
) -> Option<InterfaceSelector> {
    const ONE: &str = "write exactly one of name, hardwareAddress and driver";
    match chosen.iter().filter(|choice| choice.is_some()).count() {
        1 => {}
        // One of them may be there, but broken.
        _ if !report.whole(at) => return None,
        0 => {
            report.value(at, Fault::new("does not say which interface").hint(ONE));
            return None;
        }
        _ => {
            report.value(
                at,
                Fault::new("says in several ways which interface").hint(ONE),
            );
            return None;
        }
    }
    let [name, address, driver] = chosen;
    if let Some(name) = name {
        // The kernel's limit is 15 bytes; systemd matches by pattern.
        let allowed = |c: char| c.is_ascii_graphic() && !matches!(c, '/' | ':' | '"' | '\\' | '!');
        if name.is_empty()
            || name.len() > 15
            || !name.chars().all(allowed)
            || matches!(name.as_str(), "lo" | "." | ".." | "all" | "default")
        {
            let fault = Fault::new("is not the name of an interface");
            report.value(
                &at.key("name"),
                fault.hint("1 to 15 characters, for example eth0"),
            );
        }
        return Some(InterfaceSelector::Name(name.clone()));
    }
    if let Some(address) = address {
        let octet = |part: &str| part.len() == 2 && part.bytes().all(|b| b.is_ascii_hexdigit());
        let parts = address.split(':').collect::<Vec<_>>();
        if parts.len() != 6 || !parts.iter().all(|part| octet(part)) {
            let fault = Fault::new("is not a hardware address");
            report.value(
                &at.key("hardwareAddress"),
                fault.hint("write it like 52:54:00:12:34:56"),
            );
        } else if address == "00:00:00:00:00:00"
            || u8::from_str_radix(parts[0], 16).is_ok_and(|first| first & 1 == 1)
        {
            let fault = Fault::new("is no machine's: it is zero, or of a group");
            report.value(
                &at.key("hardwareAddress"),
                fault.hint("a card's own, as ip link shows it"),
            );
        }
        return Some(InterfaceSelector::HardwareAddress(
            address.to_ascii_lowercase(),
        ));
    }
    let driver = driver.as_ref()?;
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    if driver.is_empty() || driver.len() > 64 || !driver.bytes().all(allowed) {
        let fault = Fault::new("is not the name of a driver");
        report.value(&at.key("driver"), fault.hint("for example virtio_net"));
    }
    Some(InterfaceSelector::Driver(driver.clone()))
}

/// What an interface is made of, if the machine makes it.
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
        let fault = Fault::new("is made in several ways");
        report.value(at, fault.hint("write one of bond, vlan, bridge and vrf"));
        return None;
    }
    let plain = |name: &String| {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.');
        name.bytes().all(allowed)
    };
    if !name.as_ref().is_some_and(plain) && report.whole(at) {
        let fault = Fault::new("is made by the machine, and has no name for it");
        report.value(
            at,
            fault.hint("write name: with letters, digits, - _ and . alone"),
        );
    }
    if let Some(bond) = bond {
        let at = at.key("bond");
        // The kernel knows them in these alone.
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
                let fault = Fault::new(format!("means nothing in mode {}", bond.mode));
                report.value(&at.key(key), fault.hint("leave it out, or choose 802.3ad"));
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
        // One without any is for what comes later, as virtual machines.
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
        let fault = Fault::new(format!("{} is no VLAN's number", vlan.id));
        report.value(&at.key("vlan").key("id"), fault.hint("1 to 4094"));
    }
    let link = if vlan.link.contains(':') {
        InterfaceSelector::HardwareAddress(vlan.link.to_ascii_lowercase())
    } else {
        InterfaceSelector::Name(vlan.link.clone())
    };
    Some(Made::Vlan { id: vlan.id, link })
}

/// The kernel's own tables are local, main and default.
pub(super) fn table(table: u32, at: &Path, report: &mut Report<'_>) {
    if table == 0 || (253..=255).contains(&table) {
        let fault = Fault::new(format!("{table} is a routing table of the kernel's own"));
        report.value(&at.key("table"), fault.hint("for example 100"));
    }
}

/// A name that no card has and that nothing makes leaves the machine without its network.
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
    let fault = Fault::new("is no card's name, and nothing makes it");
    report.later(&at.key("name"), fault.hint(hint));
}

fn members(listed: &[MemberSection], at: &Path, report: &mut Report<'_>) -> Vec<InterfaceSelector> {
    let at = at.key("interfaces");
    if listed.is_empty() {
        let fault = Fault::new("has no cards");
        report.value(&at, fault.hint("list them: - name: eth0"));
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

/// What is right only if the others are as well: who carries whom.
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
            let fault = Fault::new("has neither dhcp nor addresses");
            report.value(at, fault.hint("write dhcp: true, or list addresses"));
        }
        let Some(made) = &interface.made else {
            continue;
        };
        if let Made::Vlan { id, link } = made {
            carried(interface, link, all, at, report);
            if vlans.contains(&(id, link)) {
                let fault = Fault::new("is made twice").hint("one entry for each VLAN of a link");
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
            let fault = Fault::new("is made of itself").hint("follow its vlan.link and interfaces");
            report.value(at, fault);
        }
    }
}

/// A VLAN needs one interface below it, which carries packets as large as its own.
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
        let fault = Fault::new("may be several interfaces");
        report.value(&below, fault.hint("name one"));
    } else if carrier.is_none() && report.whole(at) {
        let fault = Fault::new("is no other entry of interfaces");
        let hint = "add one with this name or hardwareAddress";
        report.value(&below, fault.hint(hint));
    } else if vlan.mtu.is_some_and(|mtu| mtu > most) {
        let fault = Fault::new(format!("is more than what carries it has ({most})"));
        report.value(&at.key("mtu"), fault.hint("give that one a larger mtu too"));
    }
}

/// Why an interface cannot be put into a bond or bridge, if it cannot.
fn misplaced(
    member: &InterfaceSelector,
    all: &[Interface],
    taken: &[&InterfaceSelector],
    domain: bool,
) -> Option<Fault> {
    if taken.contains(&member) {
        let fault = Fault::new("has an interface that is in another one already");
        return Some(fault.hint("an interface is in one"));
    }
    let same = |other: &&Interface| match other.made {
        Some(_) => other.selector == *member,
        None => other.selector == *member || covers(member, &other.selector).is_some(),
    };
    let own = all.iter().find(same);
    if domain {
        let fault = || Fault::new("has an interface that no other entry chooses");
        return match own {
            Some(_) => None,
            None => Some(fault().hint("add an entry with its addresses")),
        };
    }
    let own = own?;
    if own.made.is_none() {
        let fault = Fault::new("has an interface with an entry of its own");
        return Some(fault.hint("leave that entry out: what it says belongs here"));
    }
    (own.dhcp || !own.addresses.is_empty()).then(|| {
        Fault::new("has an interface with addresses of its own")
            .hint("addresses belong to the uppermost")
    })
}

/// Whether the way down from an interface comes back to it.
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
