//! Imports the `machine.network` section of a Talos config.

use serde_json::{Map, Value, json};

use super::super::account::Account;
use super::super::draft::at;
use super::super::input::{Item, Section};
use super::link::{self, number, texts};
use super::links::{Link, Links, by_driver};
use super::names;

pub(super) fn network(item: Option<Item>, links: &mut Links, account: &mut Account) {
    let to = at(&["machine", "network"]);
    account.section(item, |account, section| {
        names::hostname(section.take("hostname"), account);
        for name in ["nameservers", "searchDomains"] {
            account.carry_list(section.take(name), &to.key(name));
        }
        // Machines never derive a search domain from the hostname.
        let _ = section.take("disableSearchDomain");
        for entry in account.entries(section.take("extraHostEntries")) {
            let origin = entry.origin.clone();
            let mut host = Map::new();
            account.section(Some(entry), |account, section| {
                let ip = section.take("ip").and_then(|ip| account.text(&ip));
                host.insert("ip".to_owned(), ip.into());
                let aliases = texts(section.take("aliases"), account);
                host.insert("names".to_owned(), aliases.into());
            });
            account.draft.try_add(to.key("hosts"), host.into(), origin);
        }
        for entry in account.entries(section.take("interfaces")) {
            interface(entry, links, account);
        }
        account.leave_unless(
            section.take("kubespan"),
            &[],
            "KubeSpan is not supported: there is no encrypted mesh between machines",
            "use a pod network with encryption, such as Cilium or Calico with WireGuard",
        );
    });
}

fn interface(item: Item, links: &mut Links, account: &mut Account) {
    let mut link = Link::new(item.origin.clone());
    let (mut vlans, mut none) = (Vec::new(), false);
    account.section(Some(item), |account, section| {
        let name = section.take("interface");
        let name = name.and_then(|name| account.text(&name));
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            link.choose(Ok(("name", name)));
        }
        let selector = section.take("deviceSelector");
        account.section(selector, |account, section| {
            let chosen = link::chosen(section, account);
            link.choose(chosen);
        });
        addressed(section, &mut link, links, account);
        let bond = section.take("bond");
        account.section(bond, |account, section| {
            link::bond(section, &mut link, account);
        });
        let bridge = section.take("bridge");
        account.section(bridge, |account, section| {
            link::bridge(section, &mut link, account);
        });
        let port = section.take("bridgePort");
        account.leave_unless(port, &[], "bridge membership is configured on the bridge, not on the port", "add this NIC to the bridge's interfaces");
        vlans = account.entries(section.take("vlans"));
        for (name, why, instead) in [
            (
                "ignore",
                "an unlisted NIC is ignored only if another interface is configured; otherwise every NIC uses DHCP",
                "list the interfaces that should be used",
            ),
            ("dummy", "dummy interfaces are not supported", "create the interface from a pod"),
            ("wireguard", "WireGuard interfaces are not supported", "set up WireGuard from a pod"),
        ] {
            let item = section.take(name);
            none |= item.as_ref().is_some_and(|item| !item.is_empty() && item.text() != Some("false"));
            account.leave_unless(item, &["false"], why, instead);
        }
    });
    if none {
        return;
    }
    // The name or MAC address by which VLANs refer to this interface.
    let chosen = link
        .fields
        .get("name")
        .or(link.fields.get("hardwareAddress"));
    let one = |name: &&Value| !name.as_str().is_some_and(|name| name.contains('*'));
    let (below, unclear) = (chosen.filter(one).cloned(), link.unclear.clone());
    links.push(link);
    for vlan in vlans {
        let mut vlan = self::vlan(vlan, below.as_ref(), links, account);
        if below.is_none() {
            vlan.unclear = Some(unclear.clone().unwrap_or_else(by_driver));
        }
        links.push(vlan);
    }
}

/// Imports the settings that NICs and VLANs have in common: addresses, routes, DHCP and the virtual
/// IP.
fn addressed(section: &mut Section, link: &mut Link, links: &mut Links, account: &mut Account) {
    link::shared(section, link, account);
    let dhcp = section.take("dhcp").and_then(|item| account.flag(&item));
    let (mut metric, mut ipv6) = (None, true);
    let options = section.take("dhcpOptions");
    account.section(options, |account, section| {
        metric = number(section.take("routeMetric"), account);
        if let Some(item) = section.take("ipv6") {
            ipv6 = account.flag(&item) != Some(false);
        }
        let why = "IPv4 cannot be turned off on an interface that uses DHCP";
        account.leave_unless(section.take("ipv4"), &["true"], why, "remove this setting");
        let why = "the machine generates its own DHCPv6 DUID";
        account.leave_unless(section.take("duidv6"), &[], why, "remove this setting");
    });
    if dhcp == Some(true) {
        link::options(link, metric, ipv6);
    }
    link::virtual_ip(section.take("vip"), links, account);
}

fn vlan(item: Item, below: Option<&Value>, links: &mut Links, account: &mut Account) -> Link {
    let mut link = Link::new(item.origin.clone());
    account.section(Some(item), |account, section| {
        let id = number(section.take("vlanId"), account).unwrap_or_default();
        let text = id.to_string();
        let below = below.cloned().unwrap_or_default();
        // Linux interface names have at most 15 characters.
        let card = below
            .as_str()
            .filter(|name| !name.contains(':') && name.len() + text.len() < 15);
        let name = card.map_or_else(|| format!("vlan{id}"), |card| format!("{card}.{id}"));
        link.choose(Ok(("name", name)));
        let vlan = json!({ "id": id, "link": below });
        link.fields.insert("vlan".to_owned(), vlan);
        addressed(section, &mut link, links, account);
    });
    link
}
