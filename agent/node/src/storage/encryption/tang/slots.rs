//! Tests a volume's Tang slots, and runs the steps that `machine_plan` chooses for them.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use machine_config::types::TangServer;
use machine_pki::{RecoveryKey, Secret};
use machine_plan::storage::encryption::tang::{
    ObservedTangHeader, TANG_SLOTS, TangSettings, TangSlotState, TangStep, next_tang_step,
};

use super::exchange::{PublicKey, TangBinding, advertised_keys};
use super::{NoTangServer, TangKeys, drivers};
use crate::storage::encryption::luks::LuksDevice;
use crate::storage::encryption::sealed::SealedText;

/// More steps than any header needs. Reaching the limit means that a step has no effect.
const MAX_STEPS: usize = 40;

/// The result of testing the config's servers on one volume.
#[derive(Debug, Default)]
pub(crate) struct TangReport {
    /// The thumbprints of the servers that have opened the volume.
    pub thumbprints: Vec<String>,
    pub errors: BTreeMap<SocketAddr, String>,
}

impl TangReport {
    pub fn require_a_server(&self) -> anyhow::Result<()> {
        if self.thumbprints.is_empty() {
            let reasons = self
                .errors
                .iter()
                .map(|(address, why)| format!("{address}: {why}"));
            return Err(NoTangServer(reasons.collect()).into());
        }
        Ok(())
    }
}

/// One pass over a volume's header. A server that has failed is not queried again in the same pass.
pub(crate) struct TangSlots<'a> {
    luks: &'a LuksDevice,
    settings: &'a TangSettings,
    recovery_key: &'a RecoveryKey,
    keys: TangKeys,
    /// New bindings that are not in the header yet.
    unbound: Vec<TangBinding>,
    /// The passphrase of each responding server of the config, by its binding's digest.
    passphrases: BTreeMap<String, Secret>,
    /// The exchange keys of each server whose advertisement has been verified.
    advertised: BTreeMap<SocketAddr, Vec<PublicKey>>,
    report: TangReport,
}

impl<'a> TangSlots<'a> {
    /// Unseals the bindings, and queries the servers. The recovery key must open the volume.
    pub async fn load(
        luks: &'a LuksDevice,
        settings: &'a TangSettings,
        recovery_key: &'a RecoveryKey,
    ) -> anyhow::Result<Self> {
        ensure!(
            luks.uses_tang().await?,
            "the volume was encrypted for the TPM alone, and needs a reset to use Tang"
        );
        let keys = match luks.tang_token().await? {
            Some(sealed) => unseal_or_replace(&sealed, settings).await,
            None => TangKeys::generate(&settings.network).await,
        };
        let keys = keys.context(
            "the next boot will ask for the recovery key, because the TPM is not working",
        )?;
        let mut slots = Self {
            luks,
            settings,
            recovery_key,
            keys,
            unbound: Vec::new(),
            passphrases: BTreeMap::new(),
            advertised: BTreeMap::new(),
            report: TangReport::default(),
        };
        for server in &settings.servers {
            if let Err(error) = Box::pin(slots.query(server)).await {
                slots
                    .report
                    .errors
                    .insert(server.address, format!("{error:#}"));
            }
        }
        Ok(slots)
    }

    async fn query(&mut self, server: &TangServer) -> anyhow::Result<()> {
        drivers::check_route(server.address)?;
        let advertised = advertised_keys(server).await;
        if let Ok(keys) = &advertised {
            self.advertised.insert(server.address, keys.clone());
        }
        let stored = self
            .keys
            .record
            .bindings
            .values()
            .find(|binding| binding.server == *server && self.is_wanted(binding))
            .cloned();
        let Some(binding) = stored else {
            advertised?;
            let binding = TangBinding::create(server).await?;
            self.recover(&binding).await?;
            self.unbound.push(binding);
            return Ok(());
        };
        self.recover(&binding).await?;
        advertised.map(drop).context(
            "this machine still uses a key that the server may have retired, so do not delete \
             that key yet",
        )
    }

    async fn recover(&mut self, binding: &TangBinding) -> anyhow::Result<()> {
        let passphrase = self.keys.passphrase(binding).await?;
        self.passphrases
            .insert(binding.secret_digest.clone(), passphrase);
        Ok(())
    }

