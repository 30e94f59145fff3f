//! Sends extensions to the machines of a rollout.

use anyhow::Context;
use machine_plan::extensions::{ExtensionSet, choose_builds};
use machine_plan::rollout::{MachineProgress, RequestOutcome};
use tonic::Code;

use super::{OPERATION_TIMEOUT, PREPARE_TIMEOUT, RolloutClient, target_of, with_timeout};
use crate::extensions::{ExtensionPeer, ExtensionStore};
use crate::pki::signer;

impl RolloutClient {
    /// Connects to the extension service of a control plane, by its address.
    pub async fn connect_extension_peer(&self, host: &str) -> anyhow::Result<ExtensionPeer> {
        let secrets = self
            .entry
            .bundle
            .secrets
            .as_ref()
            .context("the config has no secrets")?;
        let connection =
            signer::connect_machine_api((host, machined_proto::PORT), secrets, &self.identity);
        Ok(ExtensionPeer::new(&connection.await?))
    }

    /// Sends a machine the rollout's `builds` that its config names. For any other name of which the
    /// machine has no build of this level, sends the newest in the store.
    pub async fn send_extensions(
        &self,
        machine: &MachineProgress,
        store: &ExtensionStore,
        level: &str,
        builds: &ExtensionSet,
    ) -> Result<(), RequestOutcome> {
        let stored = store.list();
        if builds.is_empty() && stored.iter().all(|build| build.level != level) {
            return Ok(());
        }
        let sent = async {
            let channel = with_timeout(OPERATION_TIMEOUT, self.connect(target_of(machine))).await?;
            let mut peer = ExtensionPeer::from_channel(channel);
            let listed = peer.list().await?;
            let wanted = listed.status.unwrap_or_default().wanted;
            let newest = choose_builds(&wanted, level, &stored, &ExtensionSet::default());
            let newest = newest.unwrap_or_else(|missing| missing.found);
            for name in &wanted {
                let has_any = listed
                    .files
                    .iter()
                    .any(|file| file.name == *name && file.level == level);
                if let Some(id) = builds
                    .0
                    .get(name)
                    .or(newest.0.get(name).filter(|_| !has_any))
                {
                    let has_file = listed.files.iter().any(|file| file.id == *id);
                    peer.send(id, has_file, store).await.map_err(|error| {
                        let message = format!("cannot send the extension {name}: {error}");
                        error.context(message)
                    })?;
                }
            }
            anyhow::Ok(())
        };
        let sent = tokio::time::timeout(PREPARE_TIMEOUT, Box::pin(sent)).await;
        let sent = sent.context("timed out sending the extensions").flatten();
        sent.map_err(|error| match error.downcast_ref::<tonic::Status>() {
            Some(status) if status.code() == Code::FailedPrecondition => {
                RequestOutcome::Refused(error.to_string())
            }
            _ => RequestOutcome::TransientFailure(error.to_string()),
        })
    }
}
