//! Imports policy routing rules. Talos has a document for each rule, but a `MachineConfig` lists
//! rules under an interface.

use ipnet::IpNet;
use serde_json::{Map, Value};

use super::super::account::Account;
use super::super::input::{Origin, Section};
use super::documents::Parts;
use super::link::number;
use super::links::Link;

/// The kernel's built-in routing tables, by name and number.
const KERNELS: [&str; 8] = [
    "unspec", "0", "default", "253", "main", "254", "local", "255",
];

/// A routing rule that has not been assigned to an interface yet.
pub(super) struct Rule {
    fields: Map<String, Value>,
    origin: Origin,
}

const INSTEAD: &str = "routingRules in machine.network.interfaces supports from, to, table and priority";

pub(super) fn read(section: &mut Section, parts: &mut Parts, account: &mut Account) {
    let Some(name) = section.take("name") else {
        return;
    };
    let origin = name.origin.clone();
    let mut fields = Map::new();
    for (theirs, ours) in [("src", "from"), ("dst", "to")] {
        let text = section.take(theirs).and_then(|item| account.text(&item));
        let text = text.filter(|text| !text.is_empty());
        fields.extend(text.map(|text| (ours.to_owned(), text.into())));
    }
    let mut left = None;
    let others: [(&'static str, &[&str]); 5] = [
        ("action", &["unicast", "1"]),
        ("iifName", &[]),
        ("oifName", &[]),
        ("fwMark", &["0"]),
        ("fwMask", &["0"]),
    ];
    for (name, same) in others {
        let item = section.take(name).filter(|item| !item.is_empty());
        let other = item.filter(|item| !item.text().is_some_and(|text| same.contains(&text)));
        left = left.or(other.map(|_| name));
    }
    let table = section.take("table");
    let kernels = table
        .as_ref()
        .and_then(|table| table.text())
        .is_none_or(|text| KERNELS.contains(&text));
    let why = match left {
        Some(name) => format!("routing rules that use {name} are not supported"),
        None if fields.is_empty() => "routing rules without a source or destination are not supported".to_owned(),
        None if kernels => {
            "routing rules that use one of the kernel's built-in tables are not supported".to_owned()
        }
        None => {
            let numbers = [("table", table), ("priority", Some(name))];
            for (field, item) in numbers {
                let number = number(item, account);
                fields.extend(number.map(|number| (field.to_owned(), number.into())));
            }
            return parts.links.rule(Rule { fields, origin });
        }
    };
    account.leave(&origin, &why, INSTEAD);
}

/// Assigns each rule to the interface that has routes in the rule's table. Falls back to an
/// interface with a matching source address, then to the first one with static addressing.
pub(super) fn place(rules: Vec<Rule>, links: &mut [Link], account: &mut Account) {
    for Rule { fields, origin } in rules {
        let routed = |link: &Link| {
            let routes = link.fields.get("routes").and_then(Value::as_array);
            let mut routes = routes.into_iter().flatten();
            routes.any(|route| route.get("table") == fields.get("table"))
        };
        let from = fields.get("from").and_then(Value::as_str);
        let from = from.and_then(|text| text.parse::<IpNet>().ok());
        let about = |link: &Link| {
            let addresses = link.texts("addresses", "");
            let mut addresses = addresses.filter_map(|text| text.parse::<IpNet>().ok());
            addresses.any(|one| from.is_some_and(|from| from.contains(&one.addr())))
        };
        let found = links.iter().position(routed);
        let found = found.or_else(|| links.iter().position(about));
        let found = found.or_else(|| links.iter().position(Link::has_addresses));
        match found.and_then(|index| links.get_mut(index)) {
            Some(link) => {
                let rules = link.fields.entry("routingRules");
                let rules = rules.or_insert_with(|| Value::Array(Vec::new()));
                if let Value::Array(rules) = rules {
                    rules.push(fields.into());
                }
            }
            None => account.leave(
                &origin,
                "no interface with static addresses or routes can hold this routing rule",
                INSTEAD,
            ),
        }
    }
}
