//! Lists the settings of a config, for tests that must cover all of them.

use machine_config::json_schema;
use serde_json::Value;

/// Returns the path of every setting in the JSON schema, such as `machine.kubelet.taints.key`.
pub fn settings() -> Vec<String> {
    let schema = json_schema();
    let mut all = Vec::new();
    let root = schema.pointer("/$defs/MachineConfig").unwrap();
    collect_settings(&schema, root, "", &mut all);
    assert!(all.len() > 60, "{all:?}");
    all
}

fn collect_settings(schema: &Value, part: &Value, path: &str, all: &mut Vec<String>) {
    let part = match part["$ref"].as_str() {
        Some(to) => schema.pointer(to.trim_start_matches('#')).unwrap(),
        None => part,
    };
    // If a setting has a short form, the long form is listed first.
    if let Some(forms) = part.get("anyOf") {
        return collect_settings(schema, &forms[0], path, all);
    }
    if let Some(items) = part.get("items") {
        return collect_settings(schema, items, path, all);
    }
    match part["properties"].as_object() {
        Some(fields) => {
            for (name, field) in fields {
                let path = format!("{path}.{name}");
                collect_settings(schema, field, path.trim_start_matches('.'), all);
            }
        }
        None => all.push(path.to_owned()),
    }
}
