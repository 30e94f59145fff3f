//! Reads the PodDisruptionBudgets, and finds the drains that they would block for good.

use machine_plan::kube::budgets::{BlockedDrain, KubeObject, blocked_drain, pods_of_budget};

use super::{CACHED_NODES_PATH, KubeClient, KubeError, ObjectList, percent_encode};

const CACHED_BUDGETS_PATH: &str = "/apis/policy/v1/poddisruptionbudgets?resourceVersion=0";

/// Returns the nodes that each budget keeps from being drained. Needs a control plane's client.
pub async fn list_blocked_drains(client: &KubeClient) -> Result<Vec<BlockedDrain>, KubeError> {
    let list = async |path: &str| {
        let objects = client.get::<ObjectList<KubeObject>>(path).await;
        objects.map(ObjectList::items)
    };
    let (budgets, nodes) = (
        list(CACHED_BUDGETS_PATH).await?,
        list(CACHED_NODES_PATH).await?,
    );
    let mut blocked = Vec::new();
    for budget in &budgets {
        if let Some((namespace, selector)) = pods_of_budget(budget) {
            let path = format!(
                "/api/v1/namespaces/{namespace}/pods?resourceVersion=0&labelSelector={}",
                percent_encode(&selector)
            );
            blocked.extend(blocked_drain(budget, &list(&path).await?, &nodes));
        }
    }
    Ok(blocked)
}
