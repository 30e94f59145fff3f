//! Validation errors, with their position in the document and a hint for fixing them.

use std::fmt;

/// One validation error in a document.
///
/// Neither `message` nor `hint` ever contains the value of a secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigValidationError {
    /// The line number, starting at 1, or 0 if the position is unknown.
    pub line: usize,
    /// The column in characters, starting at 1, or 0 if the position is unknown.
    pub column: usize,
    /// The field's path, such as `machine.network.interfaces[0].mtu`. Empty if the problem concerns
    /// the whole input.
    pub path: String,
    /// The error message, which is printed after the path.
    pub message: String,
    /// A suggestion for fixing the problem.
    pub hint: Option<String>,
    /// Whether the value conflicts with the pod subnet, so that another pod subnet may solve the problem.
    pub conflicts_with_pod_subnet: bool,
}

impl fmt::Display for ConfigValidationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line > 0 {
            write!(f, "{}:{} ", self.line, self.column)?;
        }
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        f.write_str(&self.message)?;
        match &self.hint {
            Some(hint) => write!(f, " ({hint})"),
            None => Ok(()),
        }
    }
}

/// All validation errors of one input, sorted by line. Never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigValidationErrors(Vec<ConfigValidationError>);

impl ConfigValidationErrors {
    /// The maximum number of problems that are listed. A megabyte of garbage can have tens of
    /// thousands, so a final entry reports how many were omitted.
    pub const MAX_LISTED_PROBLEMS: usize = 200;

    /// Sorts, deduplicates and truncates the problems. `unrecorded` is the number of further
    /// problems that were only counted.
    pub(crate) fn new(mut problems: Vec<ConfigValidationError>, unrecorded: usize) -> Self {
        debug_assert!(
            !problems.is_empty(),
            "a validation failure must have at least one problem"
        );
        problems.sort();
        problems.dedup();
        let omitted = problems.len().saturating_sub(Self::MAX_LISTED_PROBLEMS) + unrecorded;
        if omitted > 0 {
            problems.truncate(Self::MAX_LISTED_PROBLEMS);
            problems.push(ConfigValidationError {
                line: 0,
                column: 0,
                path: String::new(),
                message: format!("{omitted} more config problems are not listed"),
                hint: None,
                conflicts_with_pod_subnet: false,
            });
        }
        Self(problems)
    }

    pub fn for_whole_input(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self(vec![ConfigValidationError {
            line: 0,
            column: 0,
            path: String::new(),
            message: message.into(),
            hint: Some(hint.into()),
            conflicts_with_pod_subnet: false,
        }])
    }

    /// Clears the line and column numbers. Use this for generated text that the user has never
    /// seen.
    #[must_use]
    pub fn without_positions(mut self) -> Self {
        for problem in &mut self.0 {
            (problem.line, problem.column) = (0, 0);
        }
        self
    }

    /// Applies `edit` to each problem.
    pub(crate) fn edit_each_error(mut self, edit: impl Fn(&mut ConfigValidationError)) -> Self {
        self.0.iter_mut().for_each(edit);
        self
    }

    pub fn iter(&self) -> std::slice::Iter<'_, ConfigValidationError> {
        self.0.iter()
    }

    /// Returns the number of listed problems.
    #[must_use]
    #[allow(
        clippy::len_without_is_empty,
        reason = "the list of config problems is never empty"
    )]
    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Display for ConfigValidationErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            problem.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigValidationErrors {}

impl IntoIterator for ConfigValidationErrors {
    type Item = ConfigValidationError;
    type IntoIter = std::vec::IntoIter<ConfigValidationError>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a> IntoIterator for &'a ConfigValidationErrors {
    type Item = &'a ConfigValidationError;
    type IntoIter = std::slice::Iter<'a, ConfigValidationError>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

/// A validation error for one value, without the value's path or position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}{}", hint.as_ref().map(|hint| format!(" ({hint})")).unwrap_or_default())]
pub struct ValueError {
    /// The error message, which is printed after the value's path.
    pub message: String,
    /// A suggestion for fixing the value.
    pub hint: Option<String>,
    /// Whether the value conflicts with the pod subnet, so that another pod subnet may solve the problem.
    pub conflicts_with_pod_subnet: bool,
}

impl ValueError {
    /// Creates an error without a hint.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            hint: None,
            conflicts_with_pod_subnet: false,
        }
    }

    /// Marks the error as a conflict with the pod subnet.
    pub(crate) fn with_pod_subnet_conflict(mut self) -> Self {
        self.conflicts_with_pod_subnet = true;
        self
    }

    /// Adds a suggestion for fixing the value.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}
