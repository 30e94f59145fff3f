//! Writes network settings as a `network-config` file.

use serde_json::{Value, json};

use crate::types::{Interface, InterfaceSelector, NetworkSettings};

/// Converts the settings to cloud-init's `network-config`, version 1. Also returns the number of
/// interfaces that the format cannot describe.
#[must_use]
pub fn network_config_v1(network: &NetworkSettings) -> (Option<Value>, usize) {
    let nics = network.interfaces.iter().enumerate();
    let mut entries: Vec<_> = nics
        .filter_map(|(index, nic)| physical_nic(index, nic))
        .collect();
    let left_out = network.interfaces.len() - entries.len();
    if entries.is_empty() {
        return (None, left_out);
    }
    let (servers, domains) = (&network.nameservers, &network.search_domains);
    entries.push(json!({ "type": "nameserver", "address": servers, "search": domains }));
    (Some(json!({ "version": 1, "config": entries })), left_out)
}

fn physical_nic(index: usize, interface: &Interface) -> Option<Value> {
    let mut entry = match &interface.selector {
        _ if interface.virtual_link.is_some() => return None,
        InterfaceSelector::HardwareAddress(mac) => {
            json!({ "type": "physical", "name": format!("eth{index}"), "mac_address": mac })
        }
        InterfaceSelector::Name(name) if !name.contains(['*', '?']) => {
            json!({ "type": "physical", "name": name })
        }
        InterfaceSelector::Name(_) | InterfaceSelector::Driver(_) => return None,
    };
    let addresses = interface.addresses.iter();
    let mut subnets: Vec<_> = addresses
        .map(|net| json!({ "type": "static", "address": net.to_string() }))
        .collect();
    for (kind, is_on) in [
        ("dhcp4", interface.dhcp_ipv4),
        ("dhcp6", interface.dhcp_ipv6),
    ] {
        subnets.extend(
            (interface.dhcp && is_on).then(|| match interface.dhcp_metric {
                Some(metric) => json!({ "type": kind, "metric": metric }),
                None => json!({ "type": kind }),
            }),
        );
    }
    let routes = interface.routes.iter().filter(|route| route.table.is_none()).map(|route| {
        let mut fields = json!({ "destination": route.to.to_string(), "gateway": route.via, "metric": route.metric });
        fields.as_object_mut().into_iter().for_each(|all| all.retain(|_, value| !value.is_null()));
        fields
    });
    // The routes go last, where all addresses are known.
    subnets.last_mut()?["routes"] = routes.collect();
    entry["subnets"] = subnets.into();
    if let Some(mtu) = interface.mtu {
        entry["mtu"] = mtu.into();
    }
    Some(entry)
}
