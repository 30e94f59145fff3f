//! A message about a position in an imported file.

use std::fmt;

use machine_config::ConfigValidationError;

/// An error, skipped value or note from an import, with the file that it refers to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImportFinding {
    /// The input file's name. Empty if the finding does not refer to a file.
    pub file: String,
    /// The message, hint and position in the file. Never contains the value of a secret.
    pub problem: ConfigValidationError,
}

impl fmt::Display for ImportFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.file.is_empty() {
            let space = if self.problem.line == 0 { " " } else { "" };
            write!(f, "{}:{space}", self.file)?;
        }
        self.problem.fmt(f)
    }
}
