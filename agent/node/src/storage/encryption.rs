//! Adapters for LUKS2 volumes. `machine_plan::storage::encryption` decides how their key slots change.
//!
//! `luks` runs `cryptsetup` and `systemd-cryptenroll`, `unlock` opens a volume at boot, and `monitor`
//! is the `machined-disk-keys.service` that keeps both keys working. The agent may not open disks,
//! so this module reads the results from files in `/run`.

pub(crate) mod luks;
mod monitor;
pub(crate) mod sealed;
pub(crate) mod seed;
#[cfg(test)]
mod tests;
pub(crate) mod unlock;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use machine_config::MachineRecoveryKey;
use machine_pki::{RecoveryKey, Secret};
use machine_plan::render::RECOVERY_KEY_FILE;
use machine_plan::storage::encryption::UnlockedBy;
use machine_plan::storage::layout::SystemVolume;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::conditions::{Condition, ConditionKind};
use crate::durable;
use crate::paths::ENCRYPTION_RUNTIME_DIR;
use luks::LuksDevice;
pub use monitor::run_disk_key_monitor;

/// The file in which the monitor stores its [`KeyReport`].
const REPORT_FILE: &str = "keys";

/// A volume that `machine.encryption` covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncryptedVolume {
    System(SystemVolume),
    /// A volume from `machine.volumes` that is mounted at `/var/lib/etcd`.
    EtcdDisk,
}

impl EncryptedVolume {
    const ALL: [Self; 3] = [
        Self::System(SystemVolume::State),
        Self::System(SystemVolume::Etcd),
        Self::EtcdDisk,
    ];

    /// Returns the volume's name in messages and in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::System(volume) => volume.name(),
            Self::EtcdDisk => "etcd-volume",
        }
    }

    /// Returns the device-mapper name, which `66-machined-encryption.rules` matches.
    fn mapper_name(self) -> String {
        format!("machined-{}", self.name())
    }

    /// Returns the block device with the volume's file system, which exists while it is unlocked.
    pub(crate) fn decrypted_device(self) -> PathBuf {
        Path::new("/dev/mapper").join(self.mapper_name())
    }

    /// Returns how the volume was unlocked, or `None` if it is not encrypted or still locked.
    pub(crate) fn unlock_record(self) -> Option<UnlockRecord> {
        read_runtime_file(self.name())
    }

    pub(crate) fn store_unlock_record(
        self,
        luks: &LuksDevice,
        unlocked_by: UnlockedBy,
    ) -> anyhow::Result<()> {
        let device = luks.path().to_owned();
        write_runtime_file(
            self.name(),
            &UnlockRecord {
                device,
                unlocked_by,
            },
        )
    }

    /// Encrypts a device with a new volume key, and leaves it unlocked. Both keys have been tested
    /// when this returns. The device's contents are lost.
    pub(crate) async fn create_on(
        self,
        device: &Path,
        key: &MachineRecoveryKey,
    ) -> anyhow::Result<PathBuf> {
        let luks = LuksDevice::new(device);
        let create = async {
            luks.format(&self.mapper_name(), key).await?;
            luks.open_with_tpm(Some(&self.mapper_name())).await?;
            self.store_unlock_record(&luks, UnlockedBy::Tpm)
        };
        create
            .await
            .with_context(|| format!("cannot encrypt the {} volume", self.name()))?;
        Ok(self.decrypted_device())
    }

    /// Unlocks the volume with the TPM or, failing that, with `key`. Asks nobody.
    pub(crate) async fn open_unattended(
        self,
        device: &Path,
        key: Option<&RecoveryKey>,
    ) -> anyhow::Result<PathBuf> {
        let (luks, name) = (LuksDevice::new(device), self.mapper_name());
        let opened = match (luks.open_with_tpm(Some(&name)).await, key) {
            (Ok(()), _) => Ok(UnlockedBy::Tpm),
            (Err(_), Some(key)) => {
                let opened = luks.open_with_key(Some(&name), key).await;
                opened.map(|()| UnlockedBy::RecoveryKey)
            }
            (Err(error), None) => Err(error),
        };
        let unlocked_by =
            opened.with_context(|| format!("cannot unlock the {} volume", self.name()))?;
        self.store_unlock_record(&luks, unlocked_by)?;
        Ok(self.decrypted_device())
    }

    /// Locks the volume if it is unlocked. Fails if it is mounted.
    pub(crate) async fn close(self) -> anyhow::Result<()> {
        if self.decrypted_device().exists() {
            luks::close(&self.mapper_name()).await?;
        }
        crate::files::remove_per_boot_note(&runtime_file(self.name()))?;
        // The directory marks the machine as encrypted. This fails while another volume is unlocked.
        let _ = std::fs::remove_dir(ENCRYPTION_RUNTIME_DIR);
        Ok(())
    }
}

