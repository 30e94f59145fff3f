//! Decides whether the inactive slot holds the version that ran before the current one.

use crate::formats::os_version::OsVersion;

/// The versions in a machine's two A/B slots, and the history that decides whether a rollback is
/// possible.
#[derive(Debug, Clone, Default)]
pub struct OsSlots {
    /// The version in the active slot.
    pub running: OsVersion,
    /// The version in the inactive slot.
    pub inactive: Option<OsVersion>,
    /// The version that was last staged from a release file, if its manifest still exists.
    pub last_staged: Option<OsVersion>,
    /// The latest attempt to boot another version.
    pub last_trial: Option<LastUpgradeTrial>,
}

/// The facts of a trial record that a rollback depends on.
#[derive(Debug, Clone, Default)]
pub struct LastUpgradeTrial {
    /// The version that ran before the trial.
    pub from: OsVersion,
    /// The version that was tried.
    pub to: OsVersion,
    /// Whether the trial was a manual rollback. Older agents do not record this.
    pub rollback: bool,
    /// Why the trial failed, if it did.
    pub failure: Option<String>,
}

impl OsSlots {
    /// Returns the version that a rollback boots, or the reason why there is none.
    pub fn rollback_target_version(&self) -> Result<OsVersion, RollbackError> {
        let running = self.running;
        let inactive = self.inactive.ok_or(RollbackError::EmptySlot { running })?;
        let trial = self.last_trial.as_ref();
        let failed = trial.filter(|trial| trial.to == inactive);
        if let Some(reason) = failed.and_then(|trial| trial.failure.as_ref()) {
            return Err(RollbackError::FailedTrial {
                inactive,
                reason: reason.clone(),
            });
        }
        let staged_last = self.last_staged == Some(inactive);
        match trial.filter(|trial| (trial.from, trial.to) == (inactive, running)) {
            Some(trial) if trial.rollback => {
                Err(RollbackError::AlreadyRolledBack { inactive, running })
            }
            // An older agent rolled back without recording it, or the earlier version was staged again.
            Some(_) if staged_last => Err(RollbackError::StagedMoreRecently { inactive, running }),
            Some(_) => Ok(inactive),
            // Staging the running version left the slot that was active then untouched.
            None if self.last_staged == Some(running) => Ok(inactive),
            None => Err(RollbackError::OnlyStaged { inactive, running }),
        }
    }
}

/// The reason why a machine has no version to roll back to.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RollbackError {
    #[error(
        "the inactive slot has no version to roll back to: only version {running} is installed"
    )]
    EmptySlot { running: OsVersion },
    #[error(
        "the inactive slot's version {inactive} failed its trial boot on this machine, so it is not a rollback target: {reason}"
    )]
    FailedTrial { inactive: OsVersion, reason: String },
    #[error("this machine was already rolled back from version {inactive} to {running}")]
    AlreadyRolledBack {
        inactive: OsVersion,
        running: OsVersion,
    },
    #[error(
        "version {inactive} was staged more recently than {running}, or this machine was already rolled back from it"
    )]
    StagedMoreRecently {
        inactive: OsVersion,
        running: OsVersion,
    },
    #[error(
        "version {inactive} is only staged: it did not run before {running}, so it is not a rollback target"
    )]
    OnlyStaged {
        inactive: OsVersion,
        running: OsVersion,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(minor: u32) -> OsVersion {
        format!("1.{minor}.0").parse().unwrap()
    }

    fn trial(from: u32, to: u32) -> LastUpgradeTrial {
        LastUpgradeTrial {
            from: version(from),
            to: version(to),
            ..LastUpgradeTrial::default()
        }
    }

    #[test]
    fn only_the_version_that_ran_before_is_a_rollback_target() {
        let rollback = LastUpgradeTrial {
            rollback: true,
            ..trial(2, 1)
        };
        let failed = LastUpgradeTrial {
            failure: Some("kubelet crashed".to_owned()),
            ..trial(1, 2)
        };
        // The minor versions that are running, inactive and last staged, and the last trial.
        #[rustfmt::skip]
        let rows = [
            ("an upgrade from the installed version", 2, 1, Some(2), Some(trial(1, 2)), "1.1.0"),
            ("a downgrade", 1, 2, Some(1), Some(trial(2, 1)), "1.2.0"),
            ("an upgrade, then an interrupted transfer", 2, 1, None, Some(trial(1, 2)), "1.1.0"),
            ("an upgrade, then a cancelled rollback", 2, 1, Some(2), None, "1.1.0"),
            ("staged on a new machine", 1, 2, Some(2), None, "only staged"),
            ("staged after an upgrade", 2, 3, Some(3), Some(trial(1, 2)), "only staged"),
            ("a staged downgrade", 3, 1, Some(1), Some(trial(2, 3)), "only staged"),
            ("staged, then an interrupted transfer", 2, 3, None, Some(trial(1, 2)), "only staged"),
            ("a failed upgrade", 1, 2, Some(2), Some(failed), "failed its trial boot on this machine, so it is not a rollback target: kubelet crashed"),
            ("a rollback", 1, 2, None, Some(rollback), "already rolled back"),
            ("a rollback by an older agent", 1, 2, Some(2), Some(trial(2, 1)), "already rolled back"),
        ];
        for (history, running, inactive, staged, last_trial, expected) in rows {
            let slots = OsSlots {
                running: version(running),
                inactive: Some(version(inactive)),
                last_staged: staged.map(version),
                last_trial,
            };
            match slots.rollback_target_version() {
                Ok(version) => assert_eq!(version.to_string(), expected, "{history}"),
                Err(reason) => assert!(
                    !expected.starts_with("1.") && reason.to_string().contains(expected),
                    "{history}: {reason}"
                ),
            }
        }
        assert!(OsSlots::default().rollback_target_version().is_err());
    }
}
