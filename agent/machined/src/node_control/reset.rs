//! Implements the API's actions for a reset: inspecting the disks and deleting a Node object.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_config::MachineConfig;
use machine_node::kube::Kube;
use machine_node::provision::reset;
use machine_plan::reset::Storage;

use super::NodeControl;
use crate::api::control::Resets;

impl Resets for NodeControl {
    fn storage(&self, config: MachineConfig) -> BoxFuture<'_, Storage> {
        async move { reset::storage(&config, &self.systemd).await }.boxed()
    }

    fn delete_node(&self, name: String, order: String) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let entry = self
                .ledger
                .current()
                .filter(|entry| entry.bundle.config.role().is_control_plane());
            let entry = entry.ok_or("only a control plane machine can delete a Kubernetes Node")?;
            let client = Kube::default().client(&machine_node::kube::access::access(&entry))?;
            reset::node::delete(&client, &name, &order).await
        }
        .boxed()
    }
}
