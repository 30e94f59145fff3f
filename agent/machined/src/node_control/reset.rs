//! Implements the API's actions for a reset: inspecting the disks and deleting a Node object.

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_config::MachineConfig;
use machine_node::kube::{KubeApi, KubeClient};
use machine_node::provision::reset::{self, node::NodeSummary};
use machine_plan::provision::reset::StorageInventory;

use super::RealNodeControl;
use crate::api::control::ResetControl;

impl ResetControl for RealNodeControl {
    fn storage(&self, config: MachineConfig) -> BoxFuture<'_, StorageInventory> {
        async move { reset::observe_storage(&config, &self.systemd).await }.boxed()
    }

    fn delete_node(&self, name: String, operation_id: String) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            let client = self.node_admin_client()?;
            Ok(reset::node::delete_node_if_marked_reset(&client, &name, &operation_id).await?)
        }
        .boxed()
    }

    fn delete_node_if_not_ready(&self, name: String) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            let client = self.node_admin_client()?;
            Ok(reset::node::delete_node_if_not_ready(&client, &name).await?)
        }
        .boxed()
    }

    fn list_nodes(&self) -> BoxFuture<'_, anyhow::Result<Vec<NodeSummary>>> {
        async move { Ok(reset::node::list_node_summaries(&self.node_admin_client()?).await?) }
            .boxed()
    }
}

impl RealNodeControl {
    fn node_admin_client(&self) -> anyhow::Result<KubeClient> {
        let entry = self.ledger.active_config();
        let entry = entry.filter(|entry| entry.bundle.config.role().is_control_plane());
        let entry =
            entry.context("only a control plane machine can list or delete Kubernetes Nodes")?;
        Ok(KubeApi::default().client(&machine_node::kube::access::cluster_access(&entry))?)
    }
}
