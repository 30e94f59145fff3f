//! Preflight checks for booting the version in the inactive slot, in an upgrade or a rollback.

use crate::formats::os_version::OsVersion;

/// The machine state that determines whether the version in the inactive slot can be booted.
#[derive(Debug, Clone, Copy, Default)]
pub struct SlotBootContext {
    /// The version in the active slot.
    pub running: OsVersion,
    /// The version in the inactive slot.
    pub inactive: Option<OsVersion>,
    /// The minimum allowed version.
    pub min_version: OsVersion,
    /// Whether a hypervisor, PXE or an installer image provides the kernel.
    pub external_kernel: bool,
    /// Whether this boot has yet to pass its health checks.
    pub on_trial: bool,
    /// Whether a release is being written to the inactive slot.
    pub staging: bool,
}

/// Why the machine cannot boot a version now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BootRefusal {
    #[error(
        "this machine boots its kernel from a hypervisor, PXE or an installer image, so the agent cannot choose the version to boot"
    )]
    ExternalKernel,
    #[error(
        "this machine's current boot has not passed its health checks yet: retry in a few minutes"
    )]
    OnTrial,
    #[error(
        "a release is being written to this machine's inactive slot: retry booting another version when staging is done"
    )]
    Staging,
    #[error("cannot boot version {version}: the minimum allowed version is {floor}")]
    BelowFloor {
        version: OsVersion,
        floor: OsVersion,
    },
    #[error(
        "version {version} is not installed: the machine runs {running}, and its inactive slot holds {inactive}"
    )]
    OtherVersion {
        version: OsVersion,
        inactive: OsVersion,
        running: OsVersion,
    },
    #[error(
        "there is no other OS version to boot because the inactive slot is empty: only version {running} is installed"
    )]
    EmptySlot { running: OsVersion },
}

impl SlotBootContext {
    /// Returns the first check that fails for `version`.
    pub fn check_can_boot_version(self, version: OsVersion) -> Result<(), BootRefusal> {
        let Self {
            running,
            inactive,
            min_version: floor,
            external_kernel,
            on_trial,
            staging,
        } = self;
        Err(match inactive {
            _ if external_kernel => BootRefusal::ExternalKernel,
            _ if on_trial => BootRefusal::OnTrial,
            _ if staging => BootRefusal::Staging,
            None => BootRefusal::EmptySlot { running },
            Some(inactive) if inactive != version => BootRefusal::OtherVersion {
                version,
                inactive,
                running,
            },
            Some(_) if version < floor => BootRefusal::BelowFloor { version, floor },
            Some(_) => return Ok(()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn booting_the_inactive_slot_needs_an_allowed_version_in_it_and_no_trial_or_staging() {
        let [version, running] = ["1.1.0", "1.2.0"].map(|text| text.parse().unwrap());
        let idle = SlotBootContext {
            running,
            inactive: Some(version),
            min_version: version,
            ..SlotBootContext::default()
        };
        assert_eq!(idle.check_can_boot_version(version), Ok(()));
        let refusal = |change: &dyn Fn(&mut SlotBootContext)| {
            let mut state = idle;
            change(&mut state);
            state.check_can_boot_version(version).unwrap_err()
        };
        assert_eq!(
            refusal(&|state| state.external_kernel = true),
            BootRefusal::ExternalKernel
        );
        assert_eq!(
            refusal(&|state| state.on_trial = true),
            BootRefusal::OnTrial
        );
        assert_eq!(refusal(&|state| state.staging = true), BootRefusal::Staging);
        assert_eq!(
            refusal(&|state| state.inactive = None),
            BootRefusal::EmptySlot { running }
        );
        assert!(matches!(
            refusal(&|state| state.min_version = running),
            BootRefusal::BelowFloor { .. }
        ));
        assert!(matches!(
            idle.check_can_boot_version(running),
            Err(BootRefusal::OtherVersion { .. })
        ));
    }
}
