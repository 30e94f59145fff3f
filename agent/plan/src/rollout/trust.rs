//! Decides whether a control plane may act on a rollout record.
//!
//! Agents seal (authenticate) the records that they write, because add-ons may be allowed to write
//! ConfigMaps in `kube-system`. Older agents do not seal records, and a rollout must be able to
//! finish while old and new agents take turns as its leader.

use super::Rollout;
use crate::formats::os_version::OsVersion;

/// The feature name that an agent reports if it seals (authenticates) the rollout records that it
/// writes.
pub const AUTHENTICATED_ROLLOUT_RECORDS_FEATURE: &str = "sealed-rollouts";

/// Whether a control plane may act on the record of a rollout in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordTrust {
    /// The control plane may act on the record.
    Trusted,
    /// The record is not sealed. The control plane may act on it only if some control plane runs an
    /// older agent that does not seal records.
    OnlyWithOlderAgent,
}

/// Decides whether to trust rollout records. It makes an exception for the unsealed record of the
/// rollout that replaced this machine's older agent.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecordTrustCheck {
    upgraded_to: Option<OsVersion>,
}

impl RecordTrustCheck {
    /// Creates the check. `upgraded_to` is the running OS version if an agent that does not seal
    /// records started the upgrade to it.
    pub const fn new(upgraded_to: Option<OsVersion>) -> Self {
        Self { upgraded_to }
    }

    /// Returns whether to trust the rollout record. `open` is the rollout in progress, if any,
    /// together with whether its record has a valid seal.
    pub fn evaluate_record_seal(&mut self, open: Option<(&Rollout, bool)>) -> RecordTrust {
        match open {
            Some((rollout, false)) if self.upgraded_to == Some(rollout.version) => {
                RecordTrust::Trusted
            }
            Some((_, false)) => RecordTrust::OnlyWithOlderAgent,
            // The older agent's record has been sealed or has ended, so the exception ends too.
            Some((_, true)) | None => {
                self.upgraded_to = None;
                RecordTrust::Trusted
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsealed_record_is_trusted_if_an_older_agent_exists_or_was_just_upgraded() {
        let rollout = Rollout::from_json(include_str!("tests/format-1.json")).unwrap();
        let (sealed, unsealed) = (Some((&rollout, true)), Some((&rollout, false)));
        for upgraded_to in [None, Some("99.0.0".parse().unwrap())] {
            let mut check = RecordTrustCheck::new(upgraded_to);
            assert_eq!(
                check.evaluate_record_seal(unsealed),
                RecordTrust::OnlyWithOlderAgent
            );
            assert_eq!(check.evaluate_record_seal(sealed), RecordTrust::Trusted);
        }
        for ends_the_exception in [sealed, None] {
            let mut check = RecordTrustCheck::new(Some(rollout.version));
            assert_eq!(check.evaluate_record_seal(unsealed), RecordTrust::Trusted);
            assert_eq!(check.evaluate_record_seal(unsealed), RecordTrust::Trusted);
            check.evaluate_record_seal(ends_the_exception);
            assert_eq!(
                check.evaluate_record_seal(unsealed),
                RecordTrust::OnlyWithOlderAgent
            );
        }
    }
}
