//! Assigns pod CIDRs to Nodes before a controller manager is running to do so.

use ipnet::IpNet;
use machine_plan::render::LEADER_ELECTED_COMPONENTS;
use serde_json::json;
use tokio::time::{Duration, Instant, timeout_at};

use super::{
    ClusterAccess, KubeApi, KubeClient, KubeError, NODES_PATH, NodeObject, ObjectList, PatchType,
    leases, node_path,
};
use crate::NodeError;

/// How long after acquiring the lease a request may still be sent. The API server gets the same
/// time to process it, so both end well before the lease expires.
const LEASE_SAFE_PERIOD: Duration = Duration::from_secs(leases::LEASE_DURATION_SECONDS / 3);

impl KubeApi {
    /// Assigns pod CIDRs to a Node while holding the controller manager's leader lease, so that the
    /// next leader sees them before it allocates any. The API server refuses to change a Node's
    /// existing CIDRs.
    pub async fn assign_pod_cidrs(
        &self,
        access: &ClusterAccess,
        name: &str,
        cidrs: &[IpNet],
        hostname: &str,
    ) -> Result<(), NodeError> {
        let fail = |why: String| NodeError::Kube {
            operation: "assign pod subnets to",
            object: format!("node {name}"),
            why,
        };
        let client = self.client(access).map_err(|e| fail(e.to_string()))?;
        let (lease, _) = LEADER_ELECTED_COMPONENTS[0];
        let deadline = Instant::now() + LEASE_SAFE_PERIOD;
        leases::acquire_lease(&client, lease, hostname)
            .await
            .map_err(|e| fail(e.to_string()))?;
        match try_assign(&client, name, cidrs, deadline).await {
            // The outcome is known, so the lease can be released.
            Ok(refused) => {
                let is_own_holder =
                    |holder: &str| holder == leases::agent_holder_identity(hostname);
                let released = leases::release_lease(&client, lease, is_own_holder).await;
                refused.map_or(Ok(()), Err).map_err(fail)?;
                released.map_err(|e| fail(e.to_string()))
            }
            // The outcome is unknown, so let the lease expire before anyone else leads.
            Err(why) => Err(fail(why.to_string())),
        }
    }
}

/// Patches the Node's pod CIDRs. Returns `Ok(Some(reason))` if they were certainly not assigned,
/// and an error if the outcome is unknown.
async fn try_assign(
    client: &KubeClient,
    name: &str,
    cidrs: &[IpNet],
    deadline: Instant,
) -> Result<Option<String>, KubeError> {
    let nodes = match timeout_at(deadline, client.get::<ObjectList<NodeObject>>(NODES_PATH)).await {
        Ok(Ok(nodes)) => nodes.items(),
        Ok(Err(why)) => return Ok(Some(why.to_string())),
        Err(_) => {
            return Ok(Some(
                "the API server did not list the nodes in time".to_owned(),
            ));
        }
    };
    let mut others = nodes.iter().filter(|node| node.metadata.name != name);
    let overlaps = |a: &IpNet, b: &IpNet| a.contains(b) || b.contains(a);
    let has_overlap = |node: &&NodeObject| {
        let assigned = node.to_observed_peer().pod_cidrs;
        assigned
            .iter()
            .any(|one| cidrs.iter().any(|other| overlaps(one, other)))
    };
    if let Some(other) = others.find(has_overlap) {
        let other = &other.metadata.name;
        return Ok(Some(format!(
            "node {other} now has an overlapping pod subnet"
        )));
    }
    if Instant::now() >= deadline {
        return Ok(Some(
            "too little time is left on the controller manager's lease to assign the pod subnets \
             safely"
                .to_owned(),
        ));
    }
    let patch = json!({ "spec": { "podCIDR": cidrs.first(), "podCIDRs": cidrs } });
    let path = format!(
        "{}?timeout={}s",
        node_path(name),
        LEASE_SAFE_PERIOD.as_secs()
    );
    match client.patch(&path, PatchType::Merge, &patch).await {
        Ok(()) => Ok(None),
        Err(KubeError::Refused { code, message }) if code < 500 => Ok(Some(message)),
        Err(why) => Err(why),
    }
}

#[cfg(test)]
mod tests;
