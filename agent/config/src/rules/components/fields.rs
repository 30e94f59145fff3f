//! Type checks for the fields of a component's configuration. A wrong type makes the component
//! exit. Fields that are not in the table are not type-checked.

use serde_json::Value;

use crate::problem::ValueError;
use crate::rules::duration;
use crate::suggest;

/// A component's configuration fields, grouped by type.
pub(super) type FieldNamesByType = &'static [(FieldType, &'static [&'static str])];

/// The type of a field in a component's configuration.
#[derive(Clone, Copy)]
pub(super) enum FieldType {
    Bool,
    Int,
    Float,
    Text,
    /// A duration in Go's syntax, such as `1h30m`.
    Duration,
    List,
    Map,
    /// A map from names to booleans.
    BoolMap,
    /// A map from names to strings.
    StringMap,
}

use FieldType::{Bool, BoolMap, Duration, Float, Int, List, Map, StringMap, Text};

/// Checks a field's capitalization and the type of its value. An error in a map entry includes the
/// entry's key. `component` is the name to use in messages.
pub(super) fn check_field_case_and_type(
    known: FieldNamesByType,
    component: &str,
    field: &str,
    value: &Value,
) -> Result<(), (Option<String>, ValueError)> {
    let found = known.iter().find(|(_, fields)| fields.contains(&field));
    let Some((kind, _)) = found else {
        return check_capitalization(known, component, field).map_err(|error| (None, error));
    };
    let entries = |of: FieldType| {
        let entry_error = |(name, value): (&String, &Value)| {
            let error = check_type(of, value).err()?;
            Some((Some(name.clone()), error))
        };
        let entries = value.as_object().into_iter().flatten();
        entries
            .into_iter()
            .find_map(entry_error)
            .map_or(Ok(()), Err)
    };
    check_type(*kind, value).map_err(|error| (None, error))?;
    match kind {
        BoolMap => entries(Bool),
        StringMap => entries(Text),
        _ => Ok(()),
    }
}

/// Returns an error if no version of the component has this field. The component would silently
/// ignore it.
pub(super) fn unknown_field_error(
    known: FieldNamesByType,
    managed: &[(&[&str], &str)],
    component: &str,
    field: &str,
) -> Option<ValueError> {
    let managed = managed.iter().filter_map(|(path, _)| path.first());
    let all = known.iter().flat_map(|(_, fields)| *fields).chain(managed);
    let all: Vec<&str> = all.copied().collect();
    if all.contains(&field) {
        return None;
    }
    let error = ValueError::new(format!("is not a {component} setting and would be ignored"));
    Some(match suggest::closest_match(field, all.into_iter()) {
        Some(suggestion) => error.with_hint(format!("did you mean {suggestion}?")),
        None => error.with_hint("remove the field"),
    })
}

fn check_type(kind: FieldType, value: &Value) -> Result<(), ValueError> {
    let (is_valid, expected, hint) = match kind {
        Bool => (
            value.is_boolean(),
            "true or false",
            "write the boolean without quotes",
        ),
        Int => (
            value.is_i64() || value.is_u64(),
            "an integer",
            "write the integer without quotes",
        ),
        Float => (
            value.is_number(),
            "a number",
            "write the number without quotes",
        ),
        Text => (
            value.is_string(),
            "text",
            "put the value in quotes so that YAML reads it as a string",
        ),
        Duration => (
            value
                .as_str()
                .is_some_and(|text| duration::parse(text).is_some()),
            "a duration",
            "use a duration such as 10s, 5m or 1h30m",
        ),
        List => (
            value.is_array(),
            "a list",
            "write a YAML list: one value per line, each after \"- \"",
        ),
        Map | BoolMap | StringMap => (
            value.is_object(),
            "a map",
            "write a YAML map: indented name: value lines",
        ),
    };
    if is_valid || value.is_null() {
        Ok(())
    } else {
        Err(ValueError::new(format!("must be {expected}")).with_hint(hint))
    }
}

/// Rejects a field that differs from a known field only in case, because field names are
/// case-sensitive.
fn check_capitalization(
    known: FieldNamesByType,
    component: &str,
    field: &str,
) -> Result<(), ValueError> {
    let all = known.iter().flat_map(|(_, fields)| fields.iter());
    match all
        .into_iter()
        .find(|known| known.eq_ignore_ascii_case(field))
    {
        Some(known) => Err(ValueError::new(format!(
            "is not a {component} setting: field names are case-sensitive"
        ))
        .with_hint(format!("did you mean {known}?"))),
        None => Ok(()),
    }
}