/// How a volume was unlocked in this boot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct UnlockRecord {
    /// The partition or array that holds the LUKS header.
    pub device: PathBuf,
    pub unlocked_by: UnlockedBy,
}

/// The results of the monitor's last check.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyReport {
    /// The ID of the recovery key that has been tested, by volume name.
    recovery_key_ids: BTreeMap<String, String>,
    /// The reason why one of the two keys does not work, by volume name.
    errors: BTreeMap<String, String>,
    /// The reason why an attached NoCloud seed still has secrets in clear text.
    exposed_seed: Option<String>,
}

fn runtime_file(name: &str) -> PathBuf {
    Path::new(ENCRYPTION_RUNTIME_DIR).join(format!("{name}.json"))
}

fn read_runtime_file<T: DeserializeOwned>(name: &str) -> Option<T> {
    serde_json::from_slice(&std::fs::read(runtime_file(name)).ok()?).ok()
}

fn write_runtime_file(name: &str, value: &impl Serialize) -> anyhow::Result<()> {
    let (path, bytes) = (runtime_file(name), serde_json::to_vec(value)?);
    durable::make_directories(Path::new(ENCRYPTION_RUNTIME_DIR))
        .and_then(|()| durable::write_atomically(&path, &bytes, 0o644))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Reads the active config's recovery key, which the agent renders on an encrypted machine.
pub(crate) fn configured_recovery_key() -> Option<MachineRecoveryKey> {
    let text = Secret::new(std::fs::read_to_string(RECOVERY_KEY_FILE).ok()?);
    let (hostname, key) = text.expose().split_once('\n')?;
    Some(MachineRecoveryKey {
        hostname: hostname.to_owned(),
        key: RecoveryKey::parse(key)?,
    })
}

/// Whether a system volume of the running machine is encrypted.
pub fn is_encrypted(volume: SystemVolume) -> bool {
    EncryptedVolume::System(volume).unlock_record().is_some()
}

/// The state of an unlocked volume, for the API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptedVolumeStatus {
    pub volume: EncryptedVolume,
    pub unlocked_by: UnlockedBy,
    /// The ID of the volume's only recovery key, once the monitor has tested it.
    pub recovery_key_id: Option<String>,
}

/// Lists the encrypted volumes that have been unlocked in this boot.
pub fn observe_encrypted_volumes() -> Vec<EncryptedVolumeStatus> {
    let report: KeyReport = read_runtime_file(REPORT_FILE).unwrap_or_default();
    let status = |volume: EncryptedVolume| {
        Some(EncryptedVolumeStatus {
            volume,
            unlocked_by: volume.unlock_record()?.unlocked_by,
            recovery_key_id: report.recovery_key_ids.get(volume.name()).cloned(),
        })
    };
    EncryptedVolume::ALL
        .into_iter()
        .filter_map(status)
        .collect()
}

/// Describes a key that failed its last test. The machine may then be locked at its next boot.
pub fn disk_key_failure() -> Option<String> {
    let (volume, why) = read_runtime_file::<KeyReport>(REPORT_FILE)?
        .errors
        .pop_last()?;
    Some(format!("the {volume} volume: {why}"))
}

/// Returns the conditions of the machine's encrypted volumes.
pub fn encryption_conditions() -> Vec<Condition> {
    let report = read_runtime_file(REPORT_FILE).unwrap_or_default();
    conditions_from(&observe_encrypted_volumes(), report)
}

fn conditions_from(volumes: &[EncryptedVolumeStatus], report: KeyReport) -> Vec<Condition> {
    let recovered = volumes
        .iter()
        .filter(|status| status.unlocked_by == UnlockedBy::RecoveryKey);
    let recovered = recovered.map(|status| {
        let message = "the TPM could not unlock this volume at boot, so the recovery key was used";
        Condition::new(
            ConditionKind::RecoveryKeyUsed,
            status.volume.name(),
            message,
        )
    });
    let errors = report.errors.into_iter();
    let errors = errors.map(|(name, why)| Condition::new(ConditionKind::DiskKeyFailed, name, why));
    let seed = report.exposed_seed;
    let seed = seed.map(|why| Condition::new(ConditionKind::SeedHasSecrets, "seed", why));
    recovered.chain(errors).chain(seed).collect()
}
