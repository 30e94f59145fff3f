//! Finds "did you mean" suggestions for misspelled or misplaced fields and values.

use serde_json::Value;

use crate::schema::{resolve_ref, schema_definitions};

/// Returns the candidate that is most similar to `word`, or `None` if none is similar enough.
pub fn closest_match<'c>(word: &str, candidates: impl Iterator<Item = &'c str>) -> Option<&'c str> {
    // Edit distance takes quadratic time, and no field name is this long.
    if word.len() > 64 {
        return None;
    }
    let normalize = |text: &str| -> String {
        text.chars()
            .filter(|c| c.is_alphanumeric())
            .flat_map(char::to_lowercase)
            .collect()
    };
    let wanted = normalize(word);
    let max_distance = match wanted.chars().count() {
        0..=2 => 0,
        3..=5 => 1,
        6..=9 => 2,
        _ => 3,
    };
    candidates
        .map(|candidate| {
            (
                strsim::osa_distance(&wanted, &normalize(candidate)),
                candidate,
            )
        })
        .filter(|(distance, candidate)| {
            *distance <= max_distance || is_prefix_or_suffix(&wanted, &normalize(candidate))
        })
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// Whether `wanted` is a prefix or suffix of `candidate`, such as `address` of `addresses` or
/// `labels` of `nodeLabels`. Words shorter than four bytes never match.
fn is_prefix_or_suffix(wanted: &str, candidate: &str) -> bool {
    wanted.len() >= 4 && (candidate.starts_with(wanted) || candidate.ends_with(wanted))
}

/// Returns the path of the config section that has a field named `field`, if exactly one section
/// has it.
pub(crate) fn unique_section_containing_field(kind: &str, field: &str) -> Option<String> {
    let mut sections = Vec::new();
    collect(&schema_definitions()[kind], field, "", 0, &mut sections);
    match sections.as_slice() {
        [place] if !place.is_empty() => Some(place.clone()),
        _ => None,
    }
}

fn collect(schema: &Value, field: &str, path: &str, depth: usize, sections: &mut Vec<String>) {
    // The document types are not recursive. The depth limit prevents a hang if that ever changes.
    let Some(fields) = resolve_ref(schema)
        .get("properties")
        .and_then(Value::as_object)
    else {
        return;
    };
    if depth > 8 {
        return;
    }
    if fields.contains_key(field) {
        sections.push(path.to_owned());
    }
    for (name, schema) in fields {
        let path = if path.is_empty() {
            name.clone()
        } else {
            format!("{path}.{name}")
        };
        collect(schema, field, &path, depth + 1, sections);
        if let Some(items) = schema.get("items") {
            collect(items, field, &format!("{path}[]"), depth + 1, sections);
        }
    }
}
