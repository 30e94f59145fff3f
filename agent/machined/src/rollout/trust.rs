//! Decides whether the stored rollout record can be trusted, using [`RecordTrustCheck`]. For an unsealed
//! record, checks whether a control plane runs an older agent that does not seal records.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use machine_node::kube::KubeClient;
use machine_node::ledger::ConfigEntry;
use machine_node::upgrade::rollout::record::StoredRollout;
use machine_node::upgrade::rollout::{RolloutClient, cluster};
use machine_node::upgrade::trial;
use machine_plan::formats::api_states::RolloutPhase;
use machine_plan::rollout::{
    AUTHENTICATED_ROLLOUT_RECORDS_FEATURE, RecordTrust, RecordTrustCheck, Rollout,
};

/// The control planes are queried at most this often, because listing all nodes is expensive.
const QUERY_INTERVAL: Duration = Duration::from_secs(30);

pub(super) const UNTRUSTED_RECORD_MESSAGE: &str = "the rollout record has no valid seal, so the rollout is not executed. Unless a control plane \
 with an older agent is restarting, the record was changed outside machinectl. Remove it, and \
 start the rollout again: kubectl -n kube-system delete configmap machined-rollout";

pub(super) struct RolloutRecordVerifier {
    check: RecordTrustCheck,
    /// When the control planes were last queried, and whether any of them runs an agent that does
    /// not seal records.
    older_agent: Option<(Instant, bool)>,
}

impl Default for RolloutRecordVerifier {
    fn default() -> Self {
        Self {
            check: RecordTrustCheck::new(trial::running_version_if_upgraded_by_older_agent()),
            older_agent: None,
        }
    }
}

impl RolloutRecordVerifier {
    /// Whether this control plane may act on the stored record.
    pub async fn is_trusted(
        &mut self,
        entry: &Arc<ConfigEntry>,
        client: &KubeClient,
        stored: Option<&StoredRollout>,
    ) -> anyhow::Result<bool> {
        let open = stored.filter(|stored| stored.rollout.needs_leader());
        if self
            .check
            .evaluate_record_seal(open.map(|open| (&open.rollout, open.sealed)))
            == RecordTrust::Trusted
        {
            return Ok(true);
        }
        match self.older_agent {
            Some((queried_at, found)) if queried_at.elapsed() < QUERY_INTERVAL => Ok(found),
            _ => {
                let found = has_older_agent(entry, client).await?;
                self.older_agent = Some((Instant::now(), found));
                Ok(found)
            }
        }
    }
}

/// Whether any control plane runs an agent that does not seal rollout records. The addresses come
/// from the Node objects, because the record is not trusted.
async fn has_older_agent(entry: &Arc<ConfigEntry>, client: &KubeClient) -> anyhow::Result<bool> {
    let (machines, listing) = (
        RolloutClient::new(entry)?,
        cluster::list_machines(client, Vec::new()).await?,
    );
    let listed = listing.machines.iter();
    let responses = listed
        .filter(|machine| machine.role.is_control_plane())
        .map(|machine| {
            machines.supports_feature(
                (&machine.name, machine.role, machine.address),
                AUTHENTICATED_ROLLOUT_RECORDS_FEATURE,
            )
        });
    Ok(join_all(responses)
        .await
        .iter()
        .any(|supported| matches!(supported, Ok(false))))
}

/// Marks an untrusted rollout as held, with an explanation, for status output.
pub(super) fn mark_held_as_untrusted(mut rollout: Rollout) -> Rollout {
    (rollout.phase, rollout.message) = (RolloutPhase::Held, UNTRUSTED_RECORD_MESSAGE.to_owned());
    rollout
}
