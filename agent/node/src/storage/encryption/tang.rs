//! Keys that need both the machine's TPM and a Tang server.
//!
//! `exchange` is the Tang client, `slots` keeps a volume's header up to date, `early_network` connects
//! a locked machine, and `drivers` finds NICs that a locked machine cannot use.

pub(crate) mod drivers;
pub(crate) mod early_network;
mod exchange;
pub(crate) mod sealed_config;
pub(super) mod slots;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use data_encoding::HEXLOWER;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use machine_config::types::TangServer;
use machine_pki::Secret;
use machine_plan::storage::encryption::tang::NetworkFiles;
use serde::{Deserialize, Serialize};

use super::luks::LuksDevice;
use super::sealed::{Ciphertext, SealedText, derive_key};
use crate::host::tpm::SealedKey;
use exchange::TangBinding;

/// How long a machine waits for a server before it reports a failure, because its links may still be coming up.
pub(super) const LINK_WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The delay between two attempts to reach the servers.
pub(crate) const SERVER_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Every server has failed, for these reasons. Unlike a TPM failure, this is worth a long wait.
#[derive(Debug, thiserror::Error)]
#[error("no Tang server is available: {}", .0.join("; "))]
pub(crate) struct NoTangServer(Vec<String>);

/// Asks each server once, and returns as soon as one has its pinned key.
pub(super) async fn require_a_responding_server(
    servers: &[TangServer],
) -> Result<(), NoTangServer> {
    let mut attempts = FuturesUnordered::new();
    for server in servers {
        attempts.push(async move { (server.address, exchange::require_pinned_key(server).await) });
    }
    let mut reasons = Vec::new();
    while let Some((address, result)) = attempts.next().await {
        match result {
            Ok(()) => return Ok(()),
            Err(error) => reasons.push(format!("{address}: {error:#}")),
        }
    }
    Err(NoTangServer(reasons))
}

/// The data that is sealed to the TPM. Later releases must be able to read it.
#[derive(Serialize, Deserialize)]
struct TangRecord {
    network: NetworkFiles,
    /// The bindings by key slot.
    bindings: BTreeMap<u8, TangBinding>,
}

/// An unsealed [`TangRecord`], with the TPM's share of the passphrases.
pub(crate) struct TangKeys {
    sealed_key: SealedKey,
    tpm_secret: Secret,
    record: TangRecord,
}

impl TangKeys {
    /// Seals a new secret to the TPM. The result has no bindings.
    pub async fn generate(network: &NetworkFiles) -> anyhow::Result<Self> {
        let (sealed_key, tpm_secret) = Box::pin(SealedKey::generate()).await?;
        let record = TangRecord {
            network: network.clone(),
            bindings: BTreeMap::new(),
        };
        Ok(Self {
            sealed_key,
            tpm_secret,
            record,
        })
    }

    pub async fn unseal(sealed: &SealedText) -> anyhow::Result<Self> {
        let tpm_secret = Box::pin(sealed.key.unseal()).await?;
        let record = serde_json::from_str(sealed.text.decrypt(&tpm_secret)?.expose())?;
        Ok(Self {
            sealed_key: sealed.key.clone(),
            tpm_secret,
            record,
        })
    }

    pub fn seal(&self) -> anyhow::Result<SealedText> {
        let text = Secret::new(serde_json::to_string(&self.record)?);
        Ok(SealedText {
            key: self.sealed_key.clone(),
            text: Ciphertext::encrypt(&self.tpm_secret, &text)?,
        })
    }

    pub fn network(&self) -> &NetworkFiles {
        &self.record.network
    }

    /// Combines the TPM's secret with the result of an exchange with the binding's server.
    async fn passphrase(&self, binding: &TangBinding) -> anyhow::Result<Secret> {
        let shared = Box::pin(binding.recover()).await?;
        Ok(Secret::new(HEXLOWER.encode(
            derive_key(&self.tpm_secret, shared.expose()).as_ref(),
        )))
    }

    /// Queries all servers at once, and returns the first passphrase with its slot. With a `volume`,
    /// skips passphrases that do not open it.
    pub async fn first_passphrase(
        &self,
        volume: Option<&LuksDevice>,
    ) -> anyhow::Result<(u8, Secret)> {
        ensure!(
            !self.record.bindings.is_empty(),
            "no Tang server has been bound since the TPM changed"
        );
        let mut attempts = FuturesUnordered::new();
        for (slot, binding) in &self.record.bindings {
            attempts.push(self.try_binding(*slot, binding, volume));
        }
        let mut reasons = Vec::new();
        while let Some(result) = attempts.next().await {
            match result {
                Ok(found) => return Ok(found),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(NoTangServer(reasons).into())
    }

    async fn try_binding(
        &self,
        slot: u8,
        binding: &TangBinding,
        volume: Option<&LuksDevice>,
    ) -> Result<(u8, Secret), String> {
        let address = binding.server.address;
        let describe = move |error: anyhow::Error| format!("{address}: {error:#}");
        let passphrase = self.passphrase(binding).await.map_err(describe)?;
        if let Some(luks) = volume {
            luks.open_slot(None, slot, &passphrase)
                .await
                .map_err(describe)?;
        }
        Ok((slot, passphrase))
    }
}