    /// The thumbprint pins only the signing key, so a server can retire an exchange key without a config change.
    fn is_wanted(&self, binding: &TangBinding) -> bool {
        let advertised = self.advertised.get(&binding.server.address);
        self.settings.servers.contains(&binding.server)
            && advertised.is_none_or(|keys| keys.contains(&binding.server_key))
    }

    /// Runs every step, and returns the result of testing each server.
    pub async fn reconcile(mut self) -> anyhow::Result<TangReport> {
        for _ in 0..MAX_STEPS {
            if self.run_next_step().await?.is_none() {
                return Ok(self.report);
            }
        }
        bail!("a Tang key was stored, but does not unlock the volume")
    }

    /// Observes the header and changes it once. Returns `None` if no step was needed.
    pub async fn run_next_step(&mut self) -> anyhow::Result<Option<TangStep>> {
        let Some(step) = next_tang_step(&self.observe().await?) else {
            return Ok(None);
        };
        tracing::info!(
            "changing the LUKS header of {}: {step:?}",
            self.luks.path().display()
        );
        match step {
            TangStep::Bind(slot) => {
                let binding = self
                    .unbound
                    .pop()
                    .context("no Tang server is left to bind")?;
                self.keys.record.bindings.insert(slot, binding);
                self.store().await?;
            }
            TangStep::AddKey(slot) => {
                let new = self
                    .passphrase_of(slot)
                    .context("the key slot has no passphrase")?;
                self.luks
                    .add_passphrase(slot, self.recovery_key.passphrase(), new)
                    .await?;
            }
            TangStep::RemoveKey(slot) => self.luks.remove_slot(slot).await?,
            TangStep::ForgetBinding(slot) => {
                self.keys.record.bindings.remove(&slot);
                self.store().await?;
            }
            TangStep::RemoveTpmKey => self.luks.remove_tpm_slots().await?,
            TangStep::StoreNetwork => {
                self.keys.record.network.clone_from(&self.settings.network);
                self.store().await?;
            }
        }
        Ok(Some(step))
    }

    async fn store(&self) -> anyhow::Result<()> {
        self.luks.store_tang_token(&self.keys).await
    }

    fn passphrase_of(&self, slot: u8) -> Option<&Secret> {
        self.passphrases
            .get(&self.keys.record.bindings.get(&slot)?.secret_digest)
    }

    async fn observe(&mut self) -> anyhow::Result<ObservedTangHeader> {
        let metadata = self.luks.metadata().await?;
        let (mut slots, mut thumbprints) = (BTreeMap::new(), Vec::new());
        for slot in TANG_SLOTS {
            let has_key = metadata.has_slot(slot);
            let Some(binding) = self.keys.record.bindings.get(&slot) else {
                // The previous TPM may return, so its slots stay until a server can replace them.
                if has_key && !self.passphrases.is_empty() {
                    slots.insert(slot, TangSlotState::Unusable);
                }
                continue;
            };
            let is_wanted = self.is_wanted(binding);
            let state = match (is_wanted, has_key, self.passphrase_of(slot)) {
                (false, true, _) => TangSlotState::Retired,
                (false, false, _) => TangSlotState::RetiredAndEmpty,
                (true, _, None) => TangSlotState::ServerFailed,
                (true, false, Some(_)) => TangSlotState::Empty,
                (true, true, Some(passphrase)) => {
                    let opened = self.luks.open_slot(None, slot, passphrase).await;
                    opened.map_or(TangSlotState::Unusable, |()| TangSlotState::Works)
                }
            };
            if state == TangSlotState::Works {
                thumbprints.push(binding.server.thumbprint.clone());
            }
            slots.insert(slot, state);
        }
        self.report.thumbprints = thumbprints;
        Ok(ObservedTangHeader {
            slots,
            has_unbound_server: !self.unbound.is_empty(),
            has_tpm_slot: metadata.has_tpm_slot(),
            network_differs: self.keys.record.network != self.settings.network,
        })
    }
}

async fn unseal_or_replace(
    sealed: &SealedText,
    settings: &TangSettings,
) -> anyhow::Result<TangKeys> {
    if let Ok(keys) = TangKeys::unseal(sealed).await {
        return Ok(keys);
    }
    let new = TangKeys::generate(&settings.network).await?;
    // The TPM may have recovered since the first attempt.
    Ok(TangKeys::unseal(sealed).await.unwrap_or(new))
}
