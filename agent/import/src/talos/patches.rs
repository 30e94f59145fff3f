//! Applies Talos config patches by the rules of `talosctl machineconfig patch`: mappings are
//! merged, lists are appended to, and `$patch: delete` removes a value.

use std::collections::{HashMap, HashSet};

use machine_config::ValueError;
use machine_config::syntax::{
    DocumentPath, DocumentPathSegment, SourcePosition, YamlKey, YamlNode, YamlValue,
    quote_and_truncate,
};

use super::super::input::ValueOrigin;
use super::super::state::ImportState;

/// The mapping key that holds a patch directive. It is not part of the patched data.
const DIRECTIVE_KEY: &str = "$patch";

/// Fields that a patch replaces instead of merging, as (document kind, field). An empty kind means
/// the main config.
const REPLACED_FIELDS: [(&str, &str); 9] = [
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
const MERGE_KEYS: [(&str, &[&str]); 3] = [
    ("interfaces", &["interface", "deviceSelector"]),
    ("vlans", &["vlanId"]),
    ("admissionControl", &["name"]),
];

/// Each file's line numbers are offset by a multiple of this value, so that a position still
/// identifies its file after merging. No file has this many lines.
const LINES_PER_FILE: usize = 1 << 40;

/// Encodes the file number, counted from 1, in all line numbers of a document.
pub(super) fn encode_file_in_line_numbers(node: &mut YamlNode, file: usize) {
    node.shift_lines(file * LINES_PER_FILE);
}

/// Splits an encoded line number into the file number and the real line. The file number is 0 if
/// none was encoded.
pub(crate) fn decode_file_and_line_number(line: usize) -> (usize, usize) {
    (line / LINES_PER_FILE, line % LINES_PER_FILE)
}

/// A patch's deletion of a value that is not in the input. It refers to a default that Talos
/// generates.
pub(super) struct UnmatchedDeletion {
    /// The document kind. Empty for the main config.
    pub(super) kind: String,
    pub(super) path: DocumentPath,
    pub(super) origin: ValueOrigin,
}

/// Merges patches into documents of one kind.
pub(super) struct Patcher<'a> {
    pub(super) kind: &'a str,
    pub(super) origin: &'a ValueOrigin,
    pub(super) deletions: &'a mut Vec<UnmatchedDeletion>,
    pub(super) state: &'a mut ImportState,
}

