//! Keeps both keys of every encrypted volume working (`machined-disk-keys.service`).
//!
//! The keys are tested at boot and every hour, and also when the config's keys, Tang servers or
//! network change, or another volume is unlocked.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use machine_config::MachineRecoveryKey;
use machine_plan::storage::encryption::tang::TangSettings;

use super::luks::LuksDevice;
use super::{
    DiskKeys, EncryptedVolume, KeyReport, REPORT_FILE, read_runtime_file, seed, write_runtime_file,
};
use crate::host::hardware_watchdog::TRIAL_DROP_IN;
use crate::storage::disks::SEED_DEVICE;

/// How often the encryption monitor polls. A poll reads only state that is held in memory.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The delay before a check that has found an error is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// How often working keys are tested again, so that a failed TPM is reported before the next reboot.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// The time that the agent gets to apply a new network. A Tang server that still responded through the
/// previous network would get an untested network stored in the header.
const NETWORK_SETTLE_DELAY: Duration = Duration::from_secs(20);

/// Everything whose change calls for another check.
#[derive(PartialEq)]
struct MonitorInputs {
    keys: DiskKeys,
    volumes: Vec<(EncryptedVolume, PathBuf)>,
    has_seed: bool,
}

impl MonitorInputs {
    /// Returns `None` while the machine has no config, and during a trial boot: the version that the
    /// machine may roll back to might not read a key that this version writes.
    fn read() -> Option<Self> {
        let with_device = |volume: EncryptedVolume| Some((volume, volume.unlock_record()?.device));
        Some(Self {
            keys: DiskKeys::read_rendered().filter(|_| !Path::new(TRIAL_DROP_IN).exists())?,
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
    let (mut checked, mut next_check) = (None::<MonitorInputs>, Instant::now());
    let mut settled_tang: Option<TangSettings> = None;
    loop {
        if let Some(inputs) = MonitorInputs::read()
            && (checked.as_ref() != Some(&inputs) || Instant::now() >= next_check)
        {
            if inputs.keys.tang != settled_tang {
                if let Some(mut report) = read_runtime_file::<KeyReport>(REPORT_FILE) {
                    report.tang_change_pending = true;
                    write_runtime_file(REPORT_FILE, &report)?;
                }
                (settled_tang, checked) = (inputs.keys.tang, None);
                tokio::time::sleep(NETWORK_SETTLE_DELAY).await;
                continue;
            }
            let mut report = check_keys(
                &inputs.volumes,
                &inputs.keys.recovery,
                inputs.keys.tang.as_ref(),
            )
            .await;
            report.exposed_seed = seed::erase_or_describe_exposed_seed().await;
            let has_error = !report.errors.is_empty()
                || !report.tang_errors.is_empty()
                || report.exposed_seed.is_some();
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
    tang: Option<&TangSettings>,
) -> KeyReport {
    let mut report = KeyReport::default();
    for (volume, device) in volumes {
        let (luks, name) = (LuksDevice::new(device), volume.name().to_owned());
        let mut result = luks.reconcile_recovery_key(key).await;
        if result.is_ok() {
            report.recovery_key_ids.insert(name.clone(), key.key.id());
            result = match tang {
                None => luks.reconcile_tpm_key(&key.key).await,
                Some(settings) => {
                    luks.reconcile_tang_keys(settings, &key.key)
                        .await
                        .and_then(|tested| {
                            for (address, why) in &tested.errors {
                                report.tang_errors.insert(address.to_string(), why.clone());
                            }
                            report
                                .tang_thumbprints
                                .insert(name.clone(), tested.thumbprints.clone());
                            tested.require_a_server()
                        })
                }
            };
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
