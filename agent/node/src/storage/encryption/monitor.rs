//! Keeps both keys of every encrypted volume working (`machined-disk-keys.service`).
//!
//! The keys are tested at boot and every hour, and also when the config's recovery key changes or another
//! volume is unlocked.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use machine_config::MachineRecoveryKey;

use super::luks::LuksDevice;
use super::{
    EncryptedVolume, KeyReport, REPORT_FILE, configured_recovery_key, seed, write_runtime_file,
};
use crate::host::hardware_watchdog::TRIAL_DROP_IN;
use crate::storage::disks::SEED_DEVICE;

/// How often the encryption monitor polls. A poll reads only state that is held in memory.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The delay before a check that has found an error is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// How often working keys are tested again, so that a failed TPM is reported before the next reboot.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// Everything whose change calls for another check.
#[derive(PartialEq)]
struct MonitorInputs {
    key: MachineRecoveryKey,
    volumes: Vec<(EncryptedVolume, PathBuf)>,
    has_seed: bool,
}

impl MonitorInputs {
    /// Returns `None` while the machine has no config, and during a trial boot: the version that the
    /// machine may roll back to might not read a key that this version writes.
    fn read() -> Option<Self> {
        let with_device = |volume: EncryptedVolume| Some((volume, volume.unlock_record()?.device));
        Some(Self {
            key: configured_recovery_key().filter(|_| !Path::new(TRIAL_DROP_IN).exists())?,
            volumes: EncryptedVolume::ALL
                .into_iter()
                .filter_map(with_device)
                .collect(),
            has_seed: Path::new(SEED_DEVICE).exists(),
        })
    }
}

/// Runs until the machine shuts down.
pub async fn run_disk_key_monitor() -> anyhow::Result<()> {
    let (mut checked, mut next_check) = (None, Instant::now());
    loop {
        if let Some(inputs) = MonitorInputs::read()
            && (checked.as_ref() != Some(&inputs) || Instant::now() >= next_check)
        {
            let mut report = check_keys(&inputs.volumes, &inputs.key).await;
            report.exposed_seed = seed::erase_or_describe_exposed_seed().await;
            let has_error = !report.errors.is_empty() || report.exposed_seed.is_some();
            next_check = Instant::now()
                + if has_error {
                    RETRY_INTERVAL
                } else {
                    RECHECK_INTERVAL
                };
            write_runtime_file(REPORT_FILE, &report)?;
            checked = Some(inputs);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Tests and repairs the keys of each volume.
pub(super) async fn check_keys(
    volumes: &[(EncryptedVolume, PathBuf)],
    key: &MachineRecoveryKey,
) -> KeyReport {
    let mut report = KeyReport::default();
    for (volume, device) in volumes {
        let (luks, name) = (LuksDevice::new(device), volume.name().to_owned());
        let mut result = luks.reconcile_recovery_key(key).await;
        if result.is_ok() {
            report.recovery_key_ids.insert(name.clone(), key.key.id());
            result = luks.reconcile_tpm_key(&key.key).await;
        }
        match result {
            Ok(()) => tracing::info!(
                "the TPM and recovery key {} both unlock the {name} volume",
                key.key.id()
            ),
            Err(error) => {
                tracing::error!("a key of the {name} volume does not work: {error:#}");
                report.errors.insert(name, format!("{error:#}"));
            }
        }
    }
    report
}
