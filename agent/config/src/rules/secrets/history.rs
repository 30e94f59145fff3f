//! Validates the fields that a rotation adds to a CA or to the service account key.

use machine_pki::{certificate_fingerprint, join_pem, split_certificates};

use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::signing_keys::KeyHistory;

const HINT: &str = "machinectl rotate start writes this field; restore the value that it wrote";

/// Validates `crossCertificates` and `retired` of the key at `at`, whose own fingerprint is `own`.
pub(super) fn validate(
    cross_certificates: Option<&str>,
    retired: &[String],
    own: Option<&str>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> KeyHistory {
    let is_digest = |text: &String| {
        text.len() == 64 && text.bytes().all(|byte| b"0123456789abcdef".contains(&byte))
    };
    let problem = if !retired.iter().all(is_digest) {
        Some("each entry must be a SHA-256 digest: 64 lowercase hexadecimal digits")
    } else if retired.iter().any(|old| Some(old.as_str()) == own) {
        Some("lists the key that is in use as retired")
    } else {
        None
    };
    if let Some(problem) = problem {
        report.reject_subtree(&at.key("retired"), ValueError::new(problem).with_hint(HINT));
    }
    let text = cross_certificates.unwrap_or_default();
    let chain: Vec<_> = split_certificates(text).collect();
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    let first = chain.first().map(|pem| certificate_fingerprint(pem));
    let problem = if without_spaces(text) != without_spaces(&chain.concat())
        || chain
            .iter()
            .any(|pem| certificate_fingerprint(pem).is_none())
    {
        Some("must contain only PEM certificates")
    } else if own.is_some() && first.is_some_and(|first| first.as_deref() != own) {
        Some("the first cross certificate is not for this CA's key")
    } else {
        None
    };
    if let Some(problem) = problem {
        let error = ValueError::new(problem).with_hint(HINT);
        report.reject_subtree(&at.key("crossCertificates"), error);
    }
    let mut cross_certificates = join_pem(chain);
    if !cross_certificates.is_empty() {
        cross_certificates.push('\n');
    }
    KeyHistory {
        cross_certificates,
        retired: retired.to_vec(),
    }
}
