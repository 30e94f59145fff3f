//! Decides how an upgrade or a rollback has ended, from a machine's status after its reboot.

use machine_plan::formats::api_states::OsUpgradeState;
use machined_proto::v1::SystemVersions;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum SwitchOutcome {
    /// The requested version runs and has passed its health checks.
    Kept,
    /// The requested version has failed, and the previous version runs.
    RolledBack,
    /// The machine rebooted before it had added the boot entry, which ends the operation.
    Interrupted,
}

/// Returns `None` while the result is open. `before` is the status from before the request.
pub(super) fn switch_outcome(
    version: &str,
    before: Option<&SystemVersions>,
    now: &SystemVersions,
) -> Option<SwitchOutcome> {
    let state = OsUpgradeState::parse(&now.state);
    if now.running == version {
        // The agent reports a rollback before it reboots, while it still runs the failed version.
        return (state == Some(OsUpgradeState::Kept)).then_some(SwitchOutcome::Kept);
    }
    let is_earlier_result =
        before.is_some_and(|before| (&before.state, before.since_ms) == (&now.state, now.since_ms));
    match state {
        Some(OsUpgradeState::Trying) => None,
        Some(OsUpgradeState::RolledBack) if !is_earlier_result => Some(SwitchOutcome::RolledBack),
        _ => Some(SwitchOutcome::Interrupted),
    }
}

#[cfg(test)]
mod tests {
    use super::SwitchOutcome::{Interrupted, Kept, RolledBack};
    use super::*;

    #[test]
    fn reboot_before_the_switch_ends_the_wait_whatever_the_last_upgrade_left() {
        let status = |(running, state, since_ms): (&str, &str, _)| SystemVersions {
            running: running.to_owned(),
            state: state.to_owned(),
            since_ms,
            ..SystemVersions::default()
        };
        let (trying, kept) = (
            OsUpgradeState::Trying.as_str(),
            OsUpgradeState::Kept.as_str(),
        );
        let failed = OsUpgradeState::RolledBack.as_str();
        for before in [("1.0.0", "", 0), ("1.0.0", kept, 5), ("1.0.0", failed, 5)] {
            for (now, expected) in [
                (before, Some(Interrupted)),
                (("1.0.0", trying, 0), None),
                (("2.0.0", trying, 0), None),
                (("2.0.0", failed, 9), None),
                (("2.0.0", kept, 9), Some(Kept)),
                (("1.0.0", failed, 9), Some(RolledBack)),
            ] {
                let outcome = switch_outcome("2.0.0", Some(&status(before)), &status(now));
                assert_eq!(outcome, expected, "{before:?}, then {now:?}");
            }
        }
    }
}
