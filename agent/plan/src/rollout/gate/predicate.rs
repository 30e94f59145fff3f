//! The test that a gate applies to each object: a condition or a field, and the accepted values.

use serde_json::Value;

use super::error::GateSyntaxError;
use super::path::{FieldPath, scalar_text};

/// The maximum number of characters of a field's value that a gate's status shows.
const MAX_VALUE_CHARS: usize = 60;

/// The quotation marks that word processors and web pages put in place of straight quotes.
const TYPOGRAPHIC_QUOTES: [char; 10] = ['“', '”', '„', '‘', '’', '‚', '«', '»', '‹', '›'];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Predicate {
    subject: Subject,
    /// `true` if the field must have one of `values`; `false` if it must have none of them.
    equals: bool,
    /// The comma-separated values to compare with. `None` only requires the field to exist.
    values: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Subject {
    /// The status of the condition with this type.
    Condition(String),
    Field(FieldPath),
}

/// The result of testing one object against a gate's predicate.
pub(super) struct PredicateResult {
    pub(super) passes: bool,
    /// A description of the tested field and its value, for status messages.
    pub(super) text: String,
}

impl Predicate {
    pub(super) fn parse(text: &str) -> Result<Self, GateSyntaxError> {
        let (condition, jsonpath) = (
            text.strip_prefix("condition="),
            text.strip_prefix("jsonpath="),
        );
        let rest = condition.or(jsonpath).unwrap_or(text);
        let (left, values) = match split_at_equals_sign(rest) {
            Some((left, values)) => (left, Some(values.trim_start_matches('='))),
            None if condition.is_some() => (rest, Some("True")),
            None if jsonpath.is_some() => (rest, None),
            None => (rest, Some("")),
        };
        if values.is_some_and(|values| values.split(',').any(str::is_empty)) {
            return Err(GateSyntaxError::MissingValue {
                text: text.to_owned(),
            });
        }
        let (left, equals) = left
            .strip_suffix('!')
            .map_or((left, true), |left| (left, false));
        let path = FieldPath::parse(left)?;
        if (condition.is_some() && path.uses_extended_syntax()) || (values.is_none() && !equals) {
            return Err(GateSyntaxError::InvalidTest {
                text: text.to_owned(),
            });
        }
        Ok(Self {
            subject: condition.map_or(Subject::Field(path), |_| {
                Subject::Condition(left.to_owned())
            }),
            equals,
            values: values.map(str::to_owned),
        })
    }

    pub(super) fn uses_extended_syntax(&self) -> bool {
        self.values.is_none()
            || matches!(&self.subject, Subject::Field(path) if path.uses_extended_syntax())
    }

    /// Returns an error message if the value after `!=` looks like an expression or a pattern, or if
    /// any value is in typographic quotes. No object has such a value.
    pub(super) fn describe_always_open_mistake(&self) -> Option<String> {
        let mut listed = self.values.as_deref()?.split(',');
        if let Some(value) = listed.find(|value| value.trim_matches(TYPOGRAPHIC_QUOTES) != *value) {
            return Some(format!(
                "the gate's value {value} has typographic quotes, which would be compared as part \
                 of the value: remove them, or use straight quotes"
            ));
        }
        let values = self.values.as_deref().filter(|_| !self.equals)?;
        let hint = if ["||", "&&", "==", "!="]
            .iter()
            .any(|operator| values.contains(operator))
        {
            "logical expressions are not supported in a gate. Select the objects with --where, as \
             in 'volumes.longhorn.io --where .status.state=attached .status.robustness=healthy'"
                .to_owned()
        } else if values.contains(['|', ';']) {
            format!(
                "separate values with commas: !={}",
                values.replace(['|', ';'], ",")
            )
        } else if values.contains(['*', '(', '[', '{']) || values.starts_with(['~', '^']) {
            "wildcards and regular expressions are not supported in a rollout gate. List the values, separated by commas".to_owned()
        } else {
            return None;
        };
        Some(format!(
            "{values:?} would be compared as one literal value, so the rollout gate would always pass: {hint}"
        ))
    }

    /// Tests an object. The error text is meant to be appended to the object's name.
    pub(super) fn test_object(
        &self,
        object: &Value,
    ) -> Result<PredicateResult, PredicateEvalError> {
        let (subject, found) = match &self.subject {
            Subject::Field(path) => (path.to_string(), path.select_values(object)),
            Subject::Condition(kind) => (
                format!("condition {kind}"),
                Vec::from_iter(condition_status(object, kind)?),
            ),
        };
        let (value, accepted) = match (found.as_slice(), &self.values) {
            ([], _) => return Err(PredicateEvalError::Missing { subject }),
            (_, None) => {
                return Ok(PredicateResult {
                    passes: true,
                    text: format!("{subject} is set"),
                });
            }
            ([value], Some(accepted)) => (scalar_text(value), accepted),
            (_, Some(accepted)) => (None, accepted),
        };
        let value = value.ok_or_else(|| PredicateEvalError::NotScalar {
            subject: subject.clone(),
        })?;
        // Also compare with the unsplit text, in case the value itself contains a comma.
        let mut accepted = accepted.split(',').chain([accepted.as_str()]);
        let listed = accepted.any(|one| one.trim().eq_ignore_ascii_case(&value));
        let shown: String = value.chars().take(MAX_VALUE_CHARS).collect();
        Ok(PredicateResult {
            passes: listed == self.equals,
            text: format!("{subject} is {shown:?}"),
        })
    }
}

/// Splits at the first `=` that is not inside a JSONPath filter.
fn split_at_equals_sign(text: &str) -> Option<(&str, &str)> {
    let mut in_brackets = false;
    text.split_once(|c: char| {
        in_brackets = c == '[' || (in_brackets && c != ']');
        c == '=' && !in_brackets
    })
}

/// Returns the status of the object's condition of type `kind`. Like `kubectl wait`, rejects a
/// status that refers to an earlier generation of the object.
fn condition_status<'a>(
    object: &'a Value,
    kind: &str,
) -> Result<Option<&'a Value>, PredicateEvalError> {
    let status = &object["status"];
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let has_type = |one: &&Value| {
        one["type"]
            .as_str()
            .is_some_and(|is| is.eq_ignore_ascii_case(kind))
    };
    let Some(condition) = conditions.find(has_type) else {
        return Ok(None);
    };
    let observed = condition["observedGeneration"]
        .as_i64()
        .or(status["observedGeneration"].as_i64());
    match observed.zip(object["metadata"]["generation"].as_i64()) {
        Some((observed, current)) if observed < current => {
            Err(PredicateEvalError::StaleCondition {
                kind: kind.to_owned(),
                observed,
                current,
            })
        }
        _ => Ok(Some(&condition["status"]).filter(|status| !status.is_null())),
    }
}

/// The reason why a predicate cannot be evaluated on an object. The message is appended to the
/// object's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum PredicateEvalError {
    #[error(" has no {subject}")]
    Missing { subject: String },
    #[error(": {subject} is not a single string, number or boolean")]
    NotScalar { subject: String },
    #[error(
        ": condition {kind} is out of date: it refers to generation {observed}, but the object is at generation {current}"
    )]
    StaleCondition {
        kind: String,
        observed: i64,
        current: i64,
    },
}
