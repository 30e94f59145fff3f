//! Finds the objects that an earlier config of this machine contained and the active config does
//! not, so that they can be deleted from the cluster.

use std::collections::{BTreeMap, BTreeSet};

use machine_config::MachineConfig;
use serde_json::Value;

use super::{identity, user_objects};
use crate::action::object_name;

/// The kinds that are never deleted automatically, because that would also delete other objects or
/// data.
const HOLDS_OTHERS: [&str; 4] = [
    "Namespace",
    "CustomResourceDefinition",
    "PersistentVolume",
    "PersistentVolumeClaim",
];

/// A config that was previously active on this machine.
#[derive(Debug, Clone, Copy)]
pub struct Earlier<'a> {
    pub config: &'a MachineConfig,
    /// When the next config replaced this config, in Unix milliseconds.
    pub until_ms: i64,
}

/// An object that an earlier config contained and the active config does not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftOut {
    /// The object's identity: its kind and name, without its content.
    pub object: Value,
    /// When this machine's config dropped the object, in Unix milliseconds. If the object was
    /// applied after that, another machine's config still wants it.
    pub since_ms: i64,
}

impl LeftOut {
    /// Whether the object must be deleted manually, because deleting it would also delete other
    /// objects or data.
    #[must_use]
    pub fn holds_others(&self) -> bool {
        HOLDS_OTHERS.iter().any(|kind| self.object["kind"] == *kind)
    }
}

/// Returns the objects that only `earlier` configs contained, in deletion order. `wanted` holds all
/// objects of the active config.
#[must_use]
pub fn left_out(earlier: &[Earlier<'_>], wanted: &[Value]) -> Vec<LeftOut> {
    let wanted: BTreeSet<String> = wanted.iter().map(object_name).collect();
    let mut since = BTreeMap::new();
    let mut all = Vec::new();
    for Earlier { config, until_ms } in earlier {
        for object in user_objects(config).unwrap_or_default() {
            let name = object_name(&object);
            if wanted.contains(&name) {
                continue;
            }
            if since.insert(name, *until_ms).is_none() {
                all.push(identity(&object));
            }
        }
    }
    all.reverse();
    let one = |object: Value| LeftOut {
        since_ms: since[&object_name(&object)],
        object,
    };
    all.into_iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = include_str!("../../../../config/tests/documents/accepted/least.yaml");

    fn config(names: &[&str]) -> MachineConfig {
        let one = |name: &&str| {
            format!("  - '{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}'\n")
        };
        let manifests: String = names.iter().map(one).collect();
        let manifests = format!("cluster:\n  extraManifests:\n{manifests}");
        let text = CONFIG.replacen("cluster:\n", &manifests, 1);
        machine_config::read(text.as_bytes()).unwrap().config
    }

    #[test]
    fn an_object_is_left_out_since_the_last_config_that_had_it() {
        let configs = [config(&["a", "b"]), config(&["b", "c"]), config(&["a"])];
        let earlier: Vec<_> = configs
            .iter()
            .zip([10, 20, 30])
            .map(|(config, until_ms)| Earlier { config, until_ms })
            .collect();
        let now = user_objects(&config(&["c"])).unwrap();
        let left = left_out(&earlier, &now);
        let left: Vec<_> = left
            .iter()
            .map(|one| (object_name(&one.object), one.since_ms))
            .collect();
        let one = |name: &str, since| (format!("ConfigMap {name}"), since);
        assert_eq!(left, [one("b", 20), one("a", 30)]);
    }
}
