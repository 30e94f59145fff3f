//! The header of a volume with Tang servers. One LUKS2 token has all its bindings, so they change atomically.

use anyhow::Context;
use machine_config::MachineRecoveryKey;
use machine_pki::{RecoveryKey, Secret};
use machine_plan::storage::encryption::UnlockedBy;
use machine_plan::storage::encryption::tang::TangSettings;
use serde_json::json;

use super::{KEY_DERIVATION, LuksDevice};
use crate::storage::encryption::sealed::SealedText;
use crate::storage::encryption::tang::slots::{TangReport, TangSlots};
use crate::storage::encryption::tang::{TangKeys, early_network};

/// The size of one copy of the header. The sealed key does not fit into the default of 16 KiB.
pub(super) const HEADER_BYTES: u64 = 512 << 10;

const TOKEN_ID: u8 = 29;

impl LuksDevice {
    /// Writes a new header that never has a slot for the TPM alone, and tests its keys.
    pub async fn format_with_tang(
        &self,
        label: &str,
        key: &MachineRecoveryKey,
        settings: &TangSettings,
    ) -> anyhow::Result<()> {
        let keys = TangKeys::generate(&settings.network).await?;
        let size = format!("--luks2-metadata-size={HEADER_BYTES}");
        self.format_with_recovery_key(label, key, &[&size]).await?;
        self.store_tang_token(&keys).await?;
        self.reconcile_tang_keys(settings, &key.key)
            .await?
            .require_a_server()
    }

    /// Gives each server that responds a tested slot. The recovery key must open the volume.
    pub async fn reconcile_tang_keys(
        &self,
        settings: &TangSettings,
        key: &RecoveryKey,
    ) -> anyhow::Result<TangReport> {
        let slots = Box::pin(TangSlots::load(self, settings, key)).await?;
        Box::pin(slots.reconcile()).await
    }

    /// Opens the volume with the TPM, and with a Tang server if the header has any. `starts_network` is
    /// for a machine whose agent has not configured the network yet.
    pub async fn open_automatically(
        &self,
        name: Option<&str>,
        starts_network: bool,
    ) -> anyhow::Result<UnlockedBy> {
        // A foreign token that cannot be parsed must not lock a volume that needs only the TPM.
        let Ok(Some(sealed)) = self.tang_token().await else {
            return self.open_with_tpm(name).await.map(|()| UnlockedBy::Tpm);
        };
        let keys = TangKeys::unseal(&sealed).await?;
        if starts_network {
            early_network::start(keys.network()).await;
        }
        let (slot, passphrase) = keys.first_passphrase(Some(self)).await?;
        self.open_slot(name, slot, &passphrase).await?;
        Ok(UnlockedBy::TpmAndTang)
    }

    /// Returns a passphrase that can authorize a new recovery key, or `None` on a volume without Tang.
    pub(super) async fn tang_passphrase(&self) -> anyhow::Result<Option<Secret>> {
        const FAILED: &str =
            "the recovery key in the config does not unlock the volume, and cannot be added";
        let Some(sealed) = self.tang_token().await? else {
            return Ok(None);
        };
        let keys = TangKeys::unseal(&sealed).await.context(FAILED)?;
        let (_, passphrase) = keys.first_passphrase(Some(self)).await.context(FAILED)?;
        Ok(Some(passphrase))
    }

    /// Checks the header's size, so that a volume whose token was removed gets no slot for the TPM alone.
    pub async fn uses_tang(&self) -> anyhow::Result<bool> {
        let size: u64 = self.metadata().await?.config.json_size.parse()?;
        Ok(size == HEADER_BYTES - 4096)
    }

    pub async fn tang_token(&self) -> anyhow::Result<Option<SealedText>> {
        let token = self.metadata().await?.tokens.remove(&TOKEN_ID);
        Ok(token.and_then(|token| token.sealed_bindings))
    }

    pub async fn store_tang_token(&self, keys: &TangKeys) -> anyhow::Result<()> {
        let sealed = keys.seal()?;
        let token =
            json!({"type": "machined-tang", "keyslots": [], "sealedBindings": sealed}).to_string();
        let id = format!("--token-id={TOKEN_ID}");
        let options = [id.as_str(), "--token-replace", "--json-file=-"];
        let stored = self
            .cryptsetup(&["token", "import"], &options, &token)
            .await;
        stored
            .map(drop)
            .context("cannot store the Tang servers and the network in the LUKS header")
    }

    /// Opens the volume with one slot. Without a name, only tests the passphrase.
    pub async fn open_slot(
        &self,
        name: Option<&str>,
        slot: u8,
        passphrase: &Secret,
    ) -> anyhow::Result<()> {
        let slot = format!("--key-slot={slot}");
        let options = ["--disable-external-tokens", "--key-file=-", slot.as_str()];
        self.open(name, &options, passphrase.expose()).await
    }

    pub async fn add_passphrase(
        &self,
        slot: u8,
        existing: &Secret,
        new: &Secret,
    ) -> anyhow::Result<()> {
        let slot_option = format!("--new-key-slot={slot}");
        let options = [
            ["--disable-external-tokens", slot_option.as_str()],
            KEY_DERIVATION,
        ]
        .concat();
        // Without key files, cryptsetup reads one line for each passphrase.
        let input = Secret::new([existing.expose(), "\n", new.expose(), "\n"].concat());
        let added = self
            .cryptsetup(&["luksAddKey"], &options, input.expose())
            .await;
        added
            .map(drop)
            .with_context(|| format!("cannot add key slot {slot}"))
    }
}
