//! Reads and changes a LUKS2 header, with `cryptsetup` and `systemd-cryptenroll`.
//!
//! Keys are passed on standard input, so they never appear in a command line or a file.

mod with_tang;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use machine_config::{Architecture, MachineRecoveryKey};
use machine_pki::RecoveryKey;
use machine_plan::storage::encryption::{
    KeySlotStep, RECOVERY_SLOTS, RecoverySlotState, TpmSlotState, next_recovery_key_step,
    next_tpm_step,
};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::sealed::SealedText;
use crate::host::tpm::TPM_TIMEOUT;
use crate::host::{programs, tpm};

/// The signatures of the two copies of a LUKS2 header, with their offsets. A volume with Tang servers
/// has a larger header.
const HEADER_SIGNATURES: [(u64, &[u8; 6]); 3] = [
    (0, b"LUKS\xba\xbe"),
    (16 << 10, b"SKUL\xba\xbe"),
    (with_tang::HEADER_BYTES, b"SKUL\xba\xbe"),
];

/// The keys are random, so a slow key derivation adds no security. The default, Argon2, may need
/// 1 GiB of memory.
const KEY_DERIVATION: [&str; 2] = ["--pbkdf=pbkdf2", "--pbkdf-force-iterations=1000"];

/// dm-crypt's work queues add latency to every sync of etcd. Discards keep SSDs fast and thin disks
/// small, and reveal only which blocks are unused.
const OPEN_OPTIONS: [&str; 3] = [
    "--perf-no_read_workqueue",
    "--perf-no_write_workqueue",
    "--allow-discards",
];

const TPM_TOKEN_TYPE: &str = "systemd-tpm2";
const USE_TPM: [&str; 3] = ["--token-only", "--token-type", TPM_TOKEN_TYPE];

/// The type of the LUKS2 token that describes a recovery key. The token's number is that of its slot.
const RECOVERY_TOKEN_TYPE: &str = "machined-recovery";

/// More steps than any header needs. Reaching the limit means that a step has no effect.
const MAX_STEPS: usize = 6;

/// The parts of `cryptsetup luksDump --dump-json-metadata` that describe the keys.
#[derive(Deserialize)]
pub(super) struct HeaderMetadata {
    keyslots: BTreeMap<u8, IgnoredAny>,
    tokens: BTreeMap<u8, LuksToken>,
    config: HeaderConfig,
}

#[derive(Deserialize)]
struct HeaderConfig {
    /// The header's size in bytes, without its first 4 KiB.
    json_size: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LuksToken {
    r#type: String,
    /// Empty once the token's slot has been removed.
    keyslots: Vec<String>,
    #[serde(default)]
    hostname: String,
    #[serde(default)]
    key_id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sealed_bindings: Option<SealedText>,
}

impl HeaderMetadata {
    pub fn has_slot(&self, slot: u8) -> bool {
        self.keyslots.contains_key(&slot)
    }

    pub fn has_tpm_slot(&self) -> bool {
        self.tokens_in_use(TPM_TOKEN_TYPE).next().is_some()
    }

