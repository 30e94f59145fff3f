//! Type checks for the fields of a component's configuration. A wrong type makes the component
//! exit. Fields that are not in the table are not type-checked.

use serde_json::Value;

use super::duration;
use crate::problem::Fault;
use crate::suggest;

/// A component's configuration fields, grouped by type.
pub(super) type Fields = &'static [(Kind, &'static [&'static str])];

/// The type of a field in a component's configuration.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Bool,
    Int,
    Float,
    Text,
    /// A duration in Go's syntax, such as `1h30m`.
    Duration,
    List,
    Map,
    /// A map from names to booleans.
    Switches,
    /// A map from names to strings.
    Texts,
}

use Kind::{Bool, Duration, Float, Int, List, Map, Switches, Text, Texts};

/// Checks a field's capitalization and the type of its value. An error in a map entry includes the
/// entry's key. `program` is the component's name for messages.
pub(super) fn judge(
    known: Fields,
    program: &str,
    field: &str,
    value: &Value,
) -> Result<(), (Option<String>, Fault)> {
    let found = known.iter().find(|(_, fields)| fields.contains(&field));
    let Some((kind, _)) = found else {
        return spelled(known, program, field).map_err(|fault| (None, fault));
    };
    let entries = |of: Kind| {
        let wrong = |(name, value): (&String, &Value)| {
            let fault = one(of, value).err()?;
            Some((Some(name.clone()), fault))
        };
        let entries = value.as_object().into_iter().flatten();
        entries.into_iter().find_map(wrong).map_or(Ok(()), Err)
    };
    one(*kind, value).map_err(|fault| (None, fault))?;
    match kind {
        Switches => entries(Bool),
        Texts => entries(Text),
        _ => Ok(()),
    }
}

/// Returns an error if no version of the component has this field. The component would silently
/// ignore it.
pub(super) fn unknown(
    known: Fields,
    owned: &[(&[&str], &str)],
    program: &str,
    field: &str,
) -> Option<Fault> {
    let owned = owned.iter().filter_map(|(path, _)| path.first());
    let all = known.iter().flat_map(|(_, fields)| *fields).chain(owned);
    let all: Vec<&str> = all.copied().collect();
    if all.contains(&field) {
        return None;
    }
    let fault = Fault::new(format!("is not a {program} setting and would be ignored"));
    Some(match suggest::nearest(field, all.into_iter()) {
        Some(near) => fault.hint(format!("did you mean {near}?")),
        None => fault.hint("remove the field"),
    })
}

fn one(kind: Kind, value: &Value) -> Result<(), Fault> {
    let (right, what, hint) = match kind {
        Bool => (value.is_boolean(), "true or false", "write the value without quotes"),
        Int => (
            value.is_i64() || value.is_u64(),
            "an integer",
            "write the value without quotes",
        ),
        Float => (value.is_number(), "a number", "write the value without quotes"),
        Text => (value.is_string(), "text", "put the value in quotes"),
        Duration => (
            value
                .as_str()
                .is_some_and(|text| duration::parse(text).is_some()),
            "a duration",
            "use a duration such as 10s, 5m or 1h30m",
        ),
        List => (value.is_array(), "a list", "write one value per line, each after \"- \""),
        Map | Switches | Texts => (value.is_object(), "a map", "write indented name: value lines"),
    };
    if right || value.is_null() {
        Ok(())
    } else {
        Err(Fault::new(format!("must be {what}")).hint(hint))
    }
}

/// Rejects a field that differs from a known field only in case, because field names are
/// case-sensitive.
fn spelled(known: Fields, program: &str, field: &str) -> Result<(), Fault> {
    let all = known.iter().flat_map(|(_, fields)| fields.iter());
    match all
        .into_iter()
        .find(|known| known.eq_ignore_ascii_case(field))
    {
        Some(known) => {
            Err(Fault::new(format!("is not a {program} setting: field names are case-sensitive")).hint(format!("did you mean {known}?")))
        }
        None => Ok(()),
    }
}
