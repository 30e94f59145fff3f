//! Reads version 2 of `network-config`, which is netplan's format.

use ipnet::IpNet;

use super::USE_CONFIG;
use super::reader::{Reader, new_nic, new_route, set_dhcp};
use super::values::{
    Parsed, address, boolean, cidr, default_destination, entries, is_name_byte, list, mac_selector,
    mtu, name_selector, number, optional, optional_address, problem, required, text,
};
use crate::pattern::glob_matches;
use crate::types::{Interface, InterfaceSelector, Route, RoutingRule};
use crate::yaml::{SourcePosition, YamlNode};

/// netplan's sections for devices other than Ethernet NICs.
const OTHER_DEVICES: &str = "bonds bridges vlans vrfs tunnels wifis modems dummy-devices virtual-ethernets nm-devices openvswitch";
const NIC_KEYS: &str = "match addresses dhcp4 dhcp6 accept-ra dhcp4-overrides dhcp6-overrides \
    dhcp-identifier gateway4 gateway6 routes routing-policy nameservers mtu optional renderer";
const UNSUPPORTED_NIC_KEYS: &str = "activation-mode auth critical delay-virtual-functions-rebind \
    embedded-switch-mode emit-lldp generic-receive-offload generic-segmentation-offload hairpin \
    ignore-carrier infiniband-mode ipv6-address-generation ipv6-address-token ipv6-mtu ipv6-privacy \
    large-receive-offload link link-local macaddress neigh-suppress networkmanager openvswitch \
    optional-addresses port-mac-learning ra-overrides receive-checksum-offload set-name \
    tcp-segmentation-offload tcp6-segmentation-offload transmit-checksum-offload \
    virtual-function-count wakeonlan";
const UNSUPPORTED_DHCP_KEYS: &str =
    "hostname send-hostname use-domains use-hostname use-mtu use-ntp";
const UNSUPPORTED_ROUTE_KEYS: &str =
    "from mtu congestion-window advertised-receive-window advertised-mss";

/// netplan's metric for routes from DHCP. The default of systemd-networkd is 1024.
const NETPLAN_DHCP_METRIC: u32 = 100;

/// The metric that replaces `use-routes: false`, so that the routes of every other NIC take precedence.
const UNWANTED_ROUTES_METRIC: u32 = 65535;

/// Matches `en…` and `eth…`. A plain `*` would also match the loopback interface and those of pods.
const ANY_NIC: &str = "e*";

pub(super) fn read(root: &YamlNode, reader: &mut Reader) -> Parsed<()> {
    reader.check_keys(root, "version ethernets renderer", OTHER_DEVICES)?;
    for (name, at, devices) in entries(root) {
        if OTHER_DEVICES.split(' ').any(|other| other == name) && entries(devices).next().is_some()
        {
            let message = format!("the section {name} of network-config is not supported");
            return Err(problem(at, &message, USE_CONFIG));
        }
    }
    let Some(ethernets) = optional(root, "ethernets") else {
        return Ok(());
    };
    reader.check_mapping(ethernets)?;
    let mut nics = Vec::new();
    for (id, at, entry) in entries(ethernets) {
        match id {
            "renderer" => {}
            "lo" => reader.warn_unsupported(at, "the interface lo"),
            _ => {
                reader.check_keys(entry, NIC_KEYS, UNSUPPORTED_NIC_KEYS)?;
                if let Some(selector) = parse_selector(id, at, entry, reader)? {
                    nics.push((parse_nic(selector, entry, reader)?, at));
                }
            }
        }
    }
    // A NIC uses the first entry that matches, so the most specific entries go first.
    nics.sort_by_key(|(nic, _)| match &nic.selector {
        InterfaceSelector::HardwareAddress(_) => 0_u8,
        InterfaceSelector::Name(name) if !name.contains(['*', '?']) => 1,
        InterfaceSelector::Name(_) | InterfaceSelector::Driver(_) => 2,
    });
    // The file's metrics were chosen relative to netplan's default.
    let has_metrics = nics.iter().any(|(nic, _)| {
        nic.dhcp_metric.is_some() || nic.routes.iter().any(|route| route.metric.is_some())
    });
    for (mut nic, at) in nics {
        if has_metrics && nic.dhcp {
            nic.dhcp_metric = nic.dhcp_metric.or(Some(NETPLAN_DHCP_METRIC));
        }
        reader.add_nic(nic, at);
    }
    Ok(())
}

