//! Warns about patches that probably remove earlier settings by accident.

use machine_config::path::DocumentPath;
use machine_config::yaml::{YamlNode, YamlValue};

use super::ClusterDefinition;
use super::render::same_value;

impl ClusterDefinition {
    /// Adds a warning for each list whose entries `patch` drops. Other tools append to lists, so
    /// users may expect that. Also warns about a key without a value that removes a field.
    pub(super) fn find_dropped_entries(
        &self,
        current: &YamlNode,
        patch: &YamlNode,
        path: &DocumentPath,
        warnings: &mut Vec<String>,
    ) {
        if patch.is_null() && patch.bytes.is_empty() {
            let earlier = self.sources.locate(current.place);
            let earlier = earlier.map_or_else(|| "machines".to_owned(), |place| place.to_string());
            warnings.push(format!(
                "{}: {path} has no value, which removes the settings from {earlier}; delete the \
                 key to keep them, or write null to remove them",
                self.sources.locate_or_root(patch.place)
            ));
        }
        let dropped = match (&current.body, &patch.body) {
            (YamlValue::Map(_), YamlValue::Map(entries)) => {
                for (key, value) in entries {
                    let name = key.text.as_deref().unwrap_or_default();
                    if let Some(existing) = current.get(name) {
                        self.find_dropped_entries(existing, value, &path.key(name), warnings);
                    }
                }
                0
            }
            // An empty list clears the field on purpose.
            (_, YamlValue::List(new)) if new.is_empty() => 0,
            (YamlValue::Map(old), YamlValue::List(_)) => old.len(),
            (YamlValue::List(old), YamlValue::List(_) | YamlValue::Map(_)) => {
                let new = patch.list_entries();
                let is_kept = |entry| new.iter().any(|other| same_value(entry, other));
                old.iter().filter(|entry| !is_kept(entry)).count()
            }
            _ => 0,
        };
        if dropped > 0
            && let Some(earlier) = self.sources.locate(current.place)
        {
            warnings.push(format!(
                "{}: {path} replaces the list from {earlier} and drops {dropped} of its entries; \
                 lists are not merged",
                self.sources.locate_or_root(patch.place)
            ));
        }
    }
}

/// Gives each missing value an empty byte range and the position of its key. The parser reports
/// such a value as `~`, so only the source distinguishes it from a written null.
pub(super) fn mark_missing_values(node: &mut YamlNode, source: &str) {
    match &mut node.body {
        YamlValue::Map(entries) => {
            for (key, value) in entries {
                let written = source.get(value.bytes.clone()).map(str::trim);
                if value.is_null() && written != value.text() {
                    value.bytes = 0..0;
                    value.place = key.place;
                }
                mark_missing_values(value, source);
            }
        }
        YamlValue::List(entries) => {
            for entry in entries {
                mark_missing_values(entry, source);
            }
        }
        _ => {}
    }
}
