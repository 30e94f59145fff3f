//! Imports the settings of one network interface, in both the older and the newer Talos format.

use machine_config::ValueError;
use serde_json::{Map, Value, json};

use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;
use super::links::{ANY_ETHERNET_NIC, InterfaceDraft, InterfaceDrafts, NicSelection};

/// Talos bond options that cannot be configured, with the value that machines always use.
const FIXED_BOND_OPTIONS: [(&str, &str); 28] = [
    ("miimon", "100"),
    ("updelay", "0"),
    ("downdelay", "0"),
    ("useCarrier", "true"),
    ("arpInterval", "0"),
    ("arpIpTargets", ""),
    ("arpIPTarget", ""),
    ("nsIp6Targets", ""),
    ("arpValidate", "none"),
    ("arpAllTargets", "any"),
    ("failOverMac", "none"),
    ("adSelect", "stable"),
    ("adActorSysPrio", "65535"),
    ("adActorSystem", ""),
    ("adUserPortKey", "0"),
    ("adLACPActive", "on"),
    ("primary", ""),
    ("primaryReselect", "always"),
    ("resendIGMP", "1"),
    ("resendIgmp", "1"),
    ("minLinks", "0"),
    ("lpInterval", "1"),
    ("packetsPerSlave", "1"),
    ("numPeerNotif", "1"),
    ("tlbLogicalLb", "1"),
    ("tlbDynamicLb", "1"),
    ("allSlavesActive", "0"),
    ("missedMax", "2"),
];

pub(super) fn string_list(item: Option<InputValue>, state: &mut ImportState) -> Vec<String> {
    let entries = state.expect_list(item);
    entries
        .iter()
        .filter_map(|one| state.expect_scalar(one))
        .collect()
}

/// Imports the settings that all interface types have: addresses, MTU and routes.
pub(super) fn import_addresses_mtu_and_routes(
    section: &mut InputSection,
    link: &mut InterfaceDraft,
    state: &mut ImportState,
) {
    let mut addresses = Vec::new();
    for entry in state.expect_list(section.take("addresses")) {
        if entry.text().is_some() {
            add_address(Some(entry), &mut addresses, state);
            continue;
        }
        state.import_section_with(Some(entry), |state, section| {
            add_address(section.take("address"), &mut addresses, state);
            let why = "a route metric (routePriority) cannot be set on an interface address";
            state.skip_unless_default(
                section.take("routePriority"),
                &["1024"],
                why,
                "add a route with the metric instead",
            );
        });
    }
    let single = section
        .take("cidr")
        .and_then(|item| state.expect_scalar(&item));
    addresses.extend(single.filter(|text| !text.is_empty()));
    let fields = &mut link.fields;
    if !addresses.is_empty() {
        fields.insert("addresses".to_owned(), addresses.into());
    }
    if let Some(mtu) = positive_integer(section.take("mtu"), state) {
        fields.insert("mtu".to_owned(), mtu.into());
    }
    let mut routes = Vec::new();
    for entry in state.expect_list(section.take("routes")) {
        state.import_section_with(Some(entry), |state, section| {
            routes.push(Value::from(read_route(section, state)));
        });
    }
    if !routes.is_empty() {
        fields.insert("routes".to_owned(), routes.into());
    }
    let down_reason =
        "an interface cannot be configured as down: configured interfaces are always brought up";
    state.skip_unless_default(
        section.take("up"),
        &["true"],
        down_reason,
        "to leave the interface unused, remove it from the config",
    );
    let multicast_reason =
        "multicast cannot be disabled on an interface: it always keeps the kernel's default";
    state.skip_unless_default(
        section.take("multicast"),
        &["true"],
        multicast_reason,
        "remove this setting",
    );
}

/// Adds an address to `all`. A duplicate, such as from a patch that was applied twice, is skipped.
fn add_address(item: Option<InputValue>, all: &mut Vec<String>, state: &mut ImportState) {
    let Some(item) = item else { return };
    let Some(text) = state.expect_scalar(&item) else {
        return;
    };
    if all.contains(&text) {
        state.record_skipped(
            &item.origin,
            "this address is listed twice for the interface",
            "remove one of the duplicate interface addresses",
        )
    } else {
        all.push(text)
    }
}

