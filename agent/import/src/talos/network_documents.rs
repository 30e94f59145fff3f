//! Imports Talos's network documents: hostname, links, DHCP, virtual IP, DNS, time sync and
//! firewall.

use serde_json::{Value, json};

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;
use super::documents::{CrossDocumentSettings, take_document_name};
use super::link::{self, import_addresses_mtu_and_routes, positive_integer, string_list};
use super::links::InterfaceDraft;
use super::{expression, features, machine, names};

pub(super) fn import_hostname_document(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    names::import_hostname(section.take("hostname"), state);
    // Generated hostnames are not supported. Without a hostname from another source, the import
    // fails.
    let _ = section.take("auto");
}

/// Takes the document's `name`, and returns its text together with the input value.
pub(super) fn take_name_with_origin(
    section: &mut InputSection,
    state: &mut ImportState,
) -> Option<(String, InputValue)> {
    let item = section.take("name")?;
    Some((state.expect_scalar(&item)?, item))
}

pub(super) fn import_link_alias(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let name = take_document_name(section, state);
    let selector = section.take("selector");
    state.import_section_with(selector, |state, section| {
        let item = section.take("match");
        let text = item.as_ref().and_then(|item| state.expect_scalar(item));
        let (selection, rest) = expression::parse_link_selector(&text.unwrap_or_default());
        let selector_origin = item.as_ref().map(|item| item.origin.clone());
        // A skipped interface is reported at its own position, which may be in another file.
        let selection = selection.map_err(|mut error| {
            if let Some(item) = &item {
                error.message += &format!(
                    " (the link alias's NIC selector is at {})",
                    item.origin.location()
                );
            }
            error
        });
        if let Some(item) = item.filter(|_| selection.is_ok()) {
            for term in rest {
                let why = format!(
                    "the link alias condition {term} is ignored: the MAC address identifies the NIC"
                );
                state.record_skipped(
                    &item.origin,
                    &why,
                    "check that the MAC address selects the right NIC",
                );
            }
        }
        collected.links.add_alias(name, selection, selector_origin);
    });
}

/// Imports the common fields of an interface document. `work` imports the fields that are specific
/// to its kind.
fn import_interface_document(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
    work: impl FnOnce(&mut InputSection, &mut InterfaceDraft, &mut ImportState),
) {
    if let Some((name, item)) = take_name_with_origin(section, state) {
        let link = collected.links.get_or_insert(&name, &item.origin);
        work(section, link, state);
        import_addresses_mtu_and_routes(section, link, state);
        let address = section.take("hardwareAddr");
        if !link.is_virtual() || link.fields.contains_key("vrf") {
            let why = "only a bond, a VLAN or a bridge can have another MAC address";
            state.skip_unless_default(address, &[], why, "remove this setting");
        } else if let Some(text) = address.and_then(|item| state.expect_scalar(&item))
            && !text.is_empty()
        {
            link.fields.insert("macAddress".to_owned(), text.into());
        }
    }
}

pub(super) fn import_link(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    import_interface_document(section, collected, state, |_, _, _| {});
}

pub(super) fn import_bond(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    import_interface_document(section, collected, state, link::import_bond_settings);
}

pub(super) fn import_bridge(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    import_interface_document(section, collected, state, link::import_bridge_settings);
}

pub(super) fn import_vlan(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    import_interface_document(section, collected, state, |section, link, state| {
        let id = positive_integer(section.take("vlanID"), state).unwrap_or_default();
        let parent = section
            .take("parent")
            .and_then(|item| state.expect_scalar(&item));
        let vlan = json!({ "id": id, "link": parent.unwrap_or_default() });
        link.fields.insert("vlan".to_owned(), vlan);
        let why = "only 802.1Q VLANs are supported";
        state.skip_unless_default(
            section.take("vlanMode"),
            &["802.1q"],
            why,
            "remove this setting",
        );
    });
}

pub(super) fn import_vrf(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    import_interface_document(section, collected, state, |section, link, state| {
        let table = positive_integer(section.take("table"), state).unwrap_or_default();
        let nics = string_list(section.take("links"), state).into_iter();
        let nics: Vec<Value> = nics.map(|nic| json!({ "name": nic })).collect();
        let vrf = json!({ "table": table, "interfaces": nics });
        link.fields.insert("vrf".to_owned(), vrf);
    });
}

pub(super) fn import_dhcp4(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    import_dhcp(section, collected, state);
}

pub(super) fn import_dhcp6(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    if let Some(item) = import_dhcp(section, collected, state) {
        let message = "enabling DHCPv6 also enables DHCPv4 on this interface";
        state.record_note(&item.origin, message, "no action is needed");
    }
}

