//! Protects a first config with both the TPM and Tang while it waits for the encrypted volumes.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context, bail};
use futures_util::future::join_all;
use machine_config::types::TangServer;
use machine_pki::Secret;
use machine_plan::storage::encryption::tang::{TANG_SLOTS, TangSettings};
use serde::{Deserialize, Serialize};

use super::exchange::TangBinding;
use super::{
    LINK_WAIT_TIMEOUT, NoTangServer, SERVER_RETRY_INTERVAL, TangKeys, drivers, early_network,
};
use crate::storage::encryption::sealed::{Ciphertext, SealedText};

#[derive(Serialize, Deserialize)]
pub(crate) struct TangSealedText {
    keys: SealedText,
    /// One copy of the text for each binding, encrypted with that binding's passphrase.
    copies: BTreeMap<u8, Ciphertext>,
}

impl TangSealedText {
    pub async fn seal(text: &Secret, settings: &TangSettings) -> anyhow::Result<Self> {
        let mut keys = TangKeys::generate(&settings.network).await?;
        let mut copies = BTreeMap::new();
        let bindings = bind_available_servers(&settings.servers).await?;
        for (slot, binding) in TANG_SLOTS.zip(bindings) {
            let passphrase = keys.passphrase(&binding).await;
            let passphrase = passphrase.with_context(|| {
                format!("cannot use the Tang server {}", binding.server.address)
            })?;
            copies.insert(slot, Ciphertext::encrypt(&passphrase, text)?);
            keys.record.bindings.insert(slot, binding);
        }
        Ok(Self {
            keys: keys.seal()?,
            copies,
        })
    }

    /// Starts the sealed network, and tries each server once.
    pub async fn unseal(&self) -> anyhow::Result<Secret> {
        let keys = TangKeys::unseal(&self.keys).await?;
        early_network::start(keys.network()).await;
        let (slot, passphrase) = keys.first_passphrase(None).await?;
        self.copies
            .get(&slot)
            .context("the sealed config is damaged")?
            .decrypt(&passphrase)
    }
}

/// Fails with advice for the operator unless one of the servers has its pinned key.
pub(crate) async fn require_a_server(servers: &[TangServer]) -> anyhow::Result<()> {
    bind_available_servers(servers).await.map(drop)
}

async fn bind_available_servers(servers: &[TangServer]) -> anyhow::Result<Vec<TangBinding>> {
    let deadline = Instant::now() + LINK_WAIT_TIMEOUT;
    loop {
        let (mut bindings, mut reasons) = (Vec::new(), Vec::new());
        let attempts: Vec<_> = servers.iter().map(TangBinding::create).collect();
        let results = join_all(attempts).await;
        for (server, created) in servers.iter().zip(results) {
            match drivers::check_route(server.address).and(created) {
                Ok(binding) => bindings.push(binding),
                Err(error) => reasons.push(format!("{}: {error:#}", server.address)),
            }
        }
        if !bindings.is_empty() {
            return Ok(bindings);
        }
        if Instant::now() >= deadline {
            bail!(
                "{}\nnext: check machine.encryption.servers, and that the machine reaches a \
                 server before it has a config, without a NIC driver from an extension",
                NoTangServer(reasons)
            );
        }
        tokio::time::sleep(SERVER_RETRY_INTERVAL).await;
    }
}
