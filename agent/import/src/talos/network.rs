//! Imports the `machine.network` section of a Talos config.

use serde_json::{Map, Value, json};

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;
use super::link::{self, positive_integer, string_list};
use super::links::{InterfaceDraft, InterfaceDrafts, ambiguous_vlan_parent_error};
use super::names;

pub(super) fn import_network(
    item: Option<InputValue>,
    links: &mut InterfaceDrafts,
    state: &mut ImportState,
) {
    let to = field_path(&["machine", "network"]);
    state.import_section_with(item, |state, section| {
        names::import_hostname(section.take("hostname"), state);
        for name in ["nameservers", "searchDomains"] {
            state.copy_list(section.take(name), &to.key(name));
        }
        // Machines never derive a search domain from the hostname.
        let _ = section.take("disableSearchDomain");
        for entry in state.expect_list(section.take("extraHostEntries")) {
            let origin = entry.origin.clone();
            let mut host = Map::new();
            state.import_section_with(Some(entry), |state, section| {
                let ip = section.take("ip").and_then(|ip| state.expect_scalar(&ip));
                host.insert("ip".to_owned(), ip.into());
                let aliases = string_list(section.take("aliases"), state);
                host.insert("names".to_owned(), aliases.into());
            });
            state
                .draft
                .append_if_valid(to.key("hosts"), host.into(), origin);
        }
        for entry in state.expect_list(section.take("interfaces")) {
            import_interface(entry, links, state);
        }
        state.skip_unless_default(
            section.take("kubespan"),
            &[],
            "KubeSpan is not imported: the built-in WireGuard tunnel carries only pod traffic",
            "set cluster.networkAddon.tunnel to wireguard to encrypt pod traffic; the nodes must \
             reach each other without NAT",
        );
    });
}

fn import_interface(item: InputValue, links: &mut InterfaceDrafts, state: &mut ImportState) {
    let mut link = InterfaceDraft::new(item.origin.clone());
    let (mut vlans, mut unsupported) = (Vec::new(), false);
    state.import_section_with(Some(item), |state, section| {
        let name = section.take("interface");
        let name = name.and_then(|name| state.expect_scalar(&name));
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            link.set_selector(Ok(("name", name)));
        }
        let selector = section.take("deviceSelector");
        state.import_section_with(selector, |state, section| {
            let selection = link::read_device_selector(section, state);
            link.set_selector(selection);
        });
        import_addressing(section, &mut link, links, state);
        let bond = section.take("bond");
        state.import_section_with(bond, |state, section| {
            link::import_bond_settings(section, &mut link, state);
        });
        let bridge = section.take("bridge");
        state.import_section_with(bridge, |state, section| {
            link::import_bridge_settings(section, &mut link, state);
        });
        let port = section.take("bridgePort");
        state.skip_unless_default(
            port,
            &[],
            "bridge membership is configured on the bridge, not on the port",
            "add this NIC to the bridge's interfaces",
        );
        vlans = state.expect_list(section.take("vlans"));
        for (name, why, instead) in [
            (
                "ignore",
                "an ignored NIC is not imported, so the NIC uses DHCP",
                "add the NIC to machine.network.unmanagedInterfaces, and check that no entry of \
                 machine.network.interfaces matches the NIC",
            ),
            (
                "dummy",
                "dummy interfaces are not supported",
                "create the dummy interface from a pod",
            ),
            (
                "wireguard",
                "WireGuard interfaces are not supported",
                "set up WireGuard from a pod",
            ),
        ] {
            let item = section.take(name);
            unsupported |= item
                .as_ref()
                .is_some_and(|item| !item.is_empty() && item.text() != Some("false"));
            state.skip_unless_default(item, &["false"], why, instead);
        }
    });
    if unsupported {
        return;
    }
    // The name or MAC address by which VLANs refer to this interface.
    let selection = link
        .fields
        .get("name")
        .or(link.fields.get("hardwareAddress"));
    let is_exact_name = |name: &&Value| !name.as_str().is_some_and(|name| name.contains('*'));
    let (parent, selector_error) = (
        selection.filter(is_exact_name).cloned(),
        link.selector_error.clone(),
    );
    links.push(link);
    for vlan in vlans {
        let mut vlan = self::import_vlan(vlan, parent.as_ref(), links, state);
        if parent.is_none() {
            vlan.selector_error = Some(
                selector_error
                    .clone()
                    .unwrap_or_else(ambiguous_vlan_parent_error),
            );
        }
        links.push(vlan);
    }
}

/// Imports the settings that NICs and VLANs have in common: addresses, routes, DHCP and the virtual
/// IP.
fn import_addressing(
    section: &mut InputSection,
    link: &mut InterfaceDraft,
    links: &mut InterfaceDrafts,
    state: &mut ImportState,
) {
    link::import_addresses_mtu_and_routes(section, link, state);
    let dhcp = section
        .take("dhcp")
        .and_then(|item| state.expect_boolean(&item));
    let (mut metric, mut ipv6) = (None, true);
    let options = section.take("dhcpOptions");
    state.import_section_with(options, |state, section| {
        metric = positive_integer(section.take("routeMetric"), state);
        if let Some(item) = section.take("ipv6") {
            ipv6 = state.expect_boolean(&item) != Some(false);
        }
        let why = "IPv4 cannot be turned off on an interface that uses DHCP";
        state.skip_unless_default(section.take("ipv4"), &["true"], why, "remove this setting");
        let why = "a custom DHCPv6 DUID is not supported: the machine generates its own";
        state.skip_unless_default(section.take("duidv6"), &[], why, "remove this setting");
    });
    if dhcp == Some(true) {
        link::enable_dhcp(link, metric, ipv6);
    }
    link::import_vip(section.take("vip"), links, state);
}

fn import_vlan(
    item: InputValue,
    parent: Option<&Value>,
    links: &mut InterfaceDrafts,
    state: &mut ImportState,
) -> InterfaceDraft {
    let mut link = InterfaceDraft::new(item.origin.clone());
    state.import_section_with(Some(item), |state, section| {
        let id = positive_integer(section.take("vlanId"), state).unwrap_or_default();
        let text = id.to_string();
        let parent = parent.cloned().unwrap_or_default();
        // Linux interface names have at most 15 characters.
        let nic = parent
            .as_str()
            .filter(|name| !name.contains(':') && name.len() + text.len() < 15);
        let name = nic.map_or_else(|| format!("vlan{id}"), |nic| format!("{nic}.{id}"));
        link.set_selector(Ok(("name", name)));
        let vlan = json!({ "id": id, "link": parent });
        link.fields.insert("vlan".to_owned(), vlan);
        import_addressing(section, &mut link, links, state);
    });
    link
}
