//! Imports Talos's network documents: hostname, links, DHCP, virtual IP, DNS, time sync and
//! firewall.

use serde_json::{Value, json};

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Section};
use super::documents::{Parts, name};
use super::link::{self, number, shared, texts};
use super::links::Link;
use super::{expression, features, machine, names};

pub(super) fn hostname(section: &mut Section, _: &mut Parts, account: &mut Account) {
    names::hostname(section.take("hostname"), account);
    // Generated hostnames are not supported. The import then fails and requests a hostname.
    let _ = section.take("auto");
}

/// Takes the document's `name`, and returns its text together with the input value.
fn named(section: &mut Section, account: &mut Account) -> Option<(String, Item)> {
    let item = section.take("name")?;
    Some((account.text(&item)?, item))
}

pub(super) fn alias(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    let name = name(section, account);
    let selector = section.take("selector");
    account.section(selector, |account, section| {
        let item = section.take("match");
        let text = item.as_ref().and_then(|item| account.text(item));
        let (chosen, rest) = expression::link(&text.unwrap_or_default());
        // The error is reported where the alias is used, which may be in another file.
        let chosen = chosen.map_err(|mut fault| {
            if let Some(item) = &item {
                fault.message += &format!(" (the selector is at {})", item.origin.spot());
            }
            fault
        });
        if let Some(item) = item.filter(|_| chosen.is_ok()) {
            for term in rest {
                let why = format!("the condition {term} is ignored: the MAC address identifies the NIC");
                account.leave(&item.origin, &why, "check that the right NIC is selected");
            }
        }
        parts.links.alias(name, chosen);
    });
}

/// Imports the common fields of an interface document. `work` imports the fields that are specific
/// to its kind.
fn interface(
    section: &mut Section,
    parts: &mut Parts,
    account: &mut Account,
    work: impl FnOnce(&mut Section, &mut Link, &mut Account),
) {
    if let Some((name, item)) = named(section, account) {
        let link = parts.links.named(&name, &item.origin);
        work(section, link, account);
        shared(section, link, account);
        let why = "an interface's MAC address cannot be overridden";
        account.leave_unless(section.take("hardwareAddr"), &[], why, "remove this setting");
    }
}

pub(super) fn link(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    interface(section, parts, account, |_, _, _| {});
}

pub(super) fn bond(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    interface(section, parts, account, link::bond);
}

pub(super) fn bridge(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    interface(section, parts, account, link::bridge);
}

pub(super) fn vlan(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    interface(section, parts, account, |section, link, account| {
        let id = number(section.take("vlanID"), account).unwrap_or_default();
        let below = section.take("parent").and_then(|item| account.text(&item));
        let vlan = json!({ "id": id, "link": below.unwrap_or_default() });
        link.fields.insert("vlan".to_owned(), vlan);
        let why = "only 802.1Q VLANs are supported";
        account.leave_unless(section.take("vlanMode"), &["802.1q"], why, "remove this setting");
    });
}

pub(super) fn vrf(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    interface(section, parts, account, |section, link, account| {
        let table = number(section.take("table"), account).unwrap_or_default();
        let cards = texts(section.take("links"), account).into_iter();
        let cards: Vec<Value> = cards.map(|card| json!({ "name": card })).collect();
        let vrf = json!({ "table": table, "interfaces": cards });
        link.fields.insert("vrf".to_owned(), vrf);
    });
}

pub(super) fn dhcp4(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    dhcp(section, parts, account);
}

pub(super) fn dhcp6(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    if let Some(item) = dhcp(section, parts, account) {
        let asks = "enabling DHCPv6 also enables DHCPv4 on this interface";
        account.note(&item.origin, asks, "no action is needed");
    }
}