impl Patcher<'_> {
    /// Applies `patch` to `base`. Returns `None` if the patch deletes the document.
    pub(super) fn apply(&mut self, base: Option<YamlNode>, patch: YamlNode) -> Option<YamlNode> {
        self.merge_node(base, patch, &DocumentPath::root())
    }

    fn merge_node(
        &mut self,
        base: Option<YamlNode>,
        patch: YamlNode,
        path: &DocumentPath,
    ) -> Option<YamlNode> {
        if base.is_none() && !contains_directive(&patch) {
            return Some(patch);
        }
        let place = patch.place;
        match patch.body {
            YamlValue::Map(entries) => {
                let (entries, patch_directive) = self.take_directive(entries, path);
                let base = match patch_directive {
                    Some(PatchDirective::Delete) => {
                        if base.is_none() {
                            self.record_deletion(path, place);
                        }
                        return None;
                    }
                    Some(PatchDirective::Replace) => None,
                    None => base,
                };
                self.merge_mapping(base, entries, place, path)
            }
            YamlValue::List(entries) => {
                let (old, place) = match base {
                    Some(YamlNode {
                        body: YamlValue::List(old),
                        place,
                        ..
                    }) if !self.is_replaced(path) => (old, place),
                    _ => (Vec::new(), place),
                };
                Some(self.merge_list(old, entries, place, path))
            }
            // Null or an empty string in a patch keeps the base value.
            YamlValue::Scalar { ref text, .. }
                if base.is_some() && (patch.is_null() || text.is_empty()) =>
            {
                base
            }
            _ => Some(patch),
        }
    }

    fn merge_mapping(
        &mut self,
        base: Option<YamlNode>,
        entries: Vec<(YamlKey, YamlNode)>,
        place: SourcePosition,
        path: &DocumentPath,
    ) -> Option<YamlNode> {
        let whole = self.is_replaced(path);
        let (old, place, is_new) = match base {
            Some(YamlNode {
                body: YamlValue::Map(old),
                place,
                ..
            }) if !whole => (old, place, false),
            _ => (Vec::new(), place, true),
        };
        let known = old.iter().enumerate();
        let known = known.filter_map(|(index, (key, _))| Some((key.text.clone()?, index)));
        let known: HashMap<String, usize> = known.collect();
        let mut own: Vec<_> = old.into_iter().map(Some).collect();
        let has_entries = !entries.is_empty();
        // In `extraArgs`, the last patch replaces an argument's values instead of appending to
        // them.
        let arguments = ends_with_key(path, "extraArgs");
        for (key, value) in entries {
            let name = key.text.as_deref().unwrap_or_default();
            let index = known.get(name).copied();
            let before = index.and_then(|index| own[index].take());
            let before = before.map(|(_, node)| node);
            let before = before.filter(|_| !arguments || contains_directive(&value));
            let node = self.merge_node(before, value, &path.key(name));
            match (node, index) {
                (Some(node), Some(index)) => own[index] = Some((key, node)),
                (Some(node), None) => own.push(Some((key, node))),
                (None, _) => {}
            }
        }
        let own: Vec<_> = own.into_iter().flatten().collect();
        // A new mapping that contains only deletions must not create an empty mapping.
        let only_deletions = own.is_empty() && has_entries && is_new;
        (!only_deletions).then(|| synthetic_node(place, YamlValue::Map(own)))
    }

    fn merge_list(
        &mut self,
        mut old: Vec<YamlNode>,
        new: Vec<YamlNode>,
        place: SourcePosition,
        path: &DocumentPath,
    ) -> YamlNode {
        let keys = MERGE_KEYS
            .iter()
            .find(|(name, _)| ends_with_key(path, name));
        let keys = keys.map_or(&[][..], |(_, keys)| *keys);
        let texts = old.iter().filter_map(|one| one.text().map(str::to_owned));
        let mut texts: HashSet<String> = texts.collect();
        for (index, entry) in new.into_iter().enumerate() {
            let at = path.index(index);
            match directive(&entry) {
                Some("replace") if identifying_field(&entry).is_none() => {
                    old.clear();
                    texts.clear();
                    continue;
                }
                Some("delete") => {
                    self.delete_entry(&mut old, &entry, &at);
                    continue;
                }
                _ => {}
            }
            let same = |other: &&mut YamlNode| {
                let key = keys.iter().find(|key| entry.get(key).is_some());
                key.is_some_and(|key| nodes_equal(other.get(key), entry.get(key)))
            };
            if let Some(known) = old.iter_mut().find(same) {
                let base =
                    std::mem::replace(known, synthetic_node(entry.place, YamlValue::Unsupported));
                if let Some(merged) = self.merge_node(Some(base), entry, &at) {
                    *known = merged;
                }
            } else if !entry.text().is_some_and(|text| texts.contains(text)) {
                old.extend(self.merge_node(None, entry, &at));
            }
        }
        synthetic_node(place, YamlValue::List(old))
    }

    /// Deletes the list entry whose first field matches that of `entry`.
    fn delete_entry(&mut self, old: &mut Vec<YamlNode>, entry: &YamlNode, at: &DocumentPath) {
        let Some((key, value)) = identifying_field(entry) else {
            let error = ValueError::new("the patch does not identify the list entry to delete");
            let hint = "add a field that identifies the entry next to $patch: delete";
            return self.reject(at, entry.place, error.with_hint(hint));
        };
        let same = |one: &YamlNode| nodes_equal(one.get(key), Some(value));
        match old.iter().position(same) {
            Some(index) => drop(old.remove(index)),
            None => self.record_deletion(at, entry.place),
        }
    }

    /// Removes the `$patch` key from a mapping. Returns the other entries and the directive.
    fn take_directive(
        &mut self,
        mut entries: Vec<(YamlKey, YamlNode)>,
        path: &DocumentPath,
    ) -> (Vec<(YamlKey, YamlNode)>, Option<PatchDirective>) {
        let is_directive =
            |(key, _): &(YamlKey, YamlNode)| key.text.as_deref() == Some(DIRECTIVE_KEY);
        let Some(index) = entries.iter().position(is_directive) else {
            return (entries, None);
        };
        let (key, value) = entries.remove(index);
        let patch_directive = match value.text().unwrap_or_default() {
            "delete" => Some(PatchDirective::Delete),
            "replace" => Some(PatchDirective::Replace),
            "merge" => None,
            other => {
                let error = ValueError::new(format!(
                    "unknown $patch directive {}",
                    quote_and_truncate(other)
                ));
                let hint = "use delete to remove the value, or replace to overwrite it";
                self.reject(&path.key(DIRECTIVE_KEY), key.place, error.with_hint(hint));
                None
            }
        };
        (entries, patch_directive)
    }

    fn is_replaced(&self, path: &DocumentPath) -> bool {
        REPLACED_FIELDS
            .iter()
            .any(|(kind, field)| *kind == self.kind && ends_with_key(path, field))
    }

    fn record_deletion(&mut self, path: &DocumentPath, place: SourcePosition) {
        self.deletions.push(UnmatchedDeletion {
            kind: self.kind.to_owned(),
            path: path.clone(),
            origin: self.origin.with_path(path, place),
        });
    }

    fn reject(&mut self, path: &DocumentPath, place: SourcePosition, error: ValueError) {
        self.state
            .record_error(&self.origin.with_path(path, place), error);
    }
}

