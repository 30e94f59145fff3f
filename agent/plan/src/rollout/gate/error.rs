//! The errors of parsing a rollout gate.

use super::parse::MAX_GATE_EXPRESSION_BYTES;

/// The mistake in a rollout gate expression.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum GateSyntaxError {
    #[error("the rollout gate expression is longer than {MAX_GATE_EXPRESSION_BYTES} bytes")]
    TooLong,
    #[error("the option {flag} in the rollout gate requires a value")]
    MissingOptionValue { flag: String },
    #[error(
        "unknown gate option {word:?}; expected -n, -l, --field-selector, --for, --where or --none"
    )]
    UnknownOption { word: String },
    #[error("{word:?} repeats a part of the gate that may be given only once")]
    Repeated { word: String },
    #[error(
        "a rollout gate needs exactly one Kubernetes resource type, optionally followed by an object name"
    )]
    ExpectedOneResource,
    #[error("{word:?} is not a valid Kubernetes name")]
    InvalidName { word: String },
    #[error("a gate cannot read Secrets")]
    ReadsSecrets,
    #[error("the gate has no condition or field test to wait for")]
    MissingTest,
    #[error(
        "{text:?} is not a valid field path: a path consists of keys, indexes such as [0], and filters such as [?(@.type==\"Ready\")]"
    )]
    InvalidFieldPath { text: String },
    #[error("the rollout gate expression {text:?} has no value to compare with")]
    MissingValue { text: String },
    #[error("the rollout gate expression {text:?} is neither a condition test nor a field test")]
    InvalidTest { text: String },
}
