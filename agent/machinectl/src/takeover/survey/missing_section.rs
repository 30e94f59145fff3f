//! Detects a cluster file that has a running cluster's imported keys, but no `cluster.takeover`.

use machine_cluster::kube_objects::is_machined_node;
use machine_cluster::plan::{Action, Blocker, BlockerKind, Plan};
use serde_json::Value;

use crate::cluster_file::ClusterFile;
use crate::takeover::live::KubeClient;

/// Blocks the creation of a cluster if the endpoint accepts the file's keys and lists old Nodes.
pub(crate) async fn block_second_cluster(file: &ClusterFile, plan: &mut Plan) {
    let adds_machines = plan
        .steps
        .iter()
        .any(|step| matches!(step.action, Action::Enrol | Action::Bootstrap));
    // A new cluster with generated CAs does not wait for an endpoint that cannot respond yet.
    if plan.is_running || !adds_machines || !file.secrets.may_be_imported() {
        return;
    }
    if let Some(blocker) = list_nodes(file).await.as_deref().and_then(blocker_for) {
        plan.blockers
            .retain(|other| other.kind != BlockerKind::NeedsBootstrap);
        plan.blockers.insert(0, blocker);
    }
}

async fn list_nodes(file: &ClusterFile) -> Option<Vec<Value>> {
    let url = file.control_plane_config()?.control_plane_endpoint().url();
    let kube = KubeClient::from_secrets(&file.secrets, &url).ok()?;
    kube.list("/api/v1/nodes").await.ok()
}

fn blocker_for(nodes: &[Value]) -> Option<Blocker> {
    nodes
        .iter()
        .any(|node| !is_machined_node(node))
        .then(|| Blocker {
            kind: BlockerKind::TakeoverBootstrap,
            machine: None,
            message: "a cluster with these keys already runs at cluster.controlPlaneEndpoint, but \
                      the file has no cluster.takeover"
                .to_owned(),
            next: "to join that cluster, restore cluster.takeover; for a separate cluster, use \
                   new secrets and another endpoint"
                .to_owned(),
        })
}
