//! Checks whether an existing leaf certificate still matches its specification, or must be
//! reissued.

use std::fmt::Display;

use machine_pki::leaf::CertificateLifetime;
use machine_pki::{CertificateFacts, LeafCertificateSpec};

use super::leaves::LeafSpec;

const HOUR: i64 = 60 * 60;

/// The reason why a leaf certificate must be reissued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReissueReason {
    /// The certificate is a CA certificate.
    IsCa,
    /// The certificate has the wrong common name (CN).
    WrongCommonName {
        /// The certificate's actual common name.
        found: String,
    },
    /// The certificate has the wrong organizations (O), which are the groups that determine its
    /// permissions.
    WrongOrganizations {
        /// The certificate's actual organizations.
        found: Vec<String>,
    },
    /// The certificate has the wrong key usage (server, client or both).
    WrongUsage,
    /// The certificate lacks required DNS names or IP addresses.
    MissingSans {
        /// The missing DNS names and IP addresses.
        missing: Vec<String>,
    },
    /// The certificate has expired.
    Expired,
    /// The certificate is due for renewal.
    RenewalDue,
    /// The certificate is not valid yet, because the clock was or is wrong.
    NotYetValid,
}

impl LeafSpec {
    /// Checks whether the existing certificate `found` can stay in use. `now` and the CA's expiry
    /// time `ca_not_after` are in Unix seconds.
    ///
    /// Extra names and addresses are harmless, so an address that comes and goes does not cause a
    /// reissue each time. The key and the CA signature are not checked here: that needs the files,
    /// so the observed state reports it.
    ///
    /// # Errors
    ///
    /// Returns the first reason to reissue the certificate.
    pub fn check_identity_and_validity(
        &self,
        found: &CertificateFacts,
        ca_not_after: i64,
        now: i64,
    ) -> Result<(), ReissueReason> {
        check_identity(&self.request, found)?;
        check_validity(&self.request, found, ca_not_after, now)
    }
}

fn check_identity(
    wanted: &LeafCertificateSpec,
    found: &CertificateFacts,
) -> Result<(), ReissueReason> {
    if found.is_ca {
        return Err(ReissueReason::IsCa);
    }
    if found.common_name != wanted.common_name {
        return Err(ReissueReason::WrongCommonName {
            found: found.common_name.clone(),
        });
    }
    if found.organizations != wanted.organizations {
        return Err(ReissueReason::WrongOrganizations {
            found: found.organizations.clone(),
        });
    }
    if found.usage != Some(wanted.usage) {
        return Err(ReissueReason::WrongUsage);
    }
    let names = wanted.dns.difference(&found.dns).cloned();
    let addresses = wanted.ips.difference(&found.ips).map(ToString::to_string);
    let missing: Vec<String> = names.chain(addresses).collect();
    if missing.is_empty() {
        Ok(())
    } else {
        Err(ReissueReason::MissingSans { missing })
    }
}

fn check_validity(
    wanted: &LeafCertificateSpec,
    found: &CertificateFacts,
    ca_not_after: i64,
    now: i64,
) -> Result<(), ReissueReason> {
    let CertificateFacts {
        not_before,
        not_after,
        ..
    } = *found;
    if now >= not_after {
        return Err(ReissueReason::Expired);
    }
    // Certificates are backdated by a few minutes, so the clock must have been set back. Peers
    // reject the certificate until it becomes valid.
    if not_before > now {
        return Err(ReissueReason::NotYetValid);
    }
    let lifetime = not_after.saturating_sub(not_before);
    let requested_lifetime = i64::try_from(wanted.lifetime.as_secs()).unwrap_or(i64::MAX);
    // A leaf certificate cannot outlive its CA. Skip a renewal that would hardly extend the
    // lifetime, or renewals would repeat at ever shorter intervals.
    let renewed_not_after = now.saturating_add(requested_lifetime).min(ca_not_after);
    if renewed_not_after <= not_after.saturating_add(HOUR.min(requested_lifetime / 10)) {
        return Ok(());
    }
    let renew_at = not_before.saturating_add(renewal_after(lifetime, wanted));
    if now >= renew_at {
        Err(ReissueReason::RenewalDue)
    } else {
        Ok(())
    }
}

/// Returns the age at which a certificate is renewed. One-day certificates are renewed at half of
/// their lifetime, to survive a twelve-hour outage. One-year certificates are renewed at two
/// thirds, which leaves four months.
fn renewal_after(lifetime: i64, wanted: &LeafCertificateSpec) -> i64 {
    if wanted.lifetime <= CertificateLifetime::MACHINE_API {
        lifetime / 2
    } else {
        lifetime / 3 * 2
    }
}

impl Display for ReissueReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::IsCa => write!(f, "the existing certificate is a CA certificate"),
            Self::WrongCommonName { found } => write!(
                f,
                "the existing certificate has the wrong common name \"{found}\""
            ),
            Self::WrongOrganizations { found } if found.is_empty() => {
                write!(f, "the existing certificate has no group (organization)")
            }
            Self::WrongOrganizations { found } => write!(
                f,
                "the existing certificate has the wrong groups: {}",
                found.join(", ")
            ),
            Self::WrongUsage => write!(
                f,
                "the existing certificate has the wrong usage (server, client or both)"
            ),
            Self::MissingSans { missing } => write!(
                f,
                "the existing certificate is not valid for {}",
                missing.join(", ")
            ),
            Self::Expired => write!(f, "the existing certificate has expired"),
            Self::RenewalDue => write!(f, "the existing certificate is due for renewal"),
            Self::NotYetValid => write!(
                f,
                "the existing certificate is not valid yet: the clock was wrong when it was issued, or is wrong now"
            ),
        }
    }
}

#[cfg(test)]
mod tests;
