//! The CLI's error type, which has a message and a suggested next step for the user, and an exit
//! code for scripts.

use std::fmt;
use std::process::ExitCode;

/// The category of a failure, whose value is the stable exit code. Code 0 is success, and the
/// argument parser also uses code 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The operation was attempted and failed.
    Failed = 1,
    /// The command line or the contexts file is invalid.
    Usage = 2,
    /// A config or request was rejected as invalid.
    Refused = 3,
    /// A machine was unreachable or timed out.
    Unreachable = 4,
    /// The machine denied the request, or one side could not authenticate the other.
    NotPermitted = 5,
}

/// A command's error, with a suggested next step if one is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The failure's category, which determines the exit code.
    pub kind: Kind,
    /// The error message, which names the operation and the object.
    pub message: String,
    /// A suggested next step for the user.
    pub next: Option<String>,
    /// Whether the machine responded but does not implement the call, because it has no config yet
    /// or runs an older agent.
    pub unimplemented: bool,
}

impl Failure {
    /// Creates a failure without a suggested next step.
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            next: None,
            unimplemented: false,
        }
    }

    /// Creates a failure for an operation that was attempted and failed (exit code 1).
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Kind::Failed, message)
    }

    /// Creates a failure for an invalid command line or contexts file (exit code 2).
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Kind::Usage, message)
    }

    /// Creates a failure for a config or request that was rejected as invalid (exit code 3).
    pub fn refused(message: impl Into<String>) -> Self {
        Self::new(Kind::Refused, message)
    }

    /// Creates a failure for a machine that was unreachable or timed out (exit code 4).
    pub fn unreachable(message: impl Into<String>) -> Self {
        Self::new(Kind::Unreachable, message)
    }

    /// Creates a failure for an authentication or authorization error (exit code 5).
    pub fn not_permitted(message: impl Into<String>) -> Self {
        Self::new(Kind::NotPermitted, message)
    }

    /// Adds a suggested next step, which is printed below the message.
    #[must_use]
    pub fn next(mut self, step: impl Into<String>) -> Self {
        self.next = Some(step.into());
        self
    }

    /// Returns the process exit code for this failure.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.kind as u8)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if let Some(next) = &self.next {
            write!(f, "\n  next: {next}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Failure {}

/// Summarizes the failures of several machines as one failure, with their common kind or `Failed`
/// if the kinds differ. Returns `None` if there are no failures.
pub fn of_many(failures: &[Kind], asked: usize) -> Option<Failure> {
    let first = *failures.first()?;
    let kind = if failures.iter().all(|kind| *kind == first) {
        first
    } else {
        Kind::Failed
    };
    Some(Failure::new(
        kind,
        format!("{} of {asked} nodes failed", failures.len()),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mixture_of_kinds_is_a_plain_failure() {
        let kind = |kinds: &[Kind]| of_many(kinds, 3).map(|failure| failure.kind);
        assert_eq!(kind(&[]), None);
        assert_eq!(
            kind(&[Kind::Unreachable, Kind::Unreachable]),
            Some(Kind::Unreachable)
        );
        assert_eq!(
            kind(&[Kind::Unreachable, Kind::Refused]),
            Some(Kind::Failed)
        );
    }

    #[test]
    fn the_next_step_has_its_own_line() {
        let failure = Failure::usage("no context").next("machinectl context add");
        assert_eq!(
            failure.to_string(),
            "no context\n  next: machinectl context add"
        );
    }
}