/// Returns `None` if `match` has only unknown or empty keys, so that a misspelt key does not give
/// one NIC's address to all NICs.
fn parse_selector(
    id: &str,
    at: SourcePosition,
    entry: &YamlNode,
    reader: &mut Reader,
) -> Parsed<Option<InterfaceSelector>> {
    let Some(criteria) = optional(entry, "match") else {
        return name_selector(id, at).map(Some);
    };
    reader.check_keys(criteria, "macaddress name driver", "")?;
    if let Some(node) = optional(criteria, "macaddress") {
        return mac_selector(node).map(Some);
    }
    let name = optional(criteria, "name").map(name_pattern).transpose()?;
    let driver = optional(criteria, "driver")
        .map(driver_pattern)
        .transpose()?;
    Ok(match (name, driver) {
        (Some(name), Some(driver)) if name.contains(['*', '?']) => {
            reader.warn_unsupported(criteria.place, "a name pattern beside a driver");
            Some(InterfaceSelector::Driver(driver))
        }
        (Some(name), _) => Some(InterfaceSelector::Name(name)),
        (None, Some(driver)) => Some(InterfaceSelector::Driver(driver)),
        (None, None) if entries(criteria).next().is_none() => {
            Some(InterfaceSelector::Name(ANY_NIC.to_owned()))
        }
        (None, None) => {
            let hint = "set macaddress, name or driver in match";
            reader.mistake(at, "this entry selects no NIC", hint);
            None
        }
    })
}

fn name_pattern(node: &YamlNode) -> Parsed<String> {
    let name = match text(node) {
        "*" => ANY_NIC,
        name => name,
    };
    let matches_only_nics = name.starts_with('e') || !name.contains(['*', '?']);
    if is_pattern(name, 15) && matches_only_nics {
        return Ok(name.to_owned());
    }
    Err(problem(
        node.place,
        "unsupported interface name or pattern",
        "write a name, or a pattern such as en* that starts with e and has no brackets and at most two *",
    ))
}

fn driver_pattern(node: &YamlNode) -> Parsed<String> {
    let driver = match node.list_entries() {
        [only] => text(only),
        _ => text(node),
    };
    let selects = |other: &str| glob_matches(driver.as_bytes(), other.as_bytes());
    if is_pattern(driver, 32)
        && !["veth", "bridge", "vxlan", "wireguard"]
            .into_iter()
            .any(selects)
    {
        return Ok(driver.to_owned());
    }
    Err(problem(
        node.place,
        "unsupported driver or pattern",
        "write one driver of a physical NIC, such as virtio_net",
    ))
}

/// The number of stars is limited because [`glob_matches`] backtracks.
fn is_pattern(word: &str, max_length: usize) -> bool {
    (1..=max_length).contains(&word.len())
        && word.matches('*').count() <= 2
        && word
            .bytes()
            .all(|byte| is_name_byte(byte) || b"*?".contains(&byte))
}

fn parse_nic(
    selector: InterfaceSelector,
    entry: &YamlNode,
    reader: &mut Reader,
) -> Parsed<Interface> {
    let mut nic = new_nic(selector);
    nic.mtu = optional(entry, "mtu").map(mtu).transpose()?;
    add_dhcp(entry, &mut nic, reader)?;
    for node in list(entry, "addresses") {
        // An address with options is the key of a mapping.
        let mut word = text(node);
        if let Some((key, _, options)) = entries(node).next() {
            reader.check_keys(options, "label", "lifetime")?;
            word = key;
        }
        nic.addresses
            .push(reader.address_with_prefix(word, node.place, None)?);
    }
    for key in ["gateway4", "gateway6"] {
        let via = optional_address(entry, key)?;
        if via.is_some() {
            let route = new_route(default_destination(via), via, None);
            reader.add_route(&mut nic, route, entry.place);
        }
    }
    for node in list(entry, "routes") {
        let route = parse_route(node, reader)?;
        reader.add_route(&mut nic, route, node.place);
    }
    for node in list(entry, "routing-policy") {
        nic.rules.push(parse_rule(node, reader)?);
    }
    if let Some(node) = optional(entry, "nameservers") {
        reader.check_keys(node, "addresses search", "")?;
        reader.add_dns(node, "addresses", "search")?;
    }
    Ok(nic)
}

