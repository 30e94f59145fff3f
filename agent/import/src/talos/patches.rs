//! Applies Talos config patches by the rules of `talosctl machineconfig patch`: mappings are
//! merged, lists are appended to, and `$patch: delete` removes a value.

use std::collections::{HashMap, HashSet};

use machine_config::Fault;
use machine_config::syntax::{Body, Key, Node, Path, Place, Step, quote};

use super::super::account::Account;
use super::super::input::Origin;

/// The mapping key that holds a patch directive. It is not part of the patched data.
const DIRECTIVE: &str = "$patch";

/// Fields that a patch replaces instead of merging, as (document kind, field). An empty kind means
/// the main config.
const REPLACED: [(&str, &str); 9] = [
    ("", "auditPolicy"),
    ("", "podSubnets"),
    ("", "serviceSubnets"),
    ("KubeNetworkConfig", "podSubnets"),
    ("KubeNetworkConfig", "serviceSubnets"),
    ("KubeAuditPolicyConfig", "configuration"),
    ("KubeAuthenticationConfig", "configuration"),
    ("NetworkRuleConfig", "ingress"),
    ("NetworkRuleConfig", "ports"),
];

/// Lists whose entries are merged by key, as (list field, identifying fields).
const KEYED: [(&str, &[&str]); 3] = [
    ("interfaces", &["interface", "deviceSelector"]),
    ("vlans", &["vlanId"]),
    ("admissionControl", &["name"]),
];

/// Each file's line numbers are offset by a multiple of this value, so that a position still
/// identifies its file after merging. No file has this many lines.
const FILE: usize = 1 << 40;

/// Encodes the file number, counted from 1, in all line numbers of a document.
pub(super) fn mark(node: &mut Node, file: usize) {
    node.lower(file * FILE);
}

/// Splits an encoded line number into the file number and the real line. The file number is 0 if
/// none was encoded.
pub(crate) fn unmarked(line: usize) -> (usize, usize) {
    (line / FILE, line % FILE)
}

/// A patch's deletion of a value that is not in the input. It refers to a default that Talos
/// generates.
pub(super) struct Gone {
    /// The document kind. Empty for the main config.
    pub(super) kind: String,
    pub(super) path: Path,
    pub(super) origin: Origin,
}

/// Merges patches into documents of one kind.
pub(super) struct Patcher<'a> {
    pub(super) kind: &'a str,
    pub(super) origin: &'a Origin,
    pub(super) gone: &'a mut Vec<Gone>,
    pub(super) account: &'a mut Account,
}

