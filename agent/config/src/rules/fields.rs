//! What the fields of a component's configuration hold. The component ends on a wrong type; a field that is in no
//! table is left to it.

use serde_json::Value;

use super::duration;
use crate::problem::Fault;
use crate::suggest;

/// Fields by kind.
pub(super) type Fields = &'static [(Kind, &'static [&'static str])];

/// A field's kind.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Bool,
    Int,
    Float,
    Text,
    /// As Go writes them.
    Duration,
    List,
    Map,
    /// Names and `true` or `false`.
    Switches,
    /// Names and texts.
    Texts,
}

use Kind::{Bool, Duration, Float, Int, List, Map, Switches, Text, Texts};

/// What is wrong with a field's name or value; for a map, of one of its entries.
///
/// `program`: whose field it is, for a person.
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

/// What is wrong with a field that no release of a component knows: it is read over.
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
    let fault = Fault::new(format!("is no field of {program}'s, which reads over it"));
    Some(match suggest::nearest(field, all.into_iter()) {
        Some(near) => fault.hint(format!("did you mean {near}?")),
        None => fault.hint("remove it"),
    })
}

fn one(kind: Kind, value: &Value) -> Result<(), Fault> {
    let (right, what, hint) = match kind {
        Bool => (value.is_boolean(), "true or false", "without quotes"),
        Int => (
            value.is_i64() || value.is_u64(),
            "a whole number",
            "without quotes",
        ),
        Float => (value.is_number(), "a number", "without quotes"),
        Text => (value.is_string(), "text", "in quotes"),
        Duration => (
            value
                .as_str()
                .is_some_and(|text| duration::parse(text).is_some()),
            "a duration",
            "for example 10s, 5m or 1h30m",
        ),
        List => (value.is_array(), "a list", "one value a line, after \"- \""),
        Map | Switches | Texts => (value.is_object(), "a map", "names and values, indented"),
    };
    if right || value.is_null() {
        Ok(())
    } else {
        Err(Fault::new(format!("must be {what}")).hint(hint))
    }
}

/// Fields are told apart by their capitals.
fn spelled(known: Fields, program: &str, field: &str) -> Result<(), Fault> {
    let all = known.iter().flat_map(|(_, fields)| fields.iter());
    match all
        .into_iter()
        .find(|known| known.eq_ignore_ascii_case(field))
    {
        Some(known) => {
            Err(Fault::new(format!("is not a field of {program}'s")).hint(format!("write {known}")))
        }
        None => Ok(()),
    }
}
