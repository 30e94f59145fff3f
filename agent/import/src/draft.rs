//! The config under construction. Each value records its origin, so that validation errors can
//! point to the imported file.

use machine_config::syntax::{MACHINE_CONFIG, Path, Step, Writer};
use serde_json::{Map, Value, json};

use super::input::Origin;

/// Builds a config path from a list of nested keys.
pub(super) fn at(keys: &[&str]) -> Path {
    keys.iter().fold(Path::root(), |path, key| path.key(key))
}

/// The order of fields in the generated config.
const ORDER: [&[&str]; 23] = [
    &["machine", "role"],
    &["machine", "hostname"],
    &["machine", "install"],
    &["machine", "network", "interfaces"],
    &["machine", "network"],
    &["machine", "kubelet"],
    &["machine", "containerd"],
    &["cluster", "name"],
    &["cluster", "id"],
    &["cluster", "controlPlaneEndpoint"],
    &["cluster", "kubernetesVersion"],
    &["cluster", "networking", "podSubnet"],
    &["cluster", "networking", "serviceSubnet"],
    &["cluster", "networking", "dnsDomain"],
    &["cluster", "apiServer"],
    &["cluster", "controllerManager"],
    &["cluster", "scheduler"],
    &["cluster", "etcd"],
    &["cluster", "networkAddon"],
    &["cluster", "dns"],
    &["cluster", "proxy"],
    &["cluster", "image"],
    &["cluster", "allowSchedulingOnControlPlanes"],
];

/// What to do with a draft entry that fails config validation.
#[derive(Clone, Copy)]
pub(super) enum Fate {
    /// Fail the import.
    Stays,
    /// Drop the entry and report it as skipped.
    MayGo,
    /// Drop the invalid field if it is one of these. Otherwise, fail the import.
    Without(&'static [&'static str]),
}

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) at: Path,
    /// Whether `value` is appended to the list at `path`, instead of being the field's value.
    pub(super) adds: bool,
    pub(super) value: Value,
    pub(super) origin: Origin,
    pub(super) fate: Fate,
}

/// The values of the config under construction, each with its origin in the input.
#[derive(Default)]
pub(super) struct Draft(pub(super) Vec<Entry>);

impl Draft {
    /// Sets a field. An invalid value fails the import.
    pub(super) fn set(&mut self, at: Path, value: impl Into<Value>, origin: Origin) {
        self.put(at, false, value.into(), origin, Fate::Stays);
    }

    /// Sets a field. An invalid value is skipped instead of failing the import.
    pub(super) fn try_set(&mut self, at: Path, value: impl Into<Value>, origin: Origin) {
        self.put(at, false, value.into(), origin, Fate::MayGo);
    }

    /// Appends a value to a list. An invalid value fails the import.
    pub(super) fn add(&mut self, at: Path, value: Value, origin: Origin) {
        self.put(at, true, value, origin, Fate::Stays);
    }

    /// Appends a value to a list. An invalid value is skipped instead of failing the import.
    pub(super) fn try_add(&mut self, at: Path, value: Value, origin: Origin) {
        self.put(at, true, value, origin, Fate::MayGo);
    }

    pub(super) fn put(&mut self, at: Path, adds: bool, value: Value, origin: Origin, fate: Fate) {
        self.0.push(Entry {
            at,
            adds,
            value,
            origin,
            fate,
        });
    }

    /// Whether the field at `path`, or any field nested in it, is set.
    pub(super) fn has(&self, path: &Path) -> bool {
        let inside = |entry: &Entry| entry.at.prefixes().any(|prefix| prefix == *path);
        self.0.iter().any(inside)
    }

    /// Sorts the entries into the order of `FIELD_ORDER`.
    pub(super) fn sort(&mut self) {
        let rank = |entry: &Entry| {
            let steps = entry.at.steps();
            let known = |keys: &&[&str]| {
                let mut keys = keys.iter().zip(steps);
                keys.all(|(key, step)| matches!(step, Step::Key(found) if found == key))
            };
            ORDER.iter().position(known).unwrap_or(ORDER.len())
        };
        self.0.sort_by_key(rank);
    }

    /// Returns the value of a string field, if it is set.
    pub(super) fn text(&self, keys: &[&str]) -> Option<&str> {
        let path = at(keys);
        // The value that was set last wins.
        let entry = self.0.iter().rev().find(|entry| entry.at == path)?;
        entry.value.as_str()
    }

    /// Returns all values that were set or appended at a path.
    pub(super) fn values(&self, keys: &[&str]) -> impl Iterator<Item = &Value> {
        let path = at(keys);
        let own = self.0.iter().filter(move |entry| entry.at == path);
        own.map(|entry| &entry.value)
    }

    /// Returns the origin of a field's current value.
    pub(super) fn origin(&self, keys: &[&str]) -> Option<Origin> {
        let path = at(keys);
        let entry = self.0.iter().rev().find(|entry| entry.at == path)?;
        Some(entry.origin.clone())
    }

    /// Removes a field's current value and returns its origin.
    pub(super) fn take(&mut self, keys: &[&str]) -> Option<Origin> {
        let path = at(keys);
        let index = self.0.iter().rposition(|entry| entry.at == path)?;
        Some(self.0.remove(index).origin)
    }

    /// Returns a copy of the draft in which the entry at `index` has a different value.
    pub(super) fn with(&self, index: usize, value: Value) -> Self {
        let mut entries = self.0.clone();
        if let Some(entry) = entries.get_mut(index) {
            entry.value = value;
        }
        Self(entries)
    }

    /// Renders the draft as YAML. Also returns the config path and index of each entry, to map
    /// errors back to entries.
    pub(super) fn document(&self) -> (String, Vec<(String, usize)>) {
        let mut root = json!({ "machine": {}, "cluster": {} });
        let mut places = Vec::new();
        for (index, entry) in self.0.iter().enumerate() {
            let mut spot = &mut root;
            for step in entry.at.steps() {
                if let Step::Key(key) = step {
                    if !spot.is_object() {
                        *spot = Value::Object(Map::new());
                    }
                    spot = &mut spot[key.as_str()];
                }
            }
            let mut path = entry.at.clone();
            if !entry.adds {
                *spot = entry.value.clone();
            } else if let Value::Array(entries) = spot {
                path = path.index(entries.len());
                entries.push(entry.value.clone());
            } else {
                path = path.index(0);
                *spot = Value::Array(vec![entry.value.clone()]);
            }
            places.push((path.to_string(), index));
        }
        let mut out = Writer::document(MACHINE_CONFIG);
        for (key, value) in root.as_object().into_iter().flatten() {
            out.value(0, key, value);
        }
        (out.finish(), places)
    }
}
