//! Validates `machine.extensions`.

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;

/// The most extensions that a machine can have. Each is a layer in the options of one mount.
pub const MAX_EXTENSIONS: usize = 32;

const MAX_NAME_LENGTH: usize = 40;

/// Whether the text can name an extension. The name becomes part of paths and of a node label.
#[must_use]
pub fn is_extension_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=MAX_NAME_LENGTH).contains(&text.len())
        && text.bytes().all(is_allowed)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// Returns the names, sorted, because their order has no meaning.
pub(super) fn validate(
    mut names: Vec<String>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<String> {
    if names.len() > MAX_EXTENSIONS {
        let message = format!(
            "there are {} extensions, but the limit is {MAX_EXTENSIONS}",
            names.len()
        );
        let error = ValueError::new(message)
            .with_hint("build one extension from several recipes' packages");
        report.reject_value(at, error);
        return Vec::new();
    }
    for (index, name) in names.iter().enumerate() {
        let error = if name.contains(['/', ':', '@', '.']) {
            ValueError::new("an extension is named without a path, a registry or a version")
                .with_hint("write only the name, for example intel-gpu; machinectl sends the files")
        } else if !is_extension_name(name) {
            ValueError::new("is not a valid extension name").with_hint(format!(
                "use up to {MAX_NAME_LENGTH} lower-case letters, digits and hyphens, for example \
                 intel-gpu"
            ))
        } else if names[..index].contains(name) {
            ValueError::new("the extension is listed twice").with_hint("remove one entry")
        } else {
            continue;
        };
        report.reject_value(&at.index(index), error);
    }
    names.sort();
    names
}
