//! Rejects unknown fields inside the sections of a component's configuration. The component would
//! silently ignore them.

use serde_json::{Map, Value};

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::suggest;

/// Each section's path from the top level, with the fields that it has in any version. For a list,
/// these are the fields of its entries.
pub(super) type FieldNamesBySectionPath =
    &'static [(&'static [&'static str], &'static [&'static str])];

/// Reports each field that its section does not have, unless `already_reported` returns true for
/// it.
pub(super) fn reject_unknown_fields(
    sections: FieldNamesBySectionPath,
    component: &str,
    config: &Map<String, Value>,
    at: &DocumentPath,
    already_reported: impl Fn(&str) -> bool,
    report: &mut ProblemReport<'_>,
) {
    for (path, fields) in sections {
        for (at, section) in find_sections(path, config, at) {
            let is_unknown =
                |name: &&String| !fields.contains(&name.as_str()) && !already_reported(name);
            for name in section.keys().filter(is_unknown) {
                let error =
                    ValueError::new(format!("is not a {component} setting and would be ignored"));
                let hint = match suggest::closest_match(name, fields.iter().copied()) {
                    Some(suggestion) => format!("did you mean {suggestion}?"),
                    None => move_field_hint(sections, name)
                        .unwrap_or_else(|| "remove the field".to_owned()),
                };
                report.reject_unless_stored_config(&at.key(name), error.with_hint(hint));
            }
        }
    }
}

/// Returns a hint to move the field, if exactly one section has a field of this name.
fn move_field_hint(sections: FieldNamesBySectionPath, name: &str) -> Option<String> {
    let mut matching = sections.iter().filter(|(_, fields)| fields.contains(&name));
    match (matching.next(), matching.next()) {
        (Some(([], _)), None) => Some("move the field to the top level of extraConfig".to_owned()),
        (Some((path, _)), None) => Some(format!(
            "move the field under {} in extraConfig",
            path.join(".")
        )),
        _ => None,
    }
}

fn find_sections<'c>(
    path: &[&str],
    config: &'c Map<String, Value>,
    at: &DocumentPath,
) -> Vec<(DocumentPath, &'c Map<String, Value>)> {
    let Some((first, rest)) = path.split_first() else {
        return vec![(at.clone(), config)];
    };
    let at = at.key(first);
    match config.get(*first) {
        Some(Value::Object(section)) => find_sections(rest, section, &at),
        Some(Value::Array(items)) => {
            let items = items.iter().enumerate();
            let items = items.filter_map(|(index, item)| Some((index, item.as_object()?)));
            items
                .flat_map(|(index, item)| find_sections(rest, item, &at.index(index)))
                .collect()
        }
        _ => Vec::new(),
    }
}
