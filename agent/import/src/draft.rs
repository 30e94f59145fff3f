//! The config under construction. Each value records its origin, so that validation errors can
//! point to the imported file.

use machine_config::syntax::{DocumentPath, DocumentPathSegment, MACHINE_CONFIG_KIND, YamlWriter};
use serde_json::{Map, Value, json};

use super::input::ValueOrigin;

/// Builds a config path from a list of nested keys.
pub(super) fn field_path(keys: &[&str]) -> DocumentPath {
    keys.iter()
        .fold(DocumentPath::root(), |path, key| path.key(key))
}

/// The order of fields in the generated config.
const FIELD_ORDER: [&[&str]; 24] = [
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
    &["cluster", "excludeControlPlanesFromLoadBalancers"],
];

/// The treatment of a draft entry that fails config validation.
#[derive(Clone, Copy)]
pub(super) enum InvalidEntryPolicy {
    /// Fail the import.
    Fail,
    /// Fail the import, because API servers with and without the entry must not share a cluster.
    FailTakeover,
    /// Drop the entry and report it as skipped.
    Skip,
    /// Drop the invalid field if it is one of these. Otherwise, fail the import.
    SkipFields(&'static [&'static str]),
}

#[derive(Clone)]
pub(super) struct DraftEntry {
    pub(super) path: DocumentPath,
    /// Whether `value` is appended to the list at `path`, instead of being the field's value.
    pub(super) appends: bool,
    pub(super) value: Value,
    pub(super) origin: ValueOrigin,
    pub(super) on_invalid: InvalidEntryPolicy,
}

/// The values of the config under construction, each with its origin in the input.
#[derive(Default)]
pub(super) struct ConfigDraft(pub(super) Vec<DraftEntry>);

impl ConfigDraft {
    /// Sets a field. An invalid value fails the import.
    pub(super) fn set(&mut self, at: DocumentPath, value: impl Into<Value>, origin: ValueOrigin) {
        self.push_entry(at, false, value.into(), origin, InvalidEntryPolicy::Fail);
    }

    /// Sets a field. An invalid value is skipped instead of failing the import.
    pub(super) fn set_if_valid(
        &mut self,
        at: DocumentPath,
        value: impl Into<Value>,
        origin: ValueOrigin,
    ) {
        self.push_entry(at, false, value.into(), origin, InvalidEntryPolicy::Skip);
    }

    /// Appends a value to a list. An invalid value fails the import.
    pub(super) fn append(&mut self, at: DocumentPath, value: Value, origin: ValueOrigin) {
        self.push_entry(at, true, value, origin, InvalidEntryPolicy::Fail);
    }

    /// Appends a value to a list. An invalid value is skipped instead of failing the import.
    pub(super) fn append_if_valid(&mut self, at: DocumentPath, value: Value, origin: ValueOrigin) {
        self.push_entry(at, true, value, origin, InvalidEntryPolicy::Skip);
    }

    pub(super) fn push_entry(
        &mut self,
        at: DocumentPath,
        appends: bool,
        value: Value,
        origin: ValueOrigin,
        on_invalid: InvalidEntryPolicy,
    ) {
        self.0.push(DraftEntry {
            path: at,
            appends,
            value,
            origin,
            on_invalid,
        });
    }

    /// Whether the field at `path`, or any field nested in it, is set.
    pub(super) fn has(&self, path: &DocumentPath) -> bool {
        let inside = |entry: &DraftEntry| {
            entry
                .path
                .ancestors_and_self()
                .any(|prefix| prefix == *path)
        };
        self.0.iter().any(inside)
    }

    /// Sorts the entries into the order of `FIELD_ORDER`.
    pub(super) fn sort(&mut self) {
        let rank = |entry: &DraftEntry| {
            let steps = entry.path.segments();
            let known = |keys: &&[&str]| {
                let mut keys = keys.iter().zip(steps);
                keys.all(
                    |(key, step)| matches!(step, DocumentPathSegment::Key(found) if found == key),
                )
            };
            FIELD_ORDER
                .iter()
                .position(known)
                .unwrap_or(FIELD_ORDER.len())
        };
        self.0.sort_by_key(rank);
    }

    /// Returns the value of a string field, if it is set.
    pub(super) fn string_at(&self, keys: &[&str]) -> Option<&str> {
        let path = field_path(keys);
        // The value that was set last wins.
        let entry = self.0.iter().rev().find(|entry| entry.path == path)?;
        entry.value.as_str()
    }

    /// Returns all values that were set or appended at a path.
    pub(super) fn values_at(&self, keys: &[&str]) -> impl Iterator<Item = &Value> {
        let path = field_path(keys);
        let own = self.0.iter().filter(move |entry| entry.path == path);
        own.map(|entry| &entry.value)
    }

    /// Returns the origin of a field's current value.
    pub(super) fn origin(&self, keys: &[&str]) -> Option<ValueOrigin> {
        let path = field_path(keys);
        let entry = self.0.iter().rev().find(|entry| entry.path == path)?;
        Some(entry.origin.clone())
    }

    /// Removes a field's current value and returns its origin.
    pub(super) fn remove_field(&mut self, keys: &[&str]) -> Option<ValueOrigin> {
        let path = field_path(keys);
        let index = self.0.iter().rposition(|entry| entry.path == path)?;
        Some(self.0.remove(index).origin)
    }

    /// Returns a copy of the draft in which the entry at `index` has a different value.
    pub(super) fn with_entry_replaced(&self, index: usize, value: Value) -> Self {
        let mut entries = self.0.clone();
        if let Some(entry) = entries.get_mut(index) {
            entry.value = value;
        }
        Self(entries)
    }

    /// Renders the draft as YAML. Also returns the config path and index of each entry, to map
    /// errors back to entries.
    pub(super) fn render(&self) -> (String, Vec<(String, usize)>) {
        let mut root = json!({ "machine": {}, "cluster": {} });
        let mut entry_paths = Vec::new();
        for (index, entry) in self.0.iter().enumerate() {
            let mut target = &mut root;
            for step in entry.path.segments() {
                if let DocumentPathSegment::Key(key) = step {
                    if !target.is_object() {
                        *target = Value::Object(Map::new());
                    }
                    target = &mut target[key.as_str()];
                }
            }
            let mut path = entry.path.clone();
            if !entry.appends {
                *target = entry.value.clone();
            } else if let Value::Array(entries) = target {
                path = path.index(entries.len());
                entries.push(entry.value.clone());
            } else {
                path = path.index(0);
                *target = Value::Array(vec![entry.value.clone()]);
            }
            entry_paths.push((path.to_string(), index));
        }
        let mut out = YamlWriter::with_header(MACHINE_CONFIG_KIND);
        for (key, value) in root.as_object().into_iter().flatten() {
            out.write_json_field(0, key, value);
        }
        (out.finish(), entry_paths)
    }
}
