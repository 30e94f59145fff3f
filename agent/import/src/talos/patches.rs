//! What several documents say of one thing, put together by the rules of `talosctl machineconfig patch`: mappings are merged, lists
//! grow, and `$patch: delete` takes away.

use std::collections::{HashMap, HashSet};

use machine_config::Fault;
use machine_config::syntax::{Body, Key, Node, Path, Place, Step, quote};

use super::super::account::Account;
use super::super::input::Origin;

/// The key of a mapping that says what is to be done with it, and is no part of it.
const DIRECTIVE: &str = "$patch";

/// Fields that are replaced as a whole, of a kind of document or of the config itself.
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

/// Lists whose entries are merged with the one that they are about, and by what they are known.
const KEYED: [(&str, &[&str]); 3] = [
    ("interfaces", &["interface", "deviceSelector"]),
    ("vlans", &["vlanId"]),
    ("admissionControl", &["name"]),
];

/// Lines of each file begin behind a multiple of this, so that a place says which file it is in. No file is as long.
const FILE: usize = 1 << 40;

/// Marks every place of a document as one of the file with this number, from 1.
pub(super) fn mark(node: &mut Node, file: usize) {
    node.lower(file * FILE);
}

/// The number of the file that a line is in, 0 for one that nobody marked, and the line there.
pub(crate) fn unmarked(line: usize) -> (usize, usize) {
    (line / FILE, line % FILE)
}

/// What a patch takes away that nothing before it had: it is in what Talos generates.
pub(super) struct Gone {
    /// Of which kind of document; none for the config itself.
    pub(super) kind: String,
    pub(super) path: Path,
    pub(super) origin: Origin,
}

/// Puts documents of one kind together.
pub(super) struct Patcher<'a> {
    pub(super) kind: &'a str,
    pub(super) origin: &'a Origin,
    pub(super) gone: &'a mut Vec<Gone>,
    pub(super) account: &'a mut Account,
}

impl Patcher<'_> {
    /// The document after a patch; none where it is taken away.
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
            // Nothing and an empty text say nothing.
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
        // An argument has the values of whoever speaks last.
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
        // What says nothing but what is to go says nothing of what is to be.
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

    /// Takes out the entry that has the same first field.
    fn without(&mut self, old: &mut Vec<Node>, entry: &Node, at: &Path) {
        let Some((key, value)) = entry_of(entry) else {
            let fault = Fault::new("does not say which entry is to go");
            let hint = "write a field beside $patch: delete by which it is known";
            return self.refuse(at, entry.place, fault.hint(hint));
        };
        let same = |one: &Node| alike(one.get(key), Some(value));
        match old.iter().position(same) {
            Some(index) => drop(old.remove(index)),
            None => self.gone(at, entry.place),
        }
    }

    /// What is to be done with a mapping, and the rest of it.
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
                let fault = Fault::new(format!("{} is nothing that a patch does", quote(other)));
                let hint = "delete takes away, replace puts this in the place of what was there";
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

/// What a mapping says of itself.
fn directive(node: &Node) -> Option<&str> {
    node.get(DIRECTIVE)?.text()
}

/// Whether anything in it says what is to be done with it.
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

/// The first field beside the directive.
fn entry_of(entry: &Node) -> Option<(&str, &Node)> {
    let Body::Map(fields) = &entry.body else {
        return None;
    };
    let mut fields = fields
        .iter()
        .filter_map(|(key, value)| Some((key.text.as_deref()?, value)));
    fields.find(|(key, _)| *key != DIRECTIVE)
}

/// Whether both are there and say the same.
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
