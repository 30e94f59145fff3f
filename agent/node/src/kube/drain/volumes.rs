//! Finds the volumes that still have to detach from a drained node.

use std::collections::BTreeSet;

use serde_json::Value;

use super::pods::PodDrainFields;
use crate::kube::{KubeClient, KubeError, node_path, percent_encode};

/// Returns the volumes that are attached to the node or in use there, except the CSI volumes of `remaining` pods.
pub(super) async fn list_volumes_awaiting_detach(
    client: &KubeClient,
    node: &str,
    remaining: &[PodDrainFields],
) -> Result<Vec<String>, KubeError> {
    let node: Value = client.get(&node_path(node)).await?;
    let list = |field: &str| node["status"][field].as_array().into_iter().flatten();
    let attached = list("volumesAttached").map(|volume| &volume["name"]);
    let names = attached
        .chain(list("volumesInUse"))
        .filter_map(Value::as_str);
    let mut volumes: BTreeSet<_> = names.map(str::to_owned).collect();
    let running = remaining.iter().filter(|pod| !pod.is_finished());
    for claim in running.flat_map(PodDrainFields::pvc_api_paths) {
        if volumes.is_empty() {
            break;
        }
        // If the lookup fails, the drain waits for this volume too, up to its limit.
        if let Some(name) = csi_volume(client, &claim).await {
            volumes.remove(&name);
        }
    }
    Ok(volumes.into_iter().collect())
}

/// Returns the name that a claim's CSI volume has in a node's status.
async fn csi_volume(client: &KubeClient, claim_path: &str) -> Option<String> {
    let claim: Value = client.get(claim_path).await.ok()?;
    let name = percent_encode(claim["spec"]["volumeName"].as_str()?);
    let volume: Value = client
        .get(&format!("/api/v1/persistentvolumes/{name}"))
        .await
        .ok()?;
    let csi = &volume["spec"]["csi"];
    let (driver, handle) = (csi["driver"].as_str()?, csi["volumeHandle"].as_str()?);
    Some(format!("kubernetes.io/csi/{driver}^{handle}"))
}
