//! Warns if a PodDisruptionBudget would block one of the plan's drains for good.

use machine_cluster::plan::Plan;
use machine_cluster::survey::{Survey, SurveyedMachine};
use machined_proto::v1::ListBlockedDrainsRequest;

use super::ManagedCluster;
use super::survey::query_any;

/// Queries a control plane only if the plan drains a node, because the query lists many pods.
pub(super) async fn warnings(
    cluster: &ManagedCluster,
    survey: &Survey,
    plan: &Plan,
) -> Vec<String> {
    let mut nodes = survey.nodes.iter().flatten();
    if !nodes.any(|node| plan.drains(&node.name)) {
        return Vec::new();
    }
    let is_control_plane = |machine: &SurveyedMachine| machine.role.is_control_plane();
    let blocked = query_any(cluster, &survey.machines, is_control_plane, async |link| {
        let mut client = link.gate_client();
        let call = client.list_blocked_drains(ListBlockedDrainsRequest::default());
        match link.await_response("check the drains", call).await {
            Err(failure) if failure.unimplemented => Ok(Vec::new()),
            response => Ok(response?.drains),
        }
    });
    let mut blocked = match Box::pin(blocked).await {
        Ok(blocked) => blocked,
        Err(why) => return vec![format!("cannot check the PodDisruptionBudgets: {why}")],
    };
    blocked.retain_mut(|drain| {
        drain.nodes.retain(|node| plan.drains(node));
        !drain.nodes.is_empty()
    });
    let warnings = blocked.iter().map(|drain| {
        format!(
            "the drain of {} will not finish: {}; change the budget or add capacity first",
            drain.nodes.join(", "),
            drain.reason
        )
    });
    warnings.collect()
}