/// Parses a positive integer. Returns `None` for 0, which means unset in Talos.
pub(super) fn positive_integer(item: Option<InputValue>, state: &mut ImportState) -> Option<u32> {
    let item = item?;
    let text = state.expect_scalar(&item)?;
    match text.parse::<u32>() {
        Ok(number) => Some(number).filter(|number| *number > 0),
        Err(_) => {
            state.record_error(
                &item.origin,
                ValueError::new("must be a non-negative integer"),
            );
            None
        }
    }
}

fn read_route(section: &mut InputSection, state: &mut ImportState) -> Map<String, Value> {
    let to = section.take("network").or(section.take("destination"));
    let to = to.and_then(|item| state.expect_scalar(&item));
    let via = section
        .take("gateway")
        .and_then(|item| state.expect_scalar(&item));
    let via = via.filter(|via| !via.is_empty());
    let all = if via.as_ref().is_some_and(|via| via.contains(':')) {
        "::/0"
    } else {
        "0.0.0.0/0"
    };
    let to = to.filter(|to| !to.is_empty());
    let mut route = Map::new();
    route.insert("to".to_owned(), to.unwrap_or_else(|| all.to_owned()).into());
    if let Some(via) = via {
        route.insert("via".to_owned(), via.into());
    }
    if let Some(metric) = positive_integer(section.take("metric"), state) {
        route.insert("metric".to_owned(), metric.into());
    }
    if let Some(table) = section.take("table") {
        match table.text() {
            Some("main" | "254" | "unspec" | "0") => {}
            _ => {
                let table = positive_integer(Some(table), state);
                route.extend(table.map(|table| ("table".to_owned(), table.into())));
            }
        }
    }
    for name in ["source", "mtu"] {
        state.skip_unless_default(
            section.take(name),
            &["0"],
            "a source address or MTU cannot be set on a route",
            "remove this setting",
        );
    }
    route
}

/// Converts a Talos `deviceSelector`, whose conditions must all match. An unsupported condition is
/// skipped only if the others identify a single NIC.
pub(super) fn read_device_selector(
    section: &mut InputSection,
    state: &mut ImportState,
) -> NicSelection {
    let mut text = |name| {
        section
            .take(name)
            .and_then(|item| Some((state.expect_scalar(&item)?, item)))
    };
    let (hardware, permanent) = (text("hardwareAddr"), text("permanentAddr"));
    let (driver, bus) = (text("driver"), text("busPath"));
    let product = text("pciID");
    let physical = section
        .take("physical")
        .is_some_and(|item| item.text() != Some("false"));
    // A wildcard bus path matches every physical NIC.
    let any = |path: &str| matches!(path, "*" | "0*" | "0000:*");
    let (any, bus) = match bus {
        Some((path, _)) if any(&path) => (true, None),
        bus => (physical, bus),
    };
    let is_full_mac = |text: &str| text.len() == 17 && !text.contains(['*', '?', '[']);
    let address = hardware.or(permanent);
    let rest = || [&bus, &product].into_iter().flatten();
    let (chosen, rest): (_, Vec<&InputValue>) = match (&address, &driver) {
        (Some((address, _)), driver) if is_full_mac(address) => {
            let rest = driver.iter().chain(rest());
            (
                ("hardwareAddress", address.clone()),
                rest.map(|(_, item)| item).collect(),
            )
        }
        (None, Some((driver, _))) if rest().next().is_none() => {
            (("driver", driver.clone()), Vec::new())
        }
        (None, None) if any && rest().next().is_none() => {
            (("name", ANY_ETHERNET_NIC.to_owned()), Vec::new())
        }
        _ => {
            let error = ValueError::new("this NIC selector is not supported");
            let hint = "select the NIC by name with interface:, or by its full hardwareAddr";
            return Err(error.with_hint(hint));
        }
    };
    for item in rest {
        let why = format!(
            "this deviceSelector condition is ignored, because {} already identifies the NIC",
            chosen.0
        );
        state.record_skipped(
            &item.origin,
            &why,
            "check that the imported selector matches the right NIC",
        );
    }
    Ok(chosen)
}

