//! Queries and upgrades the Kubernetes and etcd minor versions of other machines.

use std::time::Duration;

use machine_plan::minors::{Has, Minors, Raise, Runs};
use machine_plan::rollout::{Answer, Machine, Options};
use machined_proto::v1;
use machined_proto::v1::machine_service_client::MachineServiceClient;
use tonic::Code;
use tonic::transport::Channel;

use super::{Machines, ORDERED, PREPARED, at, told, within};

/// How often to check whether the pre-upgrade etcd backup has finished.
const AGAIN: Duration = Duration::from_secs(5);

fn request(raise: Raise, mode: v1::RaiseMode) -> v1::RaiseMinorRequest {
    v1::RaiseMinorRequest {
        part: raise.part.word().to_owned(),
        minor: raise.minor.into(),
        mode: mode.into(),
        ..Default::default()
    }
}

/// Queries a machine's minor versions. Returns `None` if its agent does not implement the call.
pub(super) async fn ask(
    client: &mut MachineServiceClient<Channel>,
) -> Result<Option<Minors>, String> {
    let said = match client.get_minors(v1::GetMinorsRequest {}).await {
        Err(status) if status.code() == Code::Unimplemented => return Ok(None),
        said => said.map_err(told)?.into_inner(),
    };
    let minor = |minor: u32| u16::try_from(minor).ok().filter(|minor| *minor > 0);
    let all = |minors: Vec<u32>| minors.into_iter().filter_map(minor).collect();
    let part = |one: v1::PartMinor| {
        Some((
            one.part.parse().ok()?,
            Runs {
                desired: minor(one.desired)?,
                answers: minor(one.answers),
            },
        ))
    };
    Ok(Some(Minors {
        has: Has {
            kubernetes: all(said.kubernetes),
            etcd: all(said.etcd),
        },
        parts: said.parts.into_iter().filter_map(part).collect(),
        went_back: Some(said.went_back).filter(|why| !why.is_empty()),
    }))
}

pub(super) async fn against(
    client: &mut MachineServiceClient<Channel>,
    raise: Raise,
) -> Result<Vec<String>, String> {
    let said = client.raise_minor(request(raise, v1::RaiseMode::Ask)).await;
    Ok(said.map_err(told)?.into_inner().refused)
}

impl Machines {
    async fn raise_minor(
        &self,
        machine: &Machine,
        request: v1::RaiseMinorRequest,
    ) -> Result<v1::RaiseMinorResponse, String> {
        within(ORDERED, async {
            Ok(self
                .client(at(machine))
                .await?
                .raise_minor(request)
                .await
                .map_err(told)?
                .into_inner())
        })
        .await
    }

    /// Runs a machine's preflight checks for a minor version upgrade, and waits for the etcd backup
    /// that precedes the upgrade.
    pub async fn prepare_raise(&self, machine: &Machine, raise: Raise, generation: u64) -> Answer {
        let prepared = async {
            loop {
                let said = self
                    .raise_minor(machine, request(raise, v1::RaiseMode::Prepare))
                    .await?;
                if let Some(answer) = refused(&said).or(said
                    .waits
                    .is_empty()
                    .then_some(Answer::Prepared(generation)))
                {
                    return Ok(answer);
                }
                tokio::time::sleep(AGAIN).await;
            }
        };
        within(PREPARED, prepared)
            .await
            .unwrap_or_else(|why| Answer::NotNow(format!("cannot prepare the machine for {raise}: {why}")))
    }

    /// Requests that a machine upgrade one component to the next minor version.
    pub async fn raise(&self, machine: &Machine, raise: Raise, options: &Options) -> Answer {
        let request = v1::RaiseMinorRequest {
            drain_seconds: options.drain_seconds,
            budget_seconds: options.budget_seconds,
            max_grace_seconds: options.max_grace_seconds,
            ..request(raise, v1::RaiseMode::Raise)
        };
        match self.raise_minor(machine, request).await {
            Ok(said) if said.waits.is_empty() => refused(&said).unwrap_or(Answer::Accepted),
            Ok(said) => Answer::NotNow(said.waits),
            Err(why) => Answer::NotNow(format!("the machine did not accept the minor version upgrade request: {why}")),
        }
    }
}

fn refused(said: &v1::RaiseMinorResponse) -> Option<Answer> {
    (!said.refused.is_empty()).then(|| Answer::Refused(said.refused.join("; ")))
}