    fn tokens_in_use<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = (&'a u8, &'a LuksToken)> {
        let tokens = self.tokens.iter();
        tokens.filter(move |(_, token)| token.r#type == kind && !token.keyslots.is_empty())
    }
}

/// Identifies a recovery key that a header accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecoveryKeyLabel {
    pub hostname: String,
    pub key_id: String,
}

/// A partition or array that holds a LUKS2 volume.
#[derive(Debug, Clone)]
pub(crate) struct LuksDevice(PathBuf);

/// Whether a device has either copy of a LUKS2 header.
pub(crate) fn has_luks_header(device: &Path) -> anyhow::Result<bool> {
    let read = || {
        let (file, mut found) = (File::open(device)?, [0; 6]);
        for (offset, signature) in HEADER_SIGNATURES {
            file.read_exact_at(&mut found, offset)?;
            if found == *signature {
                return Ok(true);
            }
        }
        std::io::Result::Ok(false)
    };
    read().with_context(|| format!("cannot read {}", device.display()))
}

/// Removes a device-mapper device.
pub(super) async fn close(name: &str) -> anyhow::Result<()> {
    programs::run("cryptsetup", &["close", name], "", TPM_TIMEOUT)
        .await
        .map(drop)
}

impl LuksDevice {
    /// Resolves symlinks, because a volume's link points to the decrypted device once it is unlocked.
    pub fn new(device: &Path) -> Self {
        Self(device.canonicalize().unwrap_or_else(|_| device.to_owned()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Runs `cryptsetup ACTION DEVICE ARGUMENTS`.
    async fn cryptsetup(
        &self,
        action: &[&str],
        arguments: &[&str],
        input: &str,
    ) -> anyhow::Result<String> {
        let device = self.0.display().to_string();
        let arguments = [&["--batch-mode"], action, &[&device], arguments].concat();
        tpm::run("cryptsetup", &arguments, input).await
    }

    async fn cryptenroll(&self, arguments: &[&str], input: &str) -> anyhow::Result<()> {
        let device = self.0.display().to_string();
        let arguments = [arguments, &[&device]].concat();
        tpm::run("systemd-cryptenroll", &arguments, input)
            .await
            .map(drop)
    }

    /// Writes a new header, and tests both of its keys. Rescue systems show the label.
    pub async fn format(&self, label: &str, key: &MachineRecoveryKey) -> anyhow::Result<()> {
        self.format_with_recovery_key(label, key, &[]).await?;
        self.reconcile_tpm_key(&key.key).await
    }

    async fn format_with_recovery_key(
        &self,
        label: &str,
        key: &MachineRecoveryKey,
        extra_options: &[&str],
    ) -> anyhow::Result<()> {
        let slot = format!("--key-slot={}", RECOVERY_SLOTS[0]);
        let options = [
            "--type=luks2",
            "--cipher=aes-xts-plain64",
            "--key-size=512",
            "--sector-size=4096",
            "--key-file=-",
            "--label",
            label,
            &slot,
        ];
        let options = [&options[..], &KEY_DERIVATION, extra_options].concat();
        self.cryptsetup(&["luksFormat"], &options, key.key.passphrase().expose())
            .await?;
        self.reconcile_recovery_key(key).await
    }

    /// Opens the volume under a device-mapper name. Without a name, only tests the key.
    async fn open(
        &self,
        name: Option<&str>,
        key_options: &[&str],
        input: &str,
    ) -> anyhow::Result<()> {
        let mut arguments = vec![name.unwrap_or("--test-passphrase")];
        if name.is_some() {
            // dm-crypt keeps the AES implementation that it finds first. Not every CPU has this one.
            let module = match Architecture::NATIVE {
                Architecture::X86_64 => "aesni_intel",
                Architecture::Arm64 => "aes_ce_blk",
            };
            let _ = programs::run("modprobe", &[module], "", TPM_TIMEOUT).await;
            arguments.extend(OPEN_OPTIONS);
        }
        arguments.extend(key_options);
        self.cryptsetup(&["open"], &arguments, input)
            .await
            .map(drop)
    }

    pub async fn open_with_tpm(&self, name: Option<&str>) -> anyhow::Result<()> {
        ensure!(tpm::is_present(), "no TPM 2.0 was found");
        self.open(name, &USE_TPM, "")
            .await
            .context("the TPM did not release the key")
    }

    pub async fn open_with_key(&self, name: Option<&str>, key: &RecoveryKey) -> anyhow::Result<()> {
        self.open_with_key_and_options(name, key, &[]).await
    }

    async fn open_with_key_and_options(
        &self,
        name: Option<&str>,
        key: &RecoveryKey,
        options: &[&str],
    ) -> anyhow::Result<()> {
        // cryptsetup would otherwise try the TPM first, and accept any key.
        let options = [&["--disable-external-tokens", "--key-file=-"], options].concat();
        self.open(name, &options, key.passphrase().expose()).await
    }

    pub(super) async fn metadata(&self) -> anyhow::Result<HeaderMetadata> {
        let text = self
            .cryptsetup(&["luksDump"], &["--dump-json-metadata"], "")
            .await;
        let text =
            text.with_context(|| format!("cannot read the LUKS header of {}", self.0.display()))?;
        serde_json::from_str(&text).context("cannot parse the output of cryptsetup luksDump")
    }

    /// Lists the recovery keys that the header accepts. Fails if the header is damaged.
    pub async fn recovery_key_labels(&self) -> anyhow::Result<Vec<RecoveryKeyLabel>> {
        let metadata = self.metadata().await?;
        let labels = metadata
            .tokens_in_use(RECOVERY_TOKEN_TYPE)
            .map(|(_, token)| RecoveryKeyLabel {
                hostname: token.hostname.clone(),
                key_id: token.key_id.clone(),
            });
        Ok(labels.collect())
    }

    async fn observe_tpm_slot(&self) -> anyhow::Result<TpmSlotState> {
        let has_slot = self.metadata().await?.has_tpm_slot();
        if has_slot && self.open_with_tpm(None).await.is_ok() {
            return Ok(TpmSlotState::Works);
        }
        Ok(match tpm::check_works().await {
            Err(error) => TpmSlotState::TpmUnavailable(format!("{error:#}")),
            Ok(()) if !has_slot => TpmSlotState::Missing,
            // The TPM may have recovered since the first attempt.
            Ok(()) if self.open_with_tpm(None).await.is_ok() => TpmSlotState::Works,
            Ok(()) => TpmSlotState::Stale,
        })
    }

    async fn observe_recovery_slots(
        &self,
        key: &MachineRecoveryKey,
    ) -> anyhow::Result<[RecoverySlotState; 2]> {
        let metadata = self.metadata().await?;
        let mut states = [RecoverySlotState::Empty; 2];
        for (slot, state) in RECOVERY_SLOTS.into_iter().zip(&mut states) {
            if !metadata.keyslots.contains_key(&slot) {
                continue;
            }
            let option = format!("--key-slot={slot}");
            let opens = self
                .open_with_key_and_options(None, &key.key, &[&option])
                .await;
            let is_labelled = metadata
                .tokens_in_use(RECOVERY_TOKEN_TYPE)
                .any(|(number, token)| {
                    *number == slot
                        && token.key_id == key.key.id()
                        && token.hostname == key.hostname
                });
            *state = match opens {
                Ok(()) if is_labelled => RecoverySlotState::ConfigKey,
                Ok(()) => RecoverySlotState::ConfigKeyWithoutLabel,
                Err(_) => RecoverySlotState::OtherKey,
            };
        }
        Ok(states)
    }

    /// Observes the header and runs the next step that makes `key` its only recovery key. Returns
    /// `None` if no step was needed.
    pub(super) async fn run_next_recovery_key_step(
        &self,
        key: &MachineRecoveryKey,
    ) -> anyhow::Result<Option<KeySlotStep>> {
        let slots = self.observe_recovery_slots(key).await?;
        // Using the TPM takes up to a second, and is needed only to add a key.
        let step = match next_recovery_key_step(slots, &TpmSlotState::Missing) {
            Ok(step) => step,
            Err(_) => {
                let state = match self.tang_passphrase().await? {
                    Some(_) => TpmSlotState::Works,
                    None => self.observe_tpm_slot().await?,
                };
                next_recovery_key_step(slots, &state)?
            }
        };
        if let Some(step) = step {
            self.run_step(step, &key.key, &key.hostname).await?;
        }
        Ok(step)
    }

    /// Observes the header and runs the next step that lets the TPM open the volume. Returns `None`
    /// if no step was needed.
    pub(super) async fn run_next_tpm_step(
        &self,
        key: &RecoveryKey,
    ) -> anyhow::Result<Option<KeySlotStep>> {
        ensure!(
            !self.uses_tang().await?,
            "a volume with Tang servers must not open with the TPM alone"
        );
        let step = next_tpm_step(&self.observe_tpm_slot().await?)?;
        if let Some(step) = step {
            let tested = self.open_with_key(None, key).await;
            tested.context(
                "cannot enrol the TPM, because the recovery key does not unlock the volume",
            )?;
            self.run_step(step, key, "").await?;
        }
        Ok(step)
    }

    /// Makes `key` the only recovery key, and tests it.
    pub async fn reconcile_recovery_key(&self, key: &MachineRecoveryKey) -> anyhow::Result<()> {
        for _ in 0..MAX_STEPS {
            if self.run_next_recovery_key_step(key).await?.is_none() {
                return Ok(());
            }
        }
        bail!("the recovery key was stored, but does not unlock the volume")
    }

    /// Enrols the TPM unless it already opens the volume, and tests it.
    pub async fn reconcile_tpm_key(&self, key: &RecoveryKey) -> anyhow::Result<()> {
        for _ in 0..MAX_STEPS {
            if self.run_next_tpm_step(key).await?.is_none() {
                return Ok(());
            }
        }
        bail!("the TPM was enrolled, but does not unlock the volume")
    }

    pub(super) async fn remove_slot(&self, slot: u8) -> anyhow::Result<()> {
        self.cryptsetup(&["luksKillSlot"], &[&slot.to_string()], "")
            .await
            .map(drop)
    }

    pub(super) async fn remove_tpm_slots(&self) -> anyhow::Result<()> {
        self.cryptenroll(&["--wipe-slot=tpm2"], "").await
    }

    async fn run_step(
        &self,
        step: KeySlotStep,
        key: &RecoveryKey,
        hostname: &str,
    ) -> anyhow::Result<()> {
        tracing::info!("changing the LUKS header of {}: {step:?}", self.0.display());
        let passphrase = key.passphrase().expose();
        match step {
            KeySlotStep::AddRecoveryKey(slot) => {
                if let Some(existing) = self.tang_passphrase().await? {
                    return self.add_passphrase(slot, &existing, key.passphrase()).await;
                }
                let slot = format!("--new-key-slot={slot}");
                let options = [&["--new-keyfile=-", &slot][..], &USE_TPM, &KEY_DERIVATION].concat();
                let added = self.cryptsetup(&["luksAddKey"], &options, passphrase).await;
                added.map(drop).context("cannot add the recovery key")
            }
            KeySlotStep::LabelRecoveryKey(slot) => {
                let token = serde_json::to_string(&LuksToken {
                    r#type: RECOVERY_TOKEN_TYPE.to_owned(),
                    keyslots: vec![slot.to_string()],
                    hostname: hostname.to_owned(),
                    key_id: key.id(),
                    sealed_bindings: None,
                })?;
                let options = [
                    &format!("--token-id={slot}"),
                    "--token-replace",
                    "--json-file=-",
                ];
                let labelled = self
                    .cryptsetup(&["token", "import"], &options, &token)
                    .await;
                labelled
                    .map(drop)
                    .context("cannot record the recovery key's ID")
            }
            KeySlotStep::RemoveRecoveryKey(slot) => self
                .remove_slot(slot)
                .await
                .context("cannot remove the previous recovery key"),
            KeySlotStep::RemoveTpmKey => {
                let removed = self.remove_tpm_slots().await;
                removed.context("cannot remove the previous TPM's key")
            }
            KeySlotStep::EnrolTpm => self
                .cryptenroll(&tpm::ENROL_OPTIONS, passphrase)
                .await
                .context("cannot enrol the TPM"),
        }
    }
}
