//! The result of a probe, which distinguishes an absent object from an unreadable object.

use serde::Serialize;

/// The result of one probe. An unreachable peer is a value, not an error.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(tag = "probe", content = "value", rename_all = "kebab-case")]
pub enum Probe<T> {
    /// The probe found this value.
    Seen(T),
    /// The probed object is known not to exist.
    #[default]
    Absent,
    /// The probe failed for this reason, so the state is unknown.
    Unreadable(String),
}

impl<T> Probe<T> {
    /// Returns the value if the probe found one.
    pub const fn seen(&self) -> Option<&T> {
        match self {
            Self::Seen(value) => Some(value),
            _ => None,
        }
    }
}
