//! Queries and upgrades the Kubernetes and etcd minor versions of other machines.

use std::time::Duration;

use machine_plan::rollout::{MachineProgress, RequestOutcome, RolloutSettings};
use machine_plan::upgrade::minor_versions::{
    BundledMinorVersions, DesiredAndRunningMinor, MinorUpgrade, MinorVersionStatus,
};
use machined_proto::v1;
use machined_proto::v1::machine_service_client::MachineServiceClient;
use tonic::Code;
use tonic::transport::Channel;

use super::{
    OPERATION_TIMEOUT, PREPARE_TIMEOUT, RemoteError, RolloutClient, target_of, with_timeout,
};

/// How often to check whether the pre-upgrade etcd backup has finished.
const BACKUP_POLL_INTERVAL: Duration = Duration::from_secs(5);

fn upgrade_request(upgrade: MinorUpgrade, mode: v1::RaiseMode) -> v1::RaiseMinorRequest {
    v1::RaiseMinorRequest {
        part: upgrade.part.as_str().to_owned(),
        minor: upgrade.minor.into(),
        mode: mode.into(),
        ..Default::default()
    }
}

/// Queries a machine's minor versions. Returns `None` if its agent does not implement the call.
pub(super) async fn query_minor_versions(
    client: &mut MachineServiceClient<Channel>,
) -> Result<Option<MinorVersionStatus>, RemoteError> {
    let response = match client.get_minors(v1::GetMinorsRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => return Ok(None),
        response => response?.into_inner(),
    };
    let minor = |minor: u32| u16::try_from(minor).ok().filter(|minor| *minor > 0);
    let all = |minors: Vec<u32>| minors.into_iter().filter_map(minor).collect();
    let part = |one: v1::PartMinor| {
        Some((
            one.part.parse().ok()?,
            DesiredAndRunningMinor {
                desired: minor(one.desired)?,
                reported: minor(one.answers),
            },
        ))
    };
    Ok(Some(MinorVersionStatus {
        bundled: BundledMinorVersions {
            kubernetes: all(response.kubernetes),
            etcd: all(response.etcd),
        },
        components: response.parts.into_iter().filter_map(part).collect(),
        rollback_reason: Some(response.went_back).filter(|why| !why.is_empty()),
    }))
}

pub(super) async fn run_minor_upgrade_preflight(
    client: &mut MachineServiceClient<Channel>,
    upgrade: MinorUpgrade,
) -> Result<Vec<String>, RemoteError> {
    let response = client
        .raise_minor(upgrade_request(upgrade, v1::RaiseMode::Ask))
        .await;
    Ok(response?.into_inner().refused)
}

impl RolloutClient {
    async fn call_raise_minor(
        &self,
        machine: &MachineProgress,
        request: v1::RaiseMinorRequest,
    ) -> Result<v1::RaiseMinorResponse, RemoteError> {
        with_timeout(OPERATION_TIMEOUT, async {
            Ok(self
                .client(target_of(machine))
                .await?
                .raise_minor(request)
                .await?
                .into_inner())
        })
        .await
    }

    /// Runs a machine's preflight checks for a minor version upgrade, and waits for the etcd backup
    /// that precedes the upgrade.
    pub async fn prepare_minor_upgrade(
        &self,
        machine: &MachineProgress,
        upgrade: MinorUpgrade,
        generation: u64,
    ) -> RequestOutcome {
        let prepared = async {
            loop {
                let response = self
                    .call_raise_minor(machine, upgrade_request(upgrade, v1::RaiseMode::Prepare))
                    .await?;
                if let Some(outcome) = refusal_of(&response).or(response
                    .waits
                    .is_empty()
                    .then_some(RequestOutcome::Prepared(generation)))
                {
                    return Ok(outcome);
                }
                tokio::time::sleep(BACKUP_POLL_INTERVAL).await;
            }
        };
        with_timeout(PREPARE_TIMEOUT, prepared)
            .await
            .unwrap_or_else(|why| {
                RequestOutcome::TransientFailure(format!(
                    "cannot complete the preflight checks and the etcd backup for {upgrade}: {why}"
                ))
            })
    }

    /// Requests that a machine upgrade one component to the next minor version.
    pub async fn request_minor_upgrade(
        &self,
        machine: &MachineProgress,
        upgrade: MinorUpgrade,
        options: &RolloutSettings,
    ) -> RequestOutcome {
        let request = v1::RaiseMinorRequest {
            drain_seconds: options.drain_seconds,
            budget_seconds: options.budget_seconds,
            max_grace_seconds: options.max_grace_seconds,
            ..upgrade_request(upgrade, v1::RaiseMode::Raise)
        };
        match self.call_raise_minor(machine, request).await {
            Ok(response) if response.waits.is_empty() => {
                refusal_of(&response).unwrap_or(RequestOutcome::Accepted)
            }
            Ok(response) => RequestOutcome::TransientFailure(response.waits),
            Err(why) => RequestOutcome::TransientFailure(format!(
                "the machine did not accept the minor version upgrade request: {why}"
            )),
        }
    }
}

fn refusal_of(response: &v1::RaiseMinorResponse) -> Option<RequestOutcome> {
    (!response.refused.is_empty()).then(|| RequestOutcome::Refused(response.refused.join("; ")))
}
