//! Validates `cluster.revokedClients`.

use crate::document::RevokedClientSection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::RevokedClient;

/// Returns the entries sorted, so that their order does not make two configs differ.
pub(super) fn validate(
    sections: Vec<RevokedClientSection>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<RevokedClient> {
    let mut revoked = Vec::new();
    for (
        index,
        RevokedClientSection {
            user,
            issued_before,
        },
    ) in sections.into_iter().enumerate()
    {
        let at = at.index(index);
        // Such a name would match no certificate, and leave the user's access as it is.
        if user.is_empty()
            || user.trim() != user
            || user.contains(|c: char| c == '*' || c.is_control())
        {
            let error = ValueError::new(
                "must be exactly one user name, without wildcards or surrounding spaces",
            );
            let hint = "copy the name from the audit log: machinectl events --kind audit";
            report.reject_value(&at.key("user"), error.with_hint(hint));
        }
        let issued_before = issued_before.and_then(|text| {
            let time = text.parse().ok();
            if time.is_none() {
                let error = ValueError::new("is not a date and time with a time zone");
                let hint = "write a time such as 2026-03-01T12:00:00Z; date -u +%FT%TZ prints the \
                            current time";
                report.reject_value(&at.key("issuedBefore"), error.with_hint(hint));
            }
            time
        });
        revoked.push(RevokedClient {
            user,
            issued_before,
        });
    }
    revoked.sort();
    revoked
}
