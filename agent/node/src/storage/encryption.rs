//! Adapters for LUKS2 volumes. `machine_plan::storage::encryption` decides how their key slots change.
//!
//! `luks` runs `cryptsetup` and `systemd-cryptenroll`, `unlock` opens a volume at boot, and `monitor`
//! is the `machined-disk-keys.service` that keeps both keys working. The agent may not open disks,
//! so this module reads the results from files in `/run`.

pub(crate) mod luks;
mod monitor;
pub(crate) mod sealed;
pub(crate) mod seed;
pub(crate) mod tang;
#[cfg(test)]
mod tests;
pub(crate) mod unlock;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context;
use futures_util::future::BoxFuture;
use machine_config::{ConfigBundle, MachineRecoveryKey, NetworkSettings};
use machine_pki::{RecoveryKey, Secret};
use machine_plan::render::{RECOVERY_KEY_FILE, TANG_SETTINGS_FILE, tang_settings};
use machine_plan::storage::encryption::UnlockedBy;
use machine_plan::storage::encryption::tang::TangSettings;
use machine_plan::storage::layout::SystemVolume;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::conditions::{Condition, ConditionKind};
use crate::durable;
use crate::paths::ENCRYPTION_RUNTIME_DIR;
use crate::storage::system_disks::{current_layout, tang_marker};
use luks::LuksDevice;
pub use monitor::run_disk_key_monitor;
pub use tang::drivers::check_nics_for_tang;
use tang::{LINK_WAIT_TIMEOUT, NoTangServer, SERVER_RETRY_INTERVAL};

/// The file in which the monitor stores its [`KeyReport`].
const REPORT_FILE: &str = "keys";

/// The keys that a config requires for each encrypted volume, besides the TPM's.
#[derive(Clone, PartialEq)]
pub(crate) struct DiskKeys {
    pub recovery: MachineRecoveryKey,
    pub tang: Option<TangSettings>,
}

impl DiskKeys {
    /// Returns `None` if the config has no disk encryption.
    pub fn from_config(bundle: &ConfigBundle, seed_network: &NetworkSettings) -> Option<Self> {
        Some(Self {
            recovery: bundle.disk_recovery_key()?.clone(),
            tang: tang_settings(&bundle.config, seed_network),
        })
    }

    /// Reads the active config's keys. Returns `None` until the agent has rendered all of them.
    pub fn read_rendered() -> Option<Self> {
        let tang = if current_layout().tang {
            Some(serde_json::from_slice(&std::fs::read(TANG_SETTINGS_FILE).ok()?).ok()?)
        } else {
            None
        };
        Some(Self {
            recovery: configured_recovery_key()?,
            tang,
        })
    }
}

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

    pub(crate) async fn store_unlock_record(
        self,
        luks: &LuksDevice,
        unlocked_by: UnlockedBy,
    ) -> anyhow::Result<()> {
        if unlocked_by != UnlockedBy::Tpm && luks.uses_tang().await? {
            durable::make_directories(Path::new(ENCRYPTION_RUNTIME_DIR))?;
            durable::write_atomically(&tang_marker(self.name()), b"", 0o644)?;
        }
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
    pub(crate) async fn create_on(self, device: &Path, keys: &DiskKeys) -> anyhow::Result<PathBuf> {
        let luks = LuksDevice::new(device);
        let create = async {
            let name = self.mapper_name();
            match &keys.tang {
                Some(settings) => {
                    tang::sealed_config::require_a_server(&settings.servers).await?;
                    luks.format_with_tang(&name, &keys.recovery, settings)
                        .await?;
                }
                None => luks.format(&name, &keys.recovery).await?,
            }
            let unlocked_by = open_when_links_are_up(&luks, &name).await?;
            self.store_unlock_record(&luks, unlocked_by).await
        };
        // The explicit type keeps this deeply nested future out of the types of all callers.
        let create: BoxFuture<'_, anyhow::Result<()>> = Box::pin(create);
        create
            .await
            .with_context(|| format!("cannot encrypt the {} volume", self.name()))?;
        Ok(self.decrypted_device())
    }

    /// Unlocks the volume with the TPM and its Tang servers or, failing that, with `key`. Asks nobody.
    pub(crate) async fn open_unattended(
        self,
        device: &Path,
        key: Option<&RecoveryKey>,
    ) -> anyhow::Result<PathBuf> {
        let (luks, name) = (LuksDevice::new(device), self.mapper_name());
        let opened = match (open_when_links_are_up(&luks, &name).await, key) {
            (Ok(unlocked_by), _) => Ok(unlocked_by),
            (Err(_), Some(key)) => {
                let opened = luks.open_with_key(Some(&name), key).await;
                opened.map(|()| UnlockedBy::RecoveryKey)
            }
            (Err(error), None) => Err(error),
        };
        let unlocked_by =
            opened.with_context(|| format!("cannot unlock the {} volume", self.name()))?;
        self.store_unlock_record(&luks, unlocked_by).await?;
        Ok(self.decrypted_device())
    }

    /// Locks the volume if it is unlocked. Fails if it is mounted.
    pub(crate) async fn close(self) -> anyhow::Result<()> {
        if self.decrypted_device().exists() {
            luks::close(&self.mapper_name()).await?;
        }
        crate::files::remove_per_boot_note(&runtime_file(self.name()))?;
        crate::files::remove_per_boot_note(&tang_marker(self.name()))?;
        // The directory marks the machine as encrypted. This fails while another volume is unlocked.
        let _ = std::fs::remove_dir(ENCRYPTION_RUNTIME_DIR);
        Ok(())
    }
}

