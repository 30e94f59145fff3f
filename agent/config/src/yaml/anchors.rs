//! Expands YAML anchors, aliases and merge keys in the files of other tools that support them.

use std::collections::HashMap;

use super::{SourcePosition, TreeSize, YamlKey, YamlNode, YamlValue};

/// The values that have a YAML anchor, by anchor ID.
#[derive(Default)]
pub(super) struct Anchors(HashMap<usize, YamlNode>);

impl Anchors {
    /// Stores a completely parsed value under its anchor ID. The ID 0 means that there is no
    /// anchor.
    pub(super) fn store(&mut self, anchor: usize, node: &YamlNode) {
        if anchor != 0 {
            self.0.insert(anchor, node.clone());
        }
    }

    /// Returns the size of the value under an anchor, or `None` if the anchored value is incomplete,
    /// as with a recursive alias.
    pub(super) fn anchored_size(&self, anchor: usize) -> Option<TreeSize> {
        self.0.get(&anchor).map(TreeSize::of)
    }

    /// Returns a copy of the anchored value, with `place` as its source position.
    pub(super) fn copy_for_alias(&self, anchor: usize, place: SourcePosition) -> Option<YamlNode> {
        let node = self.0.get(&anchor)?.clone();
        Some(YamlNode { place, ..node })
    }
}

/// Expands the `<<` merge keys of a mapping. The mapping's own keys take precedence over merged
/// keys.
pub(super) fn expand_merge_keys(entries: Vec<(YamlKey, YamlNode)>) -> Vec<(YamlKey, YamlNode)> {
    let is_merge = |key: &YamlKey| key.text.as_deref() == Some("<<");
    if !entries.iter().any(|(key, _)| is_merge(key)) {
        return entries;
    }
    let (merges, mut own): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|(key, _)| is_merge(key));
    let written_count = own.len();
    for (key, node) in merges {
        let merged_earlier = written_count..own.len();
        let merge_place = (key.place.line, key.place.column);
        let maps = match node.body {
            YamlValue::List(entries) => entries,
            _ => vec![node],
        };
        for map in maps {
            let YamlValue::Map(entries) = map.body else {
                // Keep the invalid merge key, so that it is reported as an unknown field later.
                own.push((key.clone(), map));
                continue;
            };
            for (key, node) in entries {
                if let Some(index) = own.iter().position(|(there, _)| there.text == key.text) {
                    let kept = &mut own[index].0;
                    kept.overrides_later_merge |= merged_earlier.contains(&index)
                        || (index < written_count
                            && (kept.place.line, kept.place.column) < merge_place);
                } else {
                    own.push((key, node));
                }
            }
        }
    }
    own
}
