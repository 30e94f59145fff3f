//! Rejects unknown fields inside the sections of a component's configuration. The component would
//! silently ignore them.

use serde_json::{Map, Value};

use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::suggest;

/// Each section's path from the top level, with the fields that it has in any version. For a list,
/// these are the fields of its entries.
pub(super) type Sections = &'static [(&'static [&'static str], &'static [&'static str])];

/// Reports each field that its section does not have, unless `already_reported` returns true for
/// it.
pub(super) fn judge(
    sections: Sections,
    program: &str,
    config: &Map<String, Value>,
    at: &Path,
    told: impl Fn(&str) -> bool,
    report: &mut Report<'_>,
) {
    for (path, fields) in sections {
        for (at, section) in found(path, config, at) {
            let strange = |name: &&String| !fields.contains(&name.as_str()) && !told(name);
            for name in section.keys().filter(strange) {
                let fault = Fault::new(format!("is not a {program} setting and would be ignored"));
                let hint = match suggest::nearest(name, fields.iter().copied()) {
                    Some(near) => format!("did you mean {near}?"),
                    None => elsewhere(sections, name).unwrap_or_else(|| "remove the field".to_owned()),
                };
                report.later(&at.key(name), fault.hint(hint));
            }
        }
    }
}

/// Returns a hint to move the field, if exactly one section has a field of this name.
fn elsewhere(sections: Sections, name: &str) -> Option<String> {
    let mut has = sections.iter().filter(|(_, fields)| fields.contains(&name));
    match (has.next(), has.next()) {
        (Some(([], _)), None) => Some("move the field to the top level of extraConfig".to_owned()),
        (Some((path, _)), None) => Some(format!("move the field under {}", path.join("."))),
        _ => None,
    }
}

fn found<'c>(
    path: &[&str],
    config: &'c Map<String, Value>,
    at: &Path,
) -> Vec<(Path, &'c Map<String, Value>)> {
    let Some((first, rest)) = path.split_first() else {
        return vec![(at.clone(), config)];
    };
    let at = at.key(first);
    match config.get(*first) {
        Some(Value::Object(section)) => found(rest, section, &at),
        Some(Value::Array(items)) => {
            let items = items.iter().enumerate();
            let items = items.filter_map(|(index, item)| Some((index, item.as_object()?)));
            items
                .flat_map(|(index, item)| found(rest, item, &at.index(index)))
                .collect()
        }
        _ => Vec::new(),
    }
}