/// Enables DHCP on the named interface. Returns the document's `name` value if no earlier document
/// enabled DHCP there.
fn import_dhcp(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) -> Option<InputValue> {
    let (name, item) = take_name_with_origin(section, state)?;
    let metric = positive_integer(section.take("routeMetric"), state);
    let why = "the hostname is never taken from DHCP";
    state.skip_unless_default(
        section.take("ignoreHostname"),
        &["true"],
        why,
        "no action is needed",
    );
    state.skip_unless_default(
        section.take("ignoreRoutes"),
        &["false"],
        "the routes from DHCP cannot be ignored, so this interface may get a default route",
        "set a high dhcpOptions.routeMetric on the interface, or use a static address",
    );
    for (name, default) in [("clientIdentifier", "mac"), ("duidRaw", "")] {
        let why = "a custom DHCP client identifier is not supported: the machine generates its own";
        let instead = "base the DHCP reservation on the identifier that the DHCP server receives";
        state.skip_unless_default(section.take(name), &[default], why, instead);
    }
    let link = collected.links.get_or_insert(&name, &item.origin);
    let first = !link.fields.contains_key("dhcp");
    if first || metric.is_some() {
        link::enable_dhcp(link, metric, true);
    }
    first.then_some(item)
}

pub(super) fn import_virtual_ip(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    // The virtual IP always uses the interface that has the node's address.
    let _ = section.take("link");
    if let Some((address, item)) = take_name_with_origin(section, state) {
        collected.links.add_virtual_ip(address, item.origin);
    }
}

pub(super) fn import_static_host(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    if let Some((ip, item)) = take_name_with_origin(section, state) {
        let names = string_list(section.take("hostnames"), state);
        let to = field_path(&["machine", "network", "hosts"]);
        let line = json!({ "ip": ip, "names": names });
        state.draft.append_if_valid(to, line, item.origin);
    }
}

pub(super) fn import_resolver(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let to = field_path(&["machine", "network"]);
    for server in state.expect_list(section.take("nameservers")) {
        state.import_section_with(Some(server), |state, section| {
            if let Some(item) = section.take("address")
                && let Some(text) = state.expect_scalar(&item)
            {
                state
                    .draft
                    .append(to.key("nameservers"), text.into(), item.origin);
            }
            for name in ["protocol", "tlsServerName"] {
                let why = "encrypted DNS is not supported";
                state.skip_unless_default(
                    section.take(name),
                    &["Do53"],
                    why,
                    "remove this setting",
                );
            }
        });
    }
    let domains = section.take("searchDomains");
    state.import_section_with(domains, |state, section| {
        state.copy_list(section.take("domains"), &to.key("searchDomains"));
        // Machines never derive a search domain from the hostname.
        let _ = section.take("disableDefault");
    });
    let own = section.take("hostDNS");
    state.import_section_with(own, |state, section| {
        features::skip_host_dns(section, state)
    });
}

pub(super) fn import_time_sync(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    machine::skip_disabled_time_sync(section.take("enabled"), "true", state);
    machine::skip_time_sync_boot_timeout(section.take("bootTimeout"), state);
    let servers = section.take("ntp");
    state.import_section_with(servers, |state, section| {
        let to = field_path(&["machine", "network", "timeServers"]);
        state.copy_list(section.take("servers"), &to);
        state.skip_unless_default(
            section.take("useNTS"),
            &["false"],
            "Network Time Security is not supported, so the time is not authenticated",
            "use NTP servers in a network that you trust",
        );
    });
    let why = "PTP devices are not supported: the time comes from NTP servers";
    state.skip_unless_default(section.take("ptp"), &[], why, "machine.network.timeServers");
}

pub(super) fn import_firewall_default_action(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let Some(item) = section.take("ingress") else {
        return;
    };
    if state.expect_scalar(&item).as_deref() == Some("accept") {
        let path = field_path(&["machine", "network", "firewall", "enabled"]);
        state.draft.set(path, false, item.origin);
    }
}

/// Imports a `NetworkRuleConfig` as a firewall ingress rule. Required traffic between nodes is
/// always allowed.
pub(super) fn import_firewall_rule(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let Some((name, item)) = take_name_with_origin(section, state) else {
        return;
    };
    let mut entry = json!({ "name": name });
    let selector = section.take("portSelector");
    state.import_section_with(selector, |state, section| {
        if let Some(protocol) = section
            .take("protocol")
            .and_then(|item| state.expect_scalar(&item))
        {
            entry["protocol"] = protocol.into();
        }
        entry["ports"] = string_list(section.take("ports"), state).into();
    });
    let (mut subnets, mut has_exception) = (Vec::new(), false);
    for from in state.expect_list(section.take("ingress")) {
        state.import_section_with(Some(from), |state, section| {
            let subnet = section.take("subnet");
            subnets.extend(subnet.and_then(|item| state.expect_scalar(&item)));
            let why =
                "firewall rules cannot exclude part of a subnet, so this rule is not imported";
            let instead =
                "add a rule that lists the remaining subnets to machine.network.firewall.ingress";
            let except = section.take("except");
            has_exception |= except.as_ref().is_some_and(|item| !item.is_empty());
            state.skip_unless_default(except, &[], why, instead);
        });
    }
    // Without its exception, the rule would admit sources that Talos blocked.
    if has_exception {
        return;
    }
    // A rule without subnets allows no source address in Talos, but every address in machined.
    if subnets.is_empty() {
        let why = "a firewall rule without ingress sources only closes ports, so this rule is not imported";
        let instead =
            "keep the firewall enabled: it closes these ports to hosts outside the cluster";
        return state.record_skipped(&item.origin, why, instead);
    }
    entry["subnets"] = subnets.into();
    entry["allowCluster"] = false.into();
    let to = field_path(&["machine", "network", "firewall", "ingress"]);
    state.draft.append_if_valid(to, entry, item.origin);
}
