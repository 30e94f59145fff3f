//! The worker pools in `diff` and `apply`. Only the control planes connect to the members.

use machine_cluster::survey::PoolMember;
use machine_plan::rollout::POOL_ROLLOUT_NAME;
use machined_proto::v1;

use super::config_rollout::has_finished;
use super::execute::Executor;
use crate::client::connection::ApiConnection;
use crate::failure::{Failure, FailureKind};
use crate::operations::pools::list_pools;
use crate::operations::rollout::{ControlPlaneClient, require_done};
use crate::options::rollout::RolloutWaitArgs;

/// A second rollout covers the members that have joined with the old template during the first.
const MAX_ROLLOUTS: usize = 3;

pub(super) async fn query_members(link: &ApiConnection) -> Result<Vec<PoolMember>, Failure> {
    let members = list_pools(link).await?.into_iter().flat_map(|pool| {
        pool.members.into_iter().map(move |member| PoolMember {
            pool: pool.name.clone(),
            is_ready: member.ready,
            has_current_template: member.has_current_template,
            os_version: member.os_version.parse().ok(),
            kubelet_minor: u16::try_from(member.kubelet_minor)
                .ok()
                .filter(|minor| *minor > 0),
            admitted: jiff::Timestamp::from_millisecond(member.admitted_ms).unwrap_or_default(),
            name: member.name,
        })
    });
    Ok(members.collect())
}

impl Executor<'_> {
    /// Follows config rollouts until every Ready member has its pool's template.
    pub(super) async fn update_pools(&self) -> Result<(), Failure> {
        let mut control_planes = ControlPlaneClient::for_whole_context(self.new_session());
        for _ in 0..MAX_ROLLOUTS {
            let start = async || Box::pin(self.start_pool_rollout(&mut control_planes)).await;
            let Some(started) = Box::pin(self.retry_after_pool_rollout(start)).await? else {
                break;
            };
            crate::tell!(
                "config rollout started; it continues if you disconnect. Follow it with: machinectl rollout status"
            );
            let follow = RolloutWaitArgs {
                wait: true,
                timeout: self.args.rollout_timeout,
            };
            let followed = Box::pin(control_planes.follow(started, follow));
            let ended = Box::pin(self.while_contacting_machines(followed)).await?;
            require_done(&ended).map_err(|failure| {
                failure.with_next_step(
                    "correct the pool's config, and run machinectl apply again; new members \
                    get the failed template until then",
                )
            })?;
        }
        Ok(())
    }

    /// Runs `start`, which starts a rollout. The control planes may have started an automatic pool
    /// rollout since the survey, and then refuse any other. In that case, follows the pool rollout
    /// and runs `start` again.
    pub(super) async fn retry_after_pool_rollout<T>(
        &self,
        mut start: impl AsyncFnMut() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let refusal = match start().await {
            Err(failure) if failure.kind == FailureKind::Refused => failure,
            result => return result,
        };
        let mut control_planes = ControlPlaneClient::for_whole_context(self.new_session());
        let latest = control_planes.latest_rollout().await.ok();
        let Some(automatic) =
            latest.filter(|latest| latest.by == POOL_ROLLOUT_NAME && !has_finished(latest))
        else {
            return Err(refusal);
        };
        crate::tell!(
            "waiting for the rollout that the control planes have started for the pool members"
        );
        let follow = RolloutWaitArgs {
            wait: true,
            timeout: self.args.rollout_timeout,
        };
        // If a member reverts its template, the plan's step for the pools tries again and reports that.
        let followed = Box::pin(control_planes.follow(automatic, follow));
        Box::pin(self.while_contacting_machines(followed)).await?;
        start().await
    }

    /// Returns `None` if every Ready member has its pool's template.
    pub(super) async fn start_pool_rollout(
        &self,
        control_planes: &mut ControlPlaneClient,
    ) -> Result<Option<v1::Rollout>, Failure> {
        let mut request = v1::StartPoolRolloutRequest::default();
        request.options = Some(self.config_rollout_options());
        let call = async |link: &ApiConnection| {
            let mut client = link.pool_client();
            link.await_slow_response(
                "start the rollout for the pools",
                client.start_pool_rollout(request.clone()),
            )
            .await
        };
        let response = control_planes.call_any(call).await?;
        if response.refused.is_empty() {
            return Ok(response.rollout);
        }
        let message = format!(
            "the pool members cannot get their templates:\n  {}",
            response.refused.join("\n  ")
        );
        Err(Failure::refused(message)
            .with_next_step("correct the pool's config, or replace those members"))
    }
}
