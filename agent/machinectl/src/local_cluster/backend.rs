//! Powers a local cluster's machines on and off, as virtual machines or as containers.

use std::path::Path;
use std::time::Duration;

use super::container;
use super::image::NodeImageDirectory;
use super::machine_files::MachineFiles;
use super::probe::MeasuredVmSpeed;
use super::state::{ContainerSettings, LocalCluster, LocalMachine, SECRETS_FILE, VmBootSettings};
use super::vm::{self, SharedVmOptions};
use crate::client::identity;
use crate::cluster_file::documents;
use crate::failure::Failure;

/// The validity of a new machine's enrolment bundle.
const ENROLMENT_BUNDLE_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// The way in which a cluster's machines run.
pub(super) enum Backend {
    Qemu {
        image: NodeImageDirectory,
        settings: VmBootSettings,
    },
    Container(ContainerSettings),
}

/// Whether a machine starts with the disk that it has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExistingDisk {
    Keep,
    Wipe,
}

impl Backend {
    /// Returns the back end of a cluster, after checking that this host can run it.
    pub(super) fn open(state: &LocalCluster) -> Result<Self, Failure> {
        if let Some(settings) = &state.containers {
            container::check_host(None, settings.uplink)?;
            return Ok(Self::Container(settings.clone()));
        }
        let settings = state.boots.clone().ok_or_else(|| {
            Failure::usage(format!(
                "an older machinectl created local cluster {}, and did not record how to boot it",
                state.name
            ))
        })?;
        let image = NodeImageDirectory::open(&settings.image)?;
        Ok(Self::Qemu { image, settings })
    }

    /// Returns the speed of the machines, which scales the timeouts.
    pub(super) fn speed(&self) -> MeasuredVmSpeed {
        match self {
            Self::Qemu { settings, .. } => settings.speed,
            Self::Container(_) => MeasuredVmSpeed::NATIVE,
        }
    }

    /// Powers on stopped machines. A machine without a disk gets a new disk and enrolment bundle.
    pub(super) async fn power_on(
        &self,
        folder: &Path,
        state: &LocalCluster,
        machines: &[&LocalMachine],
        disk: ExistingDisk,
    ) -> Result<(), Failure> {
        let issue_bundle = |machine: &LocalMachine| {
            let secrets = documents::read_secrets(&folder.join(SECRETS_FILE))?;
            identity::issue_enrolment_bundle(
                &secrets,
                &machine.name,
                &[],
                ENROLMENT_BUNDLE_LIFETIME,
            )
        };
        match self {
            Self::Qemu { image, settings } => {
                let options = SharedVmOptions {
                    image,
                    speed: settings.speed,
                    size: &settings.size,
                    shared_port: state.shared_port,
                };
                for machine in machines {
                    let files = MachineFiles::new(folder, machine);
                    if disk == ExistingDisk::Wipe || !vm::has_disk_and_boot_files(&files) {
                        vm::create_disk_and_boot_files(&files, &issue_bundle(machine)?, &options)
                            .await?;
                    }
                    vm::start(&files, machine, &options).await?;
                }
                Ok(())
            }
            Self::Container(settings) => {
                for machine in machines {
                    let files = MachineFiles::new(folder, machine);
                    if disk == ExistingDisk::Wipe || !container::has_directory(&files) {
                        // Erase nothing unless the machine can be installed again.
                        NodeImageDirectory::open(&settings.image)?;
                        container::create_directory(&files, &issue_bundle(machine)?)?;
                    }
                }
                container::start(folder, state, settings, machines).await
            }
        }
    }

    /// Returns the message for a machine that [`Self::power_on`] has started.
    pub(super) fn started_message(&self, folder: &Path, machine: &LocalMachine) -> String {
        let kind = match self {
            Self::Qemu { .. } => "virtual machine",
            Self::Container(_) => "container",
        };
        let log = MachineFiles::new(folder, machine).console_log();
        format!("{kind} started; console log: {}", log.display())
    }
}

/// Cuts a machine's power. This needs no state file, so it also works for a damaged cluster.
pub(super) async fn power_off(machine_files: &MachineFiles) -> Result<(), Failure> {
    // QEMU and the launcher have the same PID file, and both cut the power at SIGTERM.
    vm::stop(machine_files).await?;
    container::clean_up(machine_files)
}
