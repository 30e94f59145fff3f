//! Validates the additional public keys with which API servers verify service account tokens.

use machine_pki::{Secret, extract_public_key};

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;

/// Returns each `PUBLIC KEY` block of `text`. Rejects any other content, because the field is not
/// redacted.
pub(super) fn validate_additional_public_keys(
    text: &str,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<String> {
    let keys: Vec<_> = text
        .split_inclusive("-----END PUBLIC KEY-----")
        .filter_map(|block| extract_public_key(&Secret::new(block.to_owned())))
        .collect();
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    if without_spaces(text) != without_spaces(&keys.concat()) {
        let error = ValueError::new("must contain only public keys in PEM").with_hint(
            "write the keys as one YAML block after \"|\", each with its BEGIN and END PUBLIC KEY \
             lines",
        );
        report.reject_subtree(at, error);
    }
    keys
}