enum PatchDirective {
    Delete,
    Replace,
}

/// Returns the value of a mapping's `$patch` key.
fn directive(node: &YamlNode) -> Option<&str> {
    node.get(DIRECTIVE_KEY)?.text()
}

/// Whether the node has a `$patch` key at any depth.
fn contains_directive(node: &YamlNode) -> bool {
    match &node.body {
        YamlValue::Map(entries) => {
            let mut entries = entries.iter();
            entries.any(|(key, child)| {
                key.text.as_deref() == Some(DIRECTIVE_KEY) || contains_directive(child)
            })
        }
        YamlValue::List(entries) => entries.iter().any(contains_directive),
        _ => false,
    }
}

/// Returns the first field of a mapping other than `$patch`.
fn identifying_field(entry: &YamlNode) -> Option<(&str, &YamlNode)> {
    let YamlValue::Map(fields) = &entry.body else {
        return None;
    };
    let mut fields = fields
        .iter()
        .filter_map(|(key, value)| Some((key.text.as_deref()?, value)));
    fields.find(|(key, _)| *key != DIRECTIVE_KEY)
}

/// Whether both nodes are present and have equal content.
fn nodes_equal(one: Option<&YamlNode>, other: Option<&YamlNode>) -> bool {
    let (Some(one), Some(other)) = (one, other) else {
        return false;
    };
    match (&one.body, &other.body) {
        (YamlValue::Scalar { text: one, .. }, YamlValue::Scalar { text: other, .. }) => {
            one == other
        }
        (YamlValue::Map(entries), YamlValue::Map(others)) => {
            let same = |(key, value): &(YamlKey, YamlNode)| {
                let key = key.text.as_deref().unwrap_or_default();
                nodes_equal(Some(value), other.get(key))
            };
            entries.len() == others.len() && entries.iter().all(same)
        }
        (YamlValue::List(entries), YamlValue::List(others)) => {
            let mut pairs = entries.iter().zip(others);
            entries.len() == others.len()
                && pairs.all(|(one, other)| nodes_equal(Some(one), Some(other)))
        }
        _ => false,
    }
}

fn ends_with_key(path: &DocumentPath, name: &str) -> bool {
    matches!(path.segments().last(), Some(DocumentPathSegment::Key(last)) if last == name)
}

fn synthetic_node(place: SourcePosition, body: YamlValue) -> YamlNode {
    YamlNode {
        place,
        bytes: 0..0,
        body,
    }
}