/// Opens a volume on a machine whose network has just been configured.
fn open_when_links_are_up<'a>(
    luks: &'a LuksDevice,
    name: &'a str,
) -> BoxFuture<'a, anyhow::Result<UnlockedBy>> {
    let deadline = Instant::now() + LINK_WAIT_TIMEOUT;
    Box::pin(async move {
        loop {
            match luks.open_automatically(Some(name), false).await {
                Err(error) if error.is::<NoTangServer>() && Instant::now() < deadline => {
                    tokio::time::sleep(SERVER_RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    })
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
#[serde(rename_all = "camelCase", default)]
struct KeyReport {
    /// The ID of the recovery key that has been tested, by volume name.
    recovery_key_ids: BTreeMap<String, String>,
    /// The reason why one of the two keys does not work, by volume name.
    errors: BTreeMap<String, String>,
    /// The reason why an attached NoCloud seed still has secrets in clear text.
    exposed_seed: Option<String>,
    /// The thumbprints of the Tang servers that have been tested, by volume name.
    tang_thumbprints: BTreeMap<String, Vec<String>>,
    /// The reason why a Tang server needs attention, by its address.
    tang_errors: BTreeMap<String, String>,
    /// Whether the config has changed the Tang servers or the network since the last check.
    tang_change_pending: bool,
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
fn configured_recovery_key() -> Option<MachineRecoveryKey> {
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
    /// The thumbprints of the Tang servers that opened the volume in the monitor's last check.
    pub tang_thumbprints: Vec<String>,
}

impl EncryptedVolumeStatus {
    /// Returns the API's `unlocked_by`. Only `tpm+tang` is followed by the thumbprints, because clients
    /// compare the older values as a whole.
    pub fn unlock_description(&self) -> String {
        let mut words = vec![self.unlocked_by.as_str()];
        if self.unlocked_by == UnlockedBy::TpmAndTang {
            words.extend(self.tang_thumbprints.iter().map(String::as_str));
        }
        words.join(" ")
    }
}

/// Lists the encrypted volumes that have been unlocked in this boot.
pub fn observe_encrypted_volumes() -> Vec<EncryptedVolumeStatus> {
    let report: KeyReport = read_runtime_file(REPORT_FILE).unwrap_or_default();
    let status = |volume: EncryptedVolume| {
        Some(EncryptedVolumeStatus {
            volume,
            unlocked_by: volume.unlock_record()?.unlocked_by,
            recovery_key_id: report.recovery_key_ids.get(volume.name()).cloned(),
            tang_thumbprints: report
                .tang_thumbprints
                .get(volume.name())
                .cloned()
                .unwrap_or_default(),
        })
    };
    EncryptedVolume::ALL
        .into_iter()
        .filter_map(status)
        .collect()
}

/// Describes a key that failed its last test. The machine may then be locked at its next boot.
pub fn disk_key_failure() -> Option<String> {
    let mut report: KeyReport = read_runtime_file(REPORT_FILE)?;
    if report.tang_change_pending {
        return Some(
            "the volumes until the new network and Tang settings have been tested, which takes \
             about a minute"
                .to_owned(),
        );
    }
    let (volume, why) = report.errors.pop_last()?;
    Some(format!("the {volume} volume: {why}"))
}

/// Asks the Tang servers now, because the monitor's last test may be an hour old. Describes the
/// failure if none that has unlocked the volumes responds with its pinned key.
pub async fn tang_outage() -> Option<String> {
    let mut servers = DiskKeys::read_rendered()?.tang?.servers;
    let report: KeyReport = read_runtime_file(REPORT_FILE).unwrap_or_default();
    let by_volume = || report.tang_thumbprints.values();
    servers.retain(|server| by_volume().all(|tested| tested.contains(&server.thumbprint)));
    let error = tang::require_a_responding_server(&servers).await.err()?;
    Some(format!("the volumes: {error}"))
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
        let message =
            "this volume could not be unlocked automatically at boot, so the recovery key was used";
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
    let servers = report.tang_errors.into_iter();
    let servers =
        servers.map(|(address, why)| Condition::new(ConditionKind::TangServerFailed, address, why));
    recovered.chain(errors).chain(servers).chain(seed).collect()
}
