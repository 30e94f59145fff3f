//! Turns the verdicts of settings checks into refusals and warnings that name a config field.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::SettingsCheck;
use crate::render::TRUSTED_CAS_FILE;

/// The number of characters of a component's message that are kept. gRPC limits the size of errors.
const MAX_MESSAGE_CHARS: usize = 1200;

/// Errors that come from the check's sandbox or from the machine's load, and not from the settings.
const ENVIRONMENT_ERRORS: [&str; 4] = [
    "read-only file system",
    "socket: operation not permitted",
    "too many open files",
    "cannot allocate memory",
];

const MISSING_FILE_ERRORS: [&str; 2] = ["no such file or directory", "does not exist"];

/// The last line that a binary prints in check mode. Both fields are empty if the component accepts
/// its settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CheckVerdict {
    /// The error with which the component would exit.
    pub refused: String,
    /// The reason why the check has no result.
    pub not_checked: String,
}

impl CheckVerdict {
    pub fn not_checked(reason: impl Into<String>) -> Self {
        Self {
            refused: String::new(),
            not_checked: reason.into(),
        }
    }
}

/// A refusal or a warning about a config field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckFinding {
    /// The field's path, or the path of the component's section if the message names no field.
    pub field: String,
    pub message: String,
}

impl fmt::Display for CheckFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.message)
    }
}

/// The results of several settings checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckFindings {
    /// The settings with which a component would exit.
    pub refused: Vec<CheckFinding>,
    /// The settings that could not be checked.
    pub not_checked: Vec<CheckFinding>,
}

impl CheckFindings {
    /// Evaluates the verdict of each check, in the same order.
    pub fn new(checks: &[SettingsCheck], verdicts: &[CheckVerdict]) -> Self {
        let mut findings = Self::default();
        for (check, verdict) in checks.iter().zip(verdicts) {
            let component = &check.component;
            let error = &check.without_quoted_files(&verdict.refused);
            if !error.is_empty() && !check.may_pass_on_machine(error) {
                findings.refused.push(CheckFinding {
                    field: check.field_named_in(error).to_owned(),
                    message: format!("{component} would not start: {}", one_line(error)),
                });
            } else if *verdict != CheckVerdict::default() {
                let reason = one_line(&format!("{error}{}", verdict.not_checked));
                findings.not_checked.push(CheckFinding {
                    field: check.section.clone(),
                    message: format!("{component} could not check its settings: {reason}"),
                });
            }
        }
        findings
    }
}

impl SettingsCheck {
    /// Whether the component may start in spite of this error. A missing file may be on a volume or
    /// in an extension that the same config adds, or a DaemonSet may write the file later.
    fn may_pass_on_machine(&self, error: &str) -> bool {
        let volumes = || {
            self.host_paths
                .keys()
                .map(|path| path.trim_end_matches('/'))
        };
        let is_on_machine = [" /usr/", "\"/usr/", TRUSTED_CAS_FILE]
            .into_iter()
            .chain(volumes())
            .any(|path| error.contains(path));
        // A pod mounts the config's files and keys on top of such a volume, but the check does not.
        let mut own_files = self.files.keys().chain(self.placeholders.keys());
        let hides_own_file =
            own_files.any(|file| volumes().any(|volume| Path::new(file).starts_with(volume)));
        let reports = |texts: &[&str]| texts.iter().any(|text| error.contains(text));
        reports(&ENVIRONMENT_ERRORS)
            || reports(&MISSING_FILE_ERRORS) && (is_on_machine || hides_own_file)
    }

    /// Kubernetes quotes a whole file that has no `kind`, and such a file may contain a token.
    fn without_quoted_files(&self, error: &str) -> String {
        let quoted = self.files.values().map(|text| format!("'{text}'"));
        quoted.fold(error.to_owned(), |error, text| {
            error.replace(&text, "the file")
        })
    }
}

/// Makes a component's message safe to print. The message may quote the config.
fn one_line(message: &str) -> String {
    let words = message.split(|c: char| c.is_whitespace() || c.is_control());
    let line = words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ");
    match line.char_indices().nth(MAX_MESSAGE_CHARS) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}
