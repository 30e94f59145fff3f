//! The config in the making. It knows where each part came from, so that what is wrong with it is
//! told in the words of the input.

use machine_config::syntax::{MACHINE_CONFIG, Path, Step, Writer};
use serde_json::{Map, Value, json};

use super::input::Origin;

/// The path of nested fields.
pub(super) fn at(keys: &[&str]) -> Path {
    keys.iter().fold(Path::root(), |path, key| path.key(key))
}

/// The order in which a person writes it.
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

/// What becomes of a part that machines do not accept.
#[derive(Clone, Copy)]
pub(super) enum Fate {
    /// The import is refused.
    Stays,
    /// It is left.
    MayGo,
    /// These fields of it are left; for any other the import is refused.
    Without(&'static [&'static str]),
}

#[derive(Clone)]
pub(super) struct Entry {
    pub(super) at: Path,
    /// An entry of the list there, rather than the value itself.
    pub(super) adds: bool,
    pub(super) value: Value,
    pub(super) origin: Origin,
    pub(super) fate: Fate,
}

/// The parts so far.
#[derive(Default)]
pub(super) struct Draft(pub(super) Vec<Entry>);

impl Draft {
    /// Gives a field its value.
    pub(super) fn set(&mut self, at: Path, value: impl Into<Value>, origin: Origin) {
        self.put(at, false, value.into(), origin, Fate::Stays);
    }

    /// Gives a field its value, or leaves it where machines do not accept it.
    pub(super) fn try_set(&mut self, at: Path, value: impl Into<Value>, origin: Origin) {
        self.put(at, false, value.into(), origin, Fate::MayGo);
    }

    /// Adds to a list.
    pub(super) fn add(&mut self, at: Path, value: Value, origin: Origin) {
        self.put(at, true, value, origin, Fate::Stays);
    }

    /// Adds to a list, or leaves it where machines do not accept it.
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

    /// Whether anything is said of a field, or of a part of it.
    pub(super) fn has(&self, path: &Path) -> bool {
        let inside = |entry: &Entry| entry.at.prefixes().any(|prefix| prefix == *path);
        self.0.iter().any(inside)
    }

    /// Puts the parts into the order in which a person writes them.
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

    /// The text of a field that has one.
    pub(super) fn text(&self, keys: &[&str]) -> Option<&str> {
        let path = at(keys);
        // What is said last counts.
        let entry = self.0.iter().rev().find(|entry| entry.at == path)?;
        entry.value.as_str()
    }

    /// The entries of a list, or what else is said of a field.
    pub(super) fn values(&self, keys: &[&str]) -> impl Iterator<Item = &Value> {
        let path = at(keys);
        let own = self.0.iter().filter(move |entry| entry.at == path);
        own.map(|entry| &entry.value)
    }

    /// Where the text of a field is from.
    pub(super) fn origin(&self, keys: &[&str]) -> Option<Origin> {
        let path = at(keys);
        let entry = self.0.iter().rev().find(|entry| entry.at == path)?;
        Some(entry.origin.clone())
    }

    /// Takes a field out, and gives where it was from.
    pub(super) fn take(&mut self, keys: &[&str]) -> Option<Origin> {
        let path = at(keys);
        let index = self.0.iter().rposition(|entry| entry.at == path)?;
        Some(self.0.remove(index).origin)
    }

    /// The same draft with another value in one entry.
    pub(super) fn with(&self, index: usize, value: Value) -> Self {
        let mut entries = self.0.clone();
        if let Some(entry) = entries.get_mut(index) {
            entry.value = value;
        }
        Self(entries)
    }

    /// The text, and which entry each path is from.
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
