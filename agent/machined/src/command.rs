//! The agent's command line. Without arguments, `machined` is the daemon. Each subcommand is a helper that a systemd unit runs,
//! with the privileges that its job needs.

use anyhow::{Context, bail};
use machine_node::diagnostics::scan::{self, ScanKind};
use machine_node::etcd::backup;
use machine_node::host::hardware_watchdog;
use machine_node::kube::kubelet_state;
use machine_node::network::ethernet;
use machine_node::provision::platform::PlatformEnvironment;
use machine_node::provision::reset::ResetStep;
use machine_node::provision::{conversion, encrypted_boot, mirror_boot, reset};
use machine_node::storage::disks::health::check_disk_health;
use machine_node::storage::{encryption, mirror, swap, volumes};
use machine_node::upgrade::release::ReleaseStep;
use machine_node::upgrade::{extension_boot, kernel_arguments, release, trial};

use crate::{daemon, no_state, readyz};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Daemon,
    /// Replaces the daemon when the state partition cannot be mounted.
    NoState,
    /// Checks the local API server for keepalived.
    Readyz,
    /// Removes outdated CPU and memory assignments before kubelet starts.
    KubeletState,
    /// Formats and mounts data disks.
    Volumes,
    Swap,
    /// Applies NIC offloads and ring sizes.
    Ethernet,
    /// Writes a boot entry with the config's kernel arguments.
    KernelArguments,
    /// Merges and activates this boot's extensions.
    Extensions,
    /// Imports ZFS pools, and monitors the storage of extensions.
    Storage,
    /// Runs the health checks of a trial boot.
    Trial,
    Release(ReleaseStep),
    /// Validates a config on stdin. The agent of another version calls this before an upgrade or a rollback.
    Accepts,
    /// Lets the components validate the settings of a new config.
    CheckSettings,
    Reset(ResetStep),
    /// Schedules the conversion to a mirror or to encrypted volumes, for a machine's first config.
    DiskSetup,
    /// Unlocks the encrypted system volumes at boot.
    Unlock,
    /// Keeps the TPM's key and the recovery key of each encrypted volume working.
    DiskKeys,
    /// Starts a mirror's arrays at boot.
    MirrorStart,
    /// Watches a mirror's arrays, and rebuilds them onto a replacement disk.
    MirrorMonitor,
    /// Lists the processes or measures the disk usage, for the host service.
    Scan(ScanKind),
    /// Reads the local disks' health data.
    DiskHealth,
    EtcdBackup,
    /// Uploads etcd backups to S3.
    EtcdSend,
    /// Loads the driver of the hardware watchdog.
    Watchdog,
}

impl Command {
    /// Parses the arguments after the program's name.
    pub fn parse(arguments: &[&str]) -> anyhow::Result<Self> {
        Ok(match arguments {
            [] => Self::Daemon,
            ["no-state"] => Self::NoState,
            ["readyz"] => Self::Readyz,
            ["kubelet-state"] => Self::KubeletState,
            ["volumes"] => Self::Volumes,
            ["swap"] => Self::Swap,
            ["ethernet"] => Self::Ethernet,
            ["kernel-arguments"] => Self::KernelArguments,
            ["extensions"] => Self::Extensions,
            ["storage"] => Self::Storage,
            ["trial"] => Self::Trial,
            ["release", "write"] => Self::Release(ReleaseStep::Write),
            ["release", "check"] => Self::Release(ReleaseStep::Check),
            ["release", "start"] => Self::Release(ReleaseStep::Start),
            ["release", "extensions"] => Self::Release(ReleaseStep::Extensions),
            ["release", "stay"] => Self::Release(ReleaseStep::Cancel),
            // A later version may pass options that this one does not know.
            ["accepts", ..] => Self::Accepts,
            ["check-settings"] => Self::CheckSettings,
            ["reset", "check"] => Self::Reset(ResetStep::Check),
            ["reset", "start"] => Self::Reset(ResetStep::Start),
            ["reset", "stay"] => Self::Reset(ResetStep::Cancel),
            ["reset", "wipe"] => Self::Reset(ResetStep::Wipe),
            ["disk-setup"] => Self::DiskSetup,
            ["unlock"] => Self::Unlock,
            ["disk-keys"] => Self::DiskKeys,
            ["mirror", "start"] => Self::MirrorStart,
            ["mirror", "monitor"] => Self::MirrorMonitor,
            ["scan", "processes"] => Self::Scan(ScanKind::Processes),
            ["scan", "usage"] => Self::Scan(ScanKind::Usage),
            ["disk-health"] => Self::DiskHealth,
            ["etcd-backup"] => Self::EtcdBackup,
            ["etcd-send"] => Self::EtcdSend,
            ["watchdog"] => Self::Watchdog,
            _ => bail!(
                "unknown command {:?}: run machined without arguments to start the agent",
                arguments.join(" ")
            ),
        })
    }

