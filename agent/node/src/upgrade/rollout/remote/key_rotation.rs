//! Queries and advances the key rotation of other machines. The rollout leader never sends a private key.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use machine_config::{RotationScope, SigningKeys};
use machine_plan::pki::key_rotation::{KeyRotationState, RotationPass};
use machine_plan::rollout::{
    ListedMachine, MachineProgress, MachineStatusReport, RequestOutcome, RotationProgress,
    RotationStep,
};
use machined_proto::v1;
use machined_proto::v1::key_rotation_service_client::KeyRotationServiceClient;
use machined_proto::v1::machine_service_client::MachineServiceClient;
use tonic::Code;

use super::{
    MachineTarget, OPERATION_TIMEOUT, QUERY_TIMEOUT, RemoteError, RolloutClient, fetch_report,
    status_message, target_of, with_timeout,
};

/// How many machines are queried at the same time for the gate of a pass.
const MAX_CONCURRENT_QUERIES: usize = 64;

impl RolloutClient {
    /// Sets the keys to which a key rotation takes the machines, from the leader's own ledger.
    #[must_use]
    pub fn with_new_keys(self, state: &KeyRotationState) -> Self {
        let scopes = state.scopes.iter().map(|(scope, rotation)| {
            let keys = rotation.new.iter();
            let public = keys.map(|(kind, key)| (*kind, key.without_private_key()));
            (*scope, public.collect())
        });
        Self {
            new_keys: Arc::new(scopes.collect()),
            ..self
        }
    }

    /// Queries a machine's status and its progress towards the new keys.
    pub(super) async fn query_key_rotation(
        &self,
        target: MachineTarget<'_>,
    ) -> Result<MachineStatusReport, RemoteError> {
        with_timeout(QUERY_TIMEOUT, async {
            let channel = self.connect(target).await?;
            let mut rotation = KeyRotationServiceClient::new(channel.clone());
            let scopes = match rotation
                .get_key_rotation(v1::GetKeyRotationRequest {})
                .await
            {
                Err(status) if status.code() == Code::Unimplemented => None,
                response => Some(response?.into_inner().scopes),
            };
            // Query the health last, so that the health is from after any restart.
            let mut client = MachineServiceClient::new(channel)
                .max_decoding_message_size(machined_proto::MESSAGE_LIMIT);
            let mut report = fetch_report(&mut client, target).await?;
            let progress = |status| progress_towards(&self.new_keys, status);
            report.rotation = scopes.map(|all| all.into_iter().filter_map(progress).collect());
            Ok(report)
        })
        .await
    }

    /// Queries the status and the rotation progress of all these machines.
    pub async fn query_key_rotations(
        &self,
        machines: Vec<ListedMachine>,
    ) -> BTreeMap<String, Result<MachineStatusReport, String>> {
        let query = |machine: ListedMachine| async move {
            let target = (machine.name.as_str(), machine.role, machine.address);
            let report = self.query_key_rotation(target).await;
            (machine.name, report.map_err(|error| error.to_string()))
        };
        let reports = stream::iter(machines).map(query);
        reports
            .buffer_unordered(MAX_CONCURRENT_QUERIES)
            .collect()
            .await
    }

    /// Requests that a machine enter a pass.
    pub async fn request_rotation_pass(
        &self,
        machine: &MachineProgress,
        step: RotationStep,
    ) -> RequestOutcome {
        let keys = self.new_keys.get(&step.scope).into_iter().flatten();
        let keys = keys.map(|(kind, key)| v1::SigningKey {
            kind: kind.field_name().to_owned(),
            public_pem: key.public.clone(),
            private_pem: Vec::new(),
            cross_certificates: key.history.cross_certificates.clone(),
            retired: key.history.retired.clone(),
        });
        let request = v1::AdvanceKeyRotationRequest {
            scope: step.scope.as_str().to_owned(),
            keys: keys.collect(),
            pass: step.pass.as_str().to_owned(),
        };
        let call = async {
            let channel = self.connect(target_of(machine)).await?;
            let mut client = KeyRotationServiceClient::new(channel);
            Ok(client.advance_key_rotation(request).await?)
        };
        match with_timeout(OPERATION_TIMEOUT, call).await {
            Ok(_) => RequestOutcome::Accepted,
            Err(RemoteError::Rpc(status)) if status.code() == Code::FailedPrecondition => {
                RequestOutcome::Refused(status_message(&status))
            }
            Err(why) => RequestOutcome::TransientFailure(format!(
                "the machine did not accept the request to {step}: {why}"
            )),
        }
    }
}

/// Returns a machine's progress in one scope, or `None` if its newest keys are not `new_keys`.
fn progress_towards(
    new_keys: &BTreeMap<RotationScope, SigningKeys>,
    status: v1::KeyRotationStatus,
) -> Option<(RotationScope, RotationProgress)> {
    let scope = RotationScope::parse(&status.scope)?;
    let keys = new_keys.get(&scope)?;
    let is_new = |own: &String| keys.values().any(|key| key.fingerprint() == *own);
    let progress = RotationProgress {
        pass: RotationPass::parse(&status.pass)?,
        pending: Some(status.pending).filter(|why| !why.is_empty()),
    };
    (status.fingerprints.iter().all(is_new)).then_some((scope, progress))
}
