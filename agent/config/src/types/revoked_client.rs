//! The revocation of one user's client certificates for the machine API.

use machine_pki::leaf::CertificateLifetime;

/// An entry of `cluster.revokedClients`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RevokedClient {
    /// The common name in the certificates.
    pub user: String,
    /// If set, only certificates that were issued before this time are revoked.
    pub issued_before: Option<jiff::Timestamp>,
}

impl RevokedClient {
    /// Whether this entry revokes a certificate, given its common name and the start of its validity
    /// in Unix seconds.
    #[must_use]
    pub fn revokes(&self, user: &str, not_before: i64) -> bool {
        // A certificate is valid from a few minutes before it was issued.
        let issued =
            not_before.saturating_add_unsigned(CertificateLifetime::CLOCK_SKEW_BACKDATE.as_secs());
        self.user == user
            && self
                .issued_before
                .is_none_or(|time| issued < time.as_second())
    }

    /// Whether this entry revokes every certificate that `other` revokes.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        let is_as_late = |own| other.issued_before.is_some_and(|time| time <= own);
        self.user == other.user && self.issued_before.is_none_or(is_as_late)
    }
}

impl std::fmt::Display for RevokedClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.issued_before {
            Some(time) => write!(f, "{} (issued before {time})", self.user),
            None => f.write_str(&self.user),
        }
    }
}