/// Converts interface names to the member selectors of a bond or bridge.
fn member_selectors(names: Vec<String>) -> Vec<Value> {
    let names = names.into_iter();
    names.map(|name| json!({ "name": name })).collect()
}

pub(super) fn import_bond_settings(
    section: &mut InputSection,
    link: &mut InterfaceDraft,
    state: &mut ImportState,
) {
    let mut bond = Map::new();
    let mode = section.take("mode").or(section.take("bondMode"));
    let mode = mode.and_then(|item| state.expect_scalar(&item));
    let mode = mode.unwrap_or_else(|| "balance-rr".to_owned());
    bond.insert("mode".to_owned(), mode.into());
    let names = ["interfaces", "links", "parentLinks"].map(|name| section.take(name));
    let names = names.into_iter().flatten().next();
    let mut nics = member_selectors(string_list(names, state));
    for selector in state.expect_list(section.take("deviceSelectors")) {
        state.import_section_with(Some(selector), |state, section| match read_device_selector(
            section, state,
        ) {
            Ok((field, text)) => nics.push(json!({ field: text })),
            Err(error) => link.selector_error = Some(error),
        });
    }
    bond.insert("interfaces".to_owned(), nics.into());
    for (talos_field, config_field) in [
        ("xmitHashPolicy", "transmitHashPolicy"),
        ("lacpRate", "lacpRate"),
    ] {
        if let Some(text) = section
            .take(talos_field)
            .and_then(|item| state.expect_scalar(&item))
        {
            bond.insert(config_field.to_owned(), text.into());
        }
    }
    for (name, default) in FIXED_BOND_OPTIONS {
        let why = "this network bond option is fixed and cannot be changed from its default";
        state.skip_unless_default(section.take(name), &[default], why, "remove this setting");
    }
    let why = "this network bond option is not supported";
    for name in ["peerNotifyDelay", "peerNotifDelay"] {
        state.skip_unless_default(section.take(name), &["0"], why, "remove this setting");
    }
    link.fields.insert("bond".to_owned(), bond.into());
}

pub(super) fn import_bridge_settings(
    section: &mut InputSection,
    link: &mut InterfaceDraft,
    state: &mut ImportState,
) {
    let names = section.take("interfaces").or(section.take("links"));
    let nics = member_selectors(string_list(names, state));
    link.fields
        .insert("bridge".to_owned(), json!({ "interfaces": nics }));
    for (name, field) in [("stp", "enabled"), ("vlan", "filtering")] {
        let part = section.take(name);
        state.import_section_with(part, |state, section| {
            let old = section.take("vlanFiltering");
            let flag = section.take(field).or(old);
            let why = "STP and VLAN filtering cannot be enabled on bridges";
            state.skip_unless_default(flag, &["false"], why, "remove this setting");
        });
    }
}

/// Enables DHCP on the interface, with the given route metric and IPv6 setting. Called for each
/// part of the input that configures DHCP.
pub(super) fn enable_dhcp(link: &mut InterfaceDraft, metric: Option<u32>, ipv6: bool) {
    link.fields.insert("dhcp".to_owned(), true.into());
    let mut options = Map::new();
    if let Some(metric) = metric {
        options.insert("routeMetric".to_owned(), metric.into());
    }
    if !ipv6 {
        options.insert("ipv6".to_owned(), false.into());
    }
    if !options.is_empty() {
        link.fields.insert("dhcpOptions".to_owned(), options.into());
    }
}

/// Imports an interface's `vip`. Talos's cloud provider integrations for the virtual IP are
/// skipped.
pub(super) fn import_vip(
    item: Option<InputValue>,
    links: &mut InterfaceDrafts,
    state: &mut ImportState,
) {
    state.import_section_with(item, |state, section| {
        if let Some(ip) = section.take("ip")
            && let Some(text) = state.expect_scalar(&ip)
        {
            links.add_virtual_ip(text, ip.origin);
        }
        for name in ["equinixMetal", "hcloud"] {
            let why = "the control plane's virtual IP cannot be managed through the Equinix Metal \
                       or Hetzner Cloud API";
            state.skip_unless_default(section.take(name), &[], why, "remove this setting");
        }
    });
}
