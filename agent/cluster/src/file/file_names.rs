//! Explains the ways to name a file that other tools accept and a cluster file does not.

use machine_config::ValueError;
use machine_config::variables::{VARIABLE_HINT, has_variable};

pub(super) fn is_yaml_text(name: &str) -> bool {
    name.contains('\n') || name.contains(": ") || name.starts_with("{\"")
}

/// Improves the error for a file that does not exist, if the name shows the cause.
pub(super) fn explain_missing_file(name: &str, error: ValueError) -> ValueError {
    if is_yaml_text(name) {
        return ValueError::new("is YAML text, not a file name").with_hint(
            "write a patch as a mapping, without |- or quotes; put other content in a file",
        );
    }
    let hint = if name.starts_with('@') {
        "write the file name without @"
    } else if name.contains("://") {
        "URLs are not supported; download the file, and write its path"
    } else if has_variable(name) {
        VARIABLE_HINT
    } else if name.contains(['*', '?', '[', '{']) {
        "globs are not supported; list each file"
    } else if name.starts_with('~') {
        "~ is not expanded; write a relative or absolute path"
    } else {
        return error;
    };
    error.with_hint(hint)
}