    pub fn run(self, platform: &PlatformEnvironment) -> anyhow::Result<()> {
        // One thread is enough for work that mostly waits, and each further thread costs memory.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start the async runtime")?;
        match self {
            Self::Daemon => runtime.block_on(daemon::run(platform)),
            Self::NoState => runtime.block_on(no_state::retry_mounts_then_start_agent()),
            Self::Readyz => runtime.block_on(readyz::monitor_api_server_readiness()),
            Self::KubeletState => kubelet_state::reset_stale_cpu_and_memory_state(),
            Self::Volumes => runtime.block_on(volumes::mount_volumes()),
            Self::Swap => runtime.block_on(swap::reconcile_swap_file()),
            Self::Ethernet => runtime.block_on(ethernet::apply_configured_settings()),
            Self::KernelArguments => runtime.block_on(kernel_arguments::apply_kernel_arguments()),
            Self::Extensions => runtime.block_on(extension_boot::activate_booted_set()),
            Self::Storage => runtime.block_on(machine_node::extensions::run_storage_monitor()),
            Self::Trial => runtime.block_on(trial::run_trial()),
            Self::Release(step) => runtime.block_on(release::run_release_step(step)),
            Self::Accepts => release::run_config_compatibility_check(),
            Self::CheckSettings => machine_node::settings_check::run_settings_check(),
            Self::Reset(step) => runtime.block_on(reset::run_reset_step(step)),
            Self::DiskSetup => runtime.block_on(conversion::prepare_conversion()),
            Self::Unlock => runtime.block_on(encrypted_boot::unlock_system_volumes()),
            Self::DiskKeys => runtime.block_on(encryption::run_disk_key_monitor()),
            Self::MirrorStart => runtime.block_on(mirror_boot::assemble_mirror_at_boot()),
            Self::MirrorMonitor => runtime.block_on(mirror::run_mirror_monitor()),
            Self::Scan(kind) => scan::run_scan(kind),
            Self::DiskHealth => runtime.block_on(check_disk_health()),
            Self::EtcdBackup => runtime.block_on(backup::run_backup_job()),
            Self::EtcdSend => runtime.block_on(backup::run_upload_job()),
            Self::Watchdog => runtime.block_on(hardware_watchdog::apply_configured_setting()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_or_incomplete_command_fails_to_parse_with_an_error_that_quotes_it() {
        for arguments in [
            &["volume"][..],
            &["--help"],
            &["reset"],
            &["reset", "all"],
            &["swap", "off"],
        ] {
            let error = Command::parse(arguments).unwrap_err().to_string();
            assert!(error.contains(&arguments.join(" ")), "{error}");
        }
    }

    #[test]
    fn every_command_in_a_unit_file_is_known() {
        let mut commands = 0;
        for folder in ["dist", "../../image/tree/usr/lib/systemd/system"] {
            let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
            let files = folder.read_dir().unwrap().map(|file| file.unwrap().path());
            for unit in files.filter_map(|file| std::fs::read_to_string(file).ok()) {
                let unit = unit.replace("scan %i", "scan usage").replace("%i", "check");
                for line in unit.lines().filter(|line| line.starts_with("Exec")) {
                    let mut words = line.split_whitespace();
                    if words.next().unwrap().ends_with("/usr/bin/machined") {
                        Command::parse(&words.collect::<Vec<_>>()).unwrap();
                        commands += 1;
                    }
                }
            }
        }
        assert!(commands >= 13, "found only {commands} commands");
    }
}
