//! Implements the API's actions for a reset: inspecting the disks and deleting a Node object.

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_config::MachineConfig;
use machine_node::kube::KubeApi;
use machine_node::provision::reset;
use machine_plan::reset::StorageInventory;

use super::RealNodeControl;
use crate::api::control::ResetControl;

impl ResetControl for RealNodeControl {
    fn storage(&self, config: MachineConfig) -> BoxFuture<'_, StorageInventory> {
        async move { reset::observe_storage(&config, &self.systemd).await }.boxed()
    }

    fn delete_node(&self, name: String, operation_id: String) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            let entry = self
                .ledger
                .active_config()
                .filter(|entry| entry.bundle.config.role().is_control_plane());
            let entry =
                entry.context("only a control plane machine can delete a Kubernetes Node")?;
            let client =
                KubeApi::default().client(&machine_node::kube::access::cluster_access(&entry))?;
            Ok(reset::node::delete_node_if_marked_reset(&client, &name, &operation_id).await?)
        }
        .boxed()
    }
}