fn add_dhcp(entry: &YamlNode, nic: &mut Interface, reader: &mut Reader) -> Parsed<()> {
    let [dhcp4, dhcp6, accept_ra] =
        ["dhcp4", "dhcp6", "accept-ra"].map(|key| reader.lenient(entry, key, boolean));
    set_dhcp(
        nic,
        dhcp4 == Some(true),
        dhcp6 == Some(true) || accept_ra == Some(true),
    );
    if !nic.dhcp && accept_ra == Some(false) {
        nic.dhcp_ipv6 = false;
    }
    if dhcp6 == Some(true) && accept_ra == Some(false) {
        reader.warn_unsupported(entry.place, "accept-ra: false beside dhcp6: true");
    }
    if let Some(node) = optional(entry, "dhcp-identifier")
        && text(node) != "mac"
    {
        reader.warn_unsupported(node.place, "a dhcp-identifier other than mac");
    }
    for key in ["dhcp4-overrides", "dhcp6-overrides"] {
        let Some(overrides) = optional(entry, key) else {
            continue;
        };
        reader.check_keys(
            overrides,
            "route-metric use-dns use-routes",
            UNSUPPORTED_DHCP_KEYS,
        )?;
        let mut metric = reader.lenient(overrides, "route-metric", number);
        if reader.lenient(overrides, "use-routes", boolean) == Some(false) {
            metric = Some(UNWANTED_ROUTES_METRIC);
            reader.warn(
                overrides.place,
                "use-routes: false keeps the routes from DHCP, but gives them the lowest priority",
                "to have no such routes, use a static address",
            );
        }
        nic.dhcp_metric = nic.dhcp_metric.or(metric);
        if reader.lenient(overrides, "use-dns", boolean) != Some(false) {
            continue;
        }
        if optional(entry, "nameservers").is_some_and(|dns| !list(dns, "addresses").is_empty()) {
            reader.refuses_dhcp_dns = true;
        } else {
            reader.warn_unsupported(overrides.place, "use-dns: false without nameservers");
        }
    }
    Ok(())
}

fn parse_route(entry: &YamlNode, reader: &mut Reader) -> Parsed<Route> {
    reader.check_keys(
        entry,
        "to via metric on-link table scope type",
        UNSUPPORTED_ROUTE_KEYS,
    )?;
    if let Some(kind) = optional(entry, "type")
        && text(kind) != "unicast"
    {
        let message = "only routes of type unicast are supported";
        return Err(problem(kind.place, message, "remove this route"));
    }
    let (node, via) = (required(entry, "to")?, optional_address(entry, "via")?);
    Ok(Route {
        to: match text(node) {
            "default" => default_destination(via),
            _ => range_or_host(node)?,
        },
        via,
        metric: reader.lenient(entry, "metric", number),
        on_link: reader.lenient(entry, "on-link", boolean) == Some(true),
        table: optional(entry, "table").map(number).transpose()?,
    })
}

fn parse_rule(entry: &YamlNode, reader: &mut Reader) -> Parsed<RoutingRule> {
    let mistakes_before = reader.seed.mistakes.len();
    reader.check_keys(entry, "from to table priority", "")?;
    let from = optional(entry, "from").map(range_or_host).transpose()?;
    let to = optional(entry, "to").map(range_or_host).transpose()?;
    // A rule that lacks one of its criteria would divert other traffic too.
    if reader.seed.mistakes.len() > mistakes_before || from.or(to).is_none() {
        let hint = "select the packets only with from and to";
        return Err(problem(
            entry.place,
            "unsupported routing-policy rule",
            hint,
        ));
    }
    Ok(RoutingRule {
        from,
        to,
        table: number(required(entry, "table")?)?,
        priority: reader.lenient(entry, "priority", number),
    })
}

fn range_or_host(node: &YamlNode) -> Parsed<IpNet> {
    match cidr(text(node), node.place)? {
        Some(range) => Ok(range.trunc()),
        None => address(text(node), node.place).map(IpNet::from),
    }
}
