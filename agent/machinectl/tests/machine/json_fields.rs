//! Checks that `-o json` still has every field that it had at 8e6b4cd4, with the same type.
//!
//! `answers/json-fields-8e6b4cd4.txt` holds the result of `json_fields` for that commit's
//! machinectl. Never regenerate it: scripts depend on those fields.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Workstation;
use super::fake::{FakeMode, start};

const COMMANDS: &[&str] = &[
    "apply-config -f demo/cp1.yaml",
    "apply-config -f demo/cp1.yaml --dry-run",
    "config history",
    "context list",
    "context show",
    "etcd alarms",
    "etcd backups",
    "etcd health",
    "etcd members",
    "etcd status",
    "events",
    "health",
    "plan",
    "reset --dry-run",
    "services",
    "status",
    "token list",
    "validate demo/cp1.yaml",
    "validate demo/secrets.yaml demo/missing.yaml",
    "version",
];

/// Adds the path and type of every value below `path`. A null has no type to keep.
fn collect(path: &str, value: &Value, fields: &mut BTreeSet<String>) {
    fields.insert(path.to_owned());
    match value {
        Value::Null => {}
        Value::Bool(_) => drop(fields.insert(format!("{path} is a boolean"))),
        Value::Number(_) => drop(fields.insert(format!("{path} is a number"))),
        Value::String(_) => drop(fields.insert(format!("{path} is a string"))),
        Value::Array(items) => {
            for item in items {
                collect(&format!("{path}[]"), item, fields);
            }
        }
        Value::Object(members) => {
            for (key, member) in members {
                collect(&format!("{path}.{key}"), member, fields);
            }
        }
    }
}

fn json_fields() -> BTreeSet<String> {
    let workstation = Workstation::new();
    let (port, _) = start(&workstation.machine_ca, FakeMode::Configured);
    let node = format!("cp1=127.0.0.1:{port}");
    let mut fields = BTreeSet::new();
    for command in COMMANDS {
        let args: Vec<_> = command
            .split(' ')
            .chain(["-o", "json", "-n", &node])
            .collect();
        let (_, out, err) = workstation.run(&args);
        assert!(!out.is_empty(), "{command}: {err}");
        for value in serde_json::Deserializer::from_str(&out).into_iter() {
            collect(&format!("{command}: $"), &value.unwrap(), &mut fields);
        }
    }
    fields
}

#[test]
fn json_output_keeps_every_field_and_type_recorded_at_commit_8e6b4cd4() {
    let fields = json_fields();
    let frozen = include_str!("../answers/json-fields-8e6b4cd4.txt").lines();
    assert!(frozen.clone().count() > 200);
    let missing: Vec<_> = frozen.filter(|field| !fields.contains(*field)).collect();
    assert_eq!(missing, Vec::<&str>::new());
}