impl Patcher<'_> {
    /// Applies `patch` to `base`. Returns `None` if the patch deletes the document.
    pub(super) fn document(&mut self, base: Option<Node>, patch: Node) -> Option<Node> {
        self.merged(base, patch, &Path::root())
    }

    fn merged(&mut self, base: Option<Node>, patch: Node, path: &Path) -> Option<Node> {
        if base.is_none() && !is_directed(&patch) {
            return Some(patch);
        }
        let place = patch.place;
        match patch.body {
            Body::Map(entries) => {
                let (entries, word) = self.directed(entries, path);
                let base = match word {
                    Some(Directive::Delete) => {
                        if base.is_none() {
                            self.gone(path, place);
                        }
                        return None;
                    }
                    Some(Directive::Replace) => None,
                    None => base,
                };
                self.mapping(base, entries, place, path)
            }
            Body::List(entries) => {
                let (old, place) = match base {
                    Some(Node {
                        body: Body::List(old),
                        place,
                        ..
                    }) if !self.is_replaced(path) => (old, place),
                    _ => (Vec::new(), place),
                };
                Some(self.list(old, entries, place, path))
            }
            // Null or an empty string in a patch keeps the base value.
            Body::Scalar { ref text, .. }
                if base.is_some() && (patch.is_nothing() || text.is_empty()) =>
            {
                base
            }
            _ => Some(patch),
        }
    }

    fn mapping(
        &mut self,
        base: Option<Node>,
        entries: Vec<(Key, Node)>,
        place: Place,
        path: &Path,
    ) -> Option<Node> {
        let whole = self.is_replaced(path);
        let (old, place, is_new) = match base {
            Some(Node {
                body: Body::Map(old),
                place,
                ..
            }) if !whole => (old, place, false),
            _ => (Vec::new(), place, true),
        };
        let known = old.iter().enumerate();
        let known = known.filter_map(|(index, (key, _))| Some((key.text.clone()?, index)));
        let known: HashMap<String, usize> = known.collect();
        let mut own: Vec<_> = old.into_iter().map(Some).collect();
        let said = !entries.is_empty();
        // In `extraArgs`, the last patch replaces an argument's values instead of appending to
        // them.
        let arguments = is_last(path, "extraArgs");
        for (key, value) in entries {
            let name = key.text.as_deref().unwrap_or_default();
            let index = known.get(name).copied();
            let before = index.and_then(|index| own[index].take());
            let before = before.map(|(_, node)| node);
            let before = before.filter(|_| !arguments || is_directed(&value));
            let node = self.merged(before, value, &path.key(name));
            match (node, index) {
                (Some(node), Some(index)) => own[index] = Some((key, node)),
                (Some(node), None) => own.push(Some((key, node))),
                (None, _) => {}
            }
        }
        let own: Vec<_> = own.into_iter().flatten().collect();
        // A new mapping that contains only deletions must not create an empty mapping.
        let silent = own.is_empty() && said && is_new;
        (!silent).then(|| node(place, Body::Map(own)))
    }

    fn list(&mut self, mut old: Vec<Node>, new: Vec<Node>, place: Place, path: &Path) -> Node {
        let keys = KEYED.iter().find(|(name, _)| is_last(path, name));
        let keys = keys.map_or(&[][..], |(_, keys)| *keys);
        let texts = old.iter().filter_map(|one| one.text().map(str::to_owned));
        let mut texts: HashSet<String> = texts.collect();
        for (index, entry) in new.into_iter().enumerate() {
            let at = path.index(index);
            match directive(&entry) {
                Some("replace") if entry_of(&entry).is_none() => {
                    old.clear();
                    texts.clear();
                    continue;
                }
                Some("delete") => {
                    self.without(&mut old, &entry, &at);
                    continue;
                }
                _ => {}
            }
            let same = |other: &&mut Node| {
                let key = keys.iter().find(|key| entry.get(key).is_some());
                key.is_some_and(|key| alike(other.get(key), entry.get(key)))
            };
            if let Some(known) = old.iter_mut().find(same) {
                let base = std::mem::replace(known, node(entry.place, Body::Refused));
                if let Some(merged) = self.merged(Some(base), entry, &at) {
                    *known = merged;
                }
            } else if !entry.text().is_some_and(|text| texts.contains(text)) {
                old.extend(self.merged(None, entry, &at));
            }
        }
        node(place, Body::List(old))
    }

    /// Deletes the list entry whose first field matches that of `entry`.
    fn without(&mut self, old: &mut Vec<Node>, entry: &Node, at: &Path) {
        let Some((key, value)) = entry_of(entry) else {
            let fault = Fault::new("the patch does not identify the list entry to delete");
            let hint = "add a field that identifies the entry next to $patch: delete";
            return self.refuse(at, entry.place, fault.hint(hint));
        };
        let same = |one: &Node| alike(one.get(key), Some(value));
        match old.iter().position(same) {
            Some(index) => drop(old.remove(index)),
            None => self.gone(at, entry.place),
        }
    }

    /// Removes the `$patch` key from a mapping. Returns the other entries and the directive.
    fn directed(
        &mut self,
        mut entries: Vec<(Key, Node)>,
        path: &Path,
    ) -> (Vec<(Key, Node)>, Option<Directive>) {
        let is_directive = |(key, _): &(Key, Node)| key.text.as_deref() == Some(DIRECTIVE);
        let Some(index) = entries.iter().position(is_directive) else {
            return (entries, None);
        };
        let (key, value) = entries.remove(index);
        let word = match value.text().unwrap_or_default() {
            "delete" => Some(Directive::Delete),
            "replace" => Some(Directive::Replace),
            "merge" => None,
            other => {
                let fault = Fault::new(format!("unknown $patch directive {}", quote(other)));
                let hint = "use delete to remove the value, or replace to overwrite it";
                self.refuse(&path.key(DIRECTIVE), key.place, fault.hint(hint));
                None
            }
        };
        (entries, word)
    }

    fn is_replaced(&self, path: &Path) -> bool {
        REPLACED
            .iter()
            .any(|(kind, field)| *kind == self.kind && is_last(path, field))
    }

    fn gone(&mut self, path: &Path, place: Place) {
        self.gone.push(Gone {
            kind: self.kind.to_owned(),
            path: path.clone(),
            origin: self.origin.elsewhere(path, place),
        });
    }

    fn refuse(&mut self, path: &Path, place: Place, fault: Fault) {
        self.account
            .refuse(&self.origin.elsewhere(path, place), fault);
    }
}

enum Directive {
    Delete,
    Replace,
}

/// Returns the value of a mapping's `$patch` key.
fn directive(node: &Node) -> Option<&str> {
    node.get(DIRECTIVE)?.text()
}

/// Whether the node has a `$patch` key at any depth.
fn is_directed(node: &Node) -> bool {
    match &node.body {
        Body::Map(entries) => {
            let mut entries = entries.iter();
            entries.any(|(key, child)| key.text.as_deref() == Some(DIRECTIVE) || is_directed(child))
        }
        Body::List(entries) => entries.iter().any(is_directed),
        _ => false,
    }
}

/// Returns the first field of a mapping other than `$patch`.
fn entry_of(entry: &Node) -> Option<(&str, &Node)> {
    let Body::Map(fields) = &entry.body else {
        return None;
    };
    let mut fields = fields
        .iter()
        .filter_map(|(key, value)| Some((key.text.as_deref()?, value)));
    fields.find(|(key, _)| *key != DIRECTIVE)
}

/// Whether both nodes are present and have equal content.
fn alike(one: Option<&Node>, other: Option<&Node>) -> bool {
    let (Some(one), Some(other)) = (one, other) else {
        return false;
    };
    match (&one.body, &other.body) {
        (Body::Scalar { text: one, .. }, Body::Scalar { text: other, .. }) => one == other,
        (Body::Map(entries), Body::Map(others)) => {
            let same = |(key, value): &(Key, Node)| {
                let key = key.text.as_deref().unwrap_or_default();
                alike(Some(value), other.get(key))
            };
            entries.len() == others.len() && entries.iter().all(same)
        }
        (Body::List(entries), Body::List(others)) => {
            let mut pairs = entries.iter().zip(others);
            entries.len() == others.len() && pairs.all(|(one, other)| alike(Some(one), Some(other)))
        }
        _ => false,
    }
}

fn is_last(path: &Path, name: &str) -> bool {
    matches!(path.steps().last(), Some(Step::Key(last)) if last == name)
}

fn node(place: Place, body: Body) -> Node {
    Node {
        place,
        bytes: 0..0,
        body,
    }
}
