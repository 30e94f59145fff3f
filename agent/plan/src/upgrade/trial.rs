//! Compares a machine's health during a trial boot of a new version or new kernel arguments with
//! its health before the reboot. Only what worked before is required, and components that depend on
//! other machines count only while those machines respond.

mod health;
mod outcome;

pub use self::health::{
    API_SERVER_CHECK_NAME, ETCD_CHECK_NAME, HealthSample, KUBELET_CHECK_NAME,
    MACHINE_API_CHECK_NAME, TrialHealthCheck, TrialProgress,
};
pub use self::outcome::TrialOutcome;
use crate::health::snapshot::HealthSnapshot;
use crate::health::trial_rules::TrialTimeouts;
use crate::upgrade::boot_entries::BootEntry;

/// The agent's name in [`HealthSnapshot::units`].
pub const AGENT_UNIT: &str = "machined.service";

/// Returns the health check that the trial boot of `entry` must pass. `before` is the machine's
/// health when the upgrade was requested. `changes_extensions` is whether the entry tries a new set.
pub fn health_check_for_trial_boot(
    entry: &BootEntry,
    mut before: HealthSnapshot,
    changes_extensions: bool,
) -> TrialHealthCheck {
    before.heard = entry.reachable_peers;
    // Always require the agent, because the machine cannot be managed without it.
    before.units.insert(AGENT_UNIT.to_owned());
    if entry.target.version.is_none() && !changes_extensions {
        return TrialHealthCheck::new(TrialTimeouts::KERNEL_ARGUMENT_TIMEOUTS, before);
    }
    let check = TrialHealthCheck::new(TrialTimeouts::OS_UPGRADE_TIMEOUTS, before);
    match &entry.target.extensions {
        Some(set) if !set.is_empty() => check.requiring_extensions(),
        _ => check,
    }
}
