//! Checks whether an existing leaf certificate still matches its specification, or must be
//! reissued.

use std::fmt::Display;

use machine_pki::leaf::Lifetime;
use machine_pki::{CertificateFacts, LeafRequest};

use super::leaves::Leaf;

const HOUR: i64 = 60 * 60;

/// The reason why a leaf certificate must be reissued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Why {
    /// The certificate is a CA certificate.
    IsAuthority,
    /// The certificate has the wrong common name (CN).
    CommonName {
        /// The certificate's actual common name.
        found: String,
    },
    /// The certificate has the wrong organizations (O), which are the groups that determine its
    /// permissions.
    Organizations {
        /// The certificate's actual organizations.
        found: Vec<String>,
    },
    /// The certificate has the wrong key usage (server, client or both).
    Usage,
    /// The certificate lacks required DNS names or IP addresses.
    Names {
        /// The missing DNS names and IP addresses.
        missing: Vec<String>,
    },
    /// The certificate has expired.
    Expired,
    /// The certificate is due for renewal.
    Renewal,
    /// The certificate is not valid yet, because the clock was or is wrong.
    Clock,
}

impl Leaf {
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
    pub fn wanted(
        &self,
        found: &CertificateFacts,
        authority_ends: i64,
        now: i64,
    ) -> Result<(), Why> {
        fits(&self.request, found)?;
        lives(&self.request, found, authority_ends, now)
    }
}

fn fits(wanted: &LeafRequest, found: &CertificateFacts) -> Result<(), Why> {
    if found.is_ca {
        return Err(Why::IsAuthority);
    }
    if found.common_name != wanted.common_name {
        return Err(Why::CommonName {
            found: found.common_name.clone(),
        });
    }
    if found.organizations != wanted.organizations {
        return Err(Why::Organizations {
            found: found.organizations.clone(),
        });
    }
    if found.usage != Some(wanted.usage) {
        return Err(Why::Usage);
    }
    let names = wanted.dns.difference(&found.dns).cloned();
    let addresses = wanted.ips.difference(&found.ips).map(ToString::to_string);
    let missing: Vec<String> = names.chain(addresses).collect();
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Why::Names { missing })
    }
}

fn lives(
    wanted: &LeafRequest,
    found: &CertificateFacts,
    authority_ends: i64,
    now: i64,
) -> Result<(), Why> {
    let CertificateFacts {
        not_before,
        not_after,
        ..
    } = *found;
    if now >= not_after {
        return Err(Why::Expired);
    }
    // Certificates are backdated by a few minutes, so the clock must have been set back. Peers
    // reject the certificate until it becomes valid.
    if not_before > now {
        return Err(Why::Clock);
    }
    let life = not_after.saturating_sub(not_before);
    let asked = i64::try_from(wanted.lifetime.as_secs()).unwrap_or(i64::MAX);
    // A leaf certificate cannot outlive its CA. Skip a renewal that would hardly extend the
    // lifetime, or renewals would repeat at ever shorter intervals.
    let anew = now.saturating_add(asked).min(authority_ends);
    if anew <= not_after.saturating_add(HOUR.min(asked / 10)) {
        return Ok(());
    }
    let since = not_before.saturating_add(renewal_after(life, wanted));
    if now >= since {
        Err(Why::Renewal)
    } else {
        Ok(())
    }
}

/// Returns the age at which a certificate is renewed. One-day certificates are renewed at half of
/// their lifetime, to survive a twelve-hour outage. One-year certificates are renewed at two
/// thirds, which leaves four months.
fn renewal_after(life: i64, wanted: &LeafRequest) -> i64 {
    if wanted.lifetime <= Lifetime::MACHINE_API {
        life / 2
    } else {
        life / 3 * 2
    }
}

impl Display for Why {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::IsAuthority => write!(f, "the existing certificate is a CA certificate"),
            Self::CommonName { found } => write!(f, "the existing certificate has the wrong common name \"{found}\""),
            Self::Organizations { found } if found.is_empty() => write!(f, "the existing certificate has no group (organization)"),
            Self::Organizations { found } => write!(f, "the existing certificate has the wrong groups: {}", found.join(", ")),
            Self::Usage => write!(f, "the existing certificate has the wrong usage (server, client or both)"),
            Self::Names { missing } => write!(f, "the existing certificate is not valid for {}", missing.join(", ")),
            Self::Expired => write!(f, "the existing certificate has expired"),
            Self::Renewal => write!(f, "the existing certificate is due for renewal"),
            Self::Clock => write!(
                f,
                "the existing certificate is not valid yet: the clock was wrong when it was issued, or is wrong now"
            ),
        }
    }
}

#[cfg(test)]
mod tests;
