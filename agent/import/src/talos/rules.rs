//! Imports policy routing rules. Talos has a document for each rule, but a `MachineConfig` lists
//! rules under an interface.

use ipnet::IpNet;
use serde_json::{Map, Value};

use super::super::input::{InputSection, ValueOrigin};
use super::super::state::ImportState;
use super::documents::CrossDocumentSettings;
use super::link::positive_integer;
use super::links::InterfaceDraft;

/// The kernel's built-in routing tables, by name and number.
const BUILT_IN_TABLES: [&str; 8] = [
    "unspec", "0", "default", "253", "main", "254", "local", "255",
];

/// A routing rule that has not been assigned to an interface yet.
pub(super) struct PendingRoutingRule {
    fields: Map<String, Value>,
    origin: ValueOrigin,
}

const ROUTING_RULE_HINT: &str =
    "routingRules in machine.network.interfaces supports from, to, table and priority";

pub(super) fn import_routing_rule(
    section: &mut InputSection,
    collected: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let Some(name) = section.take("name") else {
        return;
    };
    let origin = name.origin.clone();
    let mut fields = Map::new();
    for (talos_field, config_field) in [("src", "from"), ("dst", "to")] {
        let text = section
            .take(talos_field)
            .and_then(|item| state.expect_scalar(&item));
        let text = text.filter(|text| !text.is_empty());
        fields.extend(text.map(|text| (config_field.to_owned(), text.into())));
    }
    let mut unsupported_field = None;
    let others: [(&'static str, &[&str]); 5] = [
        ("action", &["unicast", "1"]),
        ("iifName", &[]),
        ("oifName", &[]),
        ("fwMark", &["0"]),
        ("fwMask", &["0"]),
    ];
    for (name, defaults) in others {
        let item = section.take(name).filter(|item| !item.is_empty());
        let other = item.filter(|item| !item.text().is_some_and(|text| defaults.contains(&text)));
        unsupported_field = unsupported_field.or(other.map(|_| name));
    }
    let table = section.take("table");
    let is_built_in_table = table
        .as_ref()
        .and_then(|table| table.text())
        .is_none_or(|text| BUILT_IN_TABLES.contains(&text));
    let why = match unsupported_field {
        Some(name) => format!("routing rules that use {name} are not supported"),
        None if fields.is_empty() => {
            "routing rules without a source or destination are not supported".to_owned()
        }
        None if is_built_in_table => {
            "routing rules that use one of the kernel's built-in tables are not supported"
                .to_owned()
        }
        None => {
            let numbers = [("table", table), ("priority", Some(name))];
            for (field, item) in numbers {
                let number = positive_integer(item, state);
                fields.extend(number.map(|number| (field.to_owned(), number.into())));
            }
            return collected
                .links
                .add_routing_rule(PendingRoutingRule { fields, origin });
        }
    };
    state.record_skipped(&origin, &why, ROUTING_RULE_HINT);
}

/// Assigns each rule to the interface that has routes in the rule's table. Falls back to an
/// interface with a matching source address, then to the first one with static addressing.
pub(super) fn assign_to_interfaces(
    rules: Vec<PendingRoutingRule>,
    links: &mut [InterfaceDraft],
    state: &mut ImportState,
) {
    for PendingRoutingRule { fields, origin } in rules {
        let routed = |link: &InterfaceDraft| {
            let routes = link.fields.get("routes").and_then(Value::as_array);
            let mut routes = routes.into_iter().flatten();
            routes.any(|route| route.get("table") == fields.get("table"))
        };
        let from = fields.get("from").and_then(Value::as_str);
        let from = from.and_then(|text| text.parse::<IpNet>().ok());
        let has_source_address = |link: &InterfaceDraft| {
            let addresses = link.strings_in_list_field("addresses", "");
            let mut addresses = addresses.filter_map(|text| text.parse::<IpNet>().ok());
            addresses.any(|one| from.is_some_and(|from| from.contains(&one.addr())))
        };
        let found = links.iter().position(routed);
        let found = found.or_else(|| links.iter().position(has_source_address));
        let found = found.or_else(|| {
            links
                .iter()
                .position(InterfaceDraft::has_addresses_or_routes)
        });
        match found.and_then(|index| links.get_mut(index)) {
            Some(link) => {
                let rules = link.fields.entry("routingRules");
                let rules = rules.or_insert_with(|| Value::Array(Vec::new()));
                if let Value::Array(rules) = rules {
                    rules.push(fields.into());
                }
            }
            None => state.record_skipped(
                &origin,
                "this routing rule is not imported: it must belong to an interface, and no \
                 interface has static addresses or a matching route",
                ROUTING_RULE_HINT,
            ),
        }
    }
}