/// Enables DHCP on the named interface. Returns the document's `name` value if no earlier document
/// enabled DHCP there.
fn dhcp(section: &mut Section, parts: &mut Parts, account: &mut Account) -> Option<Item> {
    let (name, item) = named(section, account)?;
    let metric = number(section.take("routeMetric"), account);
    let why = "the hostname is never taken from DHCP";
    account.leave_unless(
        section.take("ignoreHostname"),
        &["true"],
        why,
        "no action is needed",
    );
    for (name, same) in [("clientIdentifier", "mac"), ("duidRaw", "")] {
        let why = "the machine generates its own DHCP client identifier";
        let instead = "base the DHCP reservation on the identifier that the DHCP server receives";
        account.leave_unless(section.take(name), &[same], why, instead);
    }
    let link = parts.links.named(&name, &item.origin);
    let first = !link.fields.contains_key("dhcp");
    if first || metric.is_some() {
        link::options(link, metric, true);
    }
    first.then_some(item)
}

pub(super) fn virtual_ip(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    // The virtual IP always uses the interface that has the node's address.
    let _ = section.take("link");
    if let Some((address, item)) = named(section, account) {
        parts.links.virtual_ip(address, item.origin);
    }
}

pub(super) fn host(section: &mut Section, _: &mut Parts, account: &mut Account) {
    if let Some((ip, item)) = named(section, account) {
        let names = texts(section.take("hostnames"), account);
        let to = at(&["machine", "network", "hosts"]);
        let line = json!({ "ip": ip, "names": names });
        account.draft.try_add(to, line, item.origin);
    }
}

pub(super) fn resolver(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let to = at(&["machine", "network"]);
    for server in account.entries(section.take("nameservers")) {
        account.section(Some(server), |account, section| {
            if let Some(item) = section.take("address")
                && let Some(text) = account.text(&item)
            {
                account
                    .draft
                    .add(to.key("nameservers"), text.into(), item.origin);
            }
            for name in ["protocol", "tlsServerName"] {
                let why = "encrypted DNS is not supported";
                account.leave_unless(section.take(name), &["Do53"], why, "remove this setting");
            }
        });
    }
    let domains = section.take("searchDomains");
    account.section(domains, |account, section| {
        account.carry_list(section.take("domains"), &to.key("searchDomains"));
        // Machines never derive a search domain from the hostname.
        let _ = section.take("disableDefault");
    });
    let own = section.take("hostDNS");
    account.section(own, |account, section| features::host_dns(section, account));
}

pub(super) fn time(section: &mut Section, _: &mut Parts, account: &mut Account) {
    machine::clock(section.take("enabled"), "true", account);
    machine::boot_timeout(section.take("bootTimeout"), account);
    let servers = section.take("ntp");
    account.section(servers, |account, section| {
        let to = at(&["machine", "network", "timeServers"]);
        account.carry_list(section.take("servers"), &to);
    });
    let why = "PTP devices are not supported: the time comes from NTP servers";
    account.leave_unless(section.take("ptp"), &[], why, "machine.network.timeServers");
}

pub(super) fn default_action(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let Some(item) = section.take("ingress") else {
        return;
    };
    if account.text(&item).as_deref() == Some("accept") {
        let path = at(&["machine", "network", "firewall", "enabled"]);
        account.draft.set(path, false, item.origin);
    }
}

/// Imports a `NetworkRuleConfig` as a firewall ingress rule. Required traffic between nodes is
/// always allowed.
pub(super) fn rule(section: &mut Section, _: &mut Parts, account: &mut Account) {
    let Some((name, item)) = named(section, account) else {
        return;
    };
    let mut entry = json!({ "name": name });
    let selector = section.take("portSelector");
    account.section(selector, |account, section| {
        if let Some(protocol) = section
            .take("protocol")
            .and_then(|item| account.text(&item))
        {
            entry["protocol"] = protocol.into();
        }
        entry["ports"] = texts(section.take("ports"), account).into();
    });
    let mut subnets = Vec::new();
    for from in account.entries(section.take("ingress")) {
        account.section(Some(from), |account, section| {
            let subnet = section.take("subnet");
            subnets.extend(subnet.and_then(|item| account.text(&item)));
            let why = "firewall rules cannot exclude part of a subnet";
            let instead = "list the remaining subnets instead";
            account.leave_unless(section.take("except"), &[], why, instead);
        });
    }
    if !subnets.is_empty() {
        entry["subnets"] = subnets.into();
    }
    let to = at(&["machine", "network", "firewall", "ingress"]);
    account.draft.try_add(to, entry, item.origin);
}
