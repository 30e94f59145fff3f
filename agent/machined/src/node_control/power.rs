//! Implements the API's actions around a reboot or shutdown: the maintenance lock, the drain
//! preview and cancellation.

use std::time::Duration;

use anyhow::Context;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::ledger::RespondingPeers;
use machine_node::network::reachability;
use machine_node::{DrainPreview, Node};
use machine_plan::etcd::maintenance_lock::{LockPurpose, MaintenanceLock};

use super::RealNodeControl;
use crate::api::control::PowerControl;

impl PowerControl for RealNodeControl {
    fn acquire_maintenance_lock(&self, purpose: LockPurpose) -> BoxFuture<'_, anyhow::Result<()>> {
        self.acquire_maintenance_lock(purpose).boxed()
    }

    fn lock_holder(&self) -> BoxFuture<'_, anyhow::Result<Option<MaintenanceLock>>> {
        self.read_maintenance_lock().boxed()
    }

    fn power_down_now(&self, operation_id: String) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            let entry = self
                .ledger
                .active_config()
                .context("cannot reboot or power off: this machine has no config")?;
            self.node
                .reboot_or_power_off(&entry, &operation_id)
                .await
                .map_err(Into::into)
        }
        .boxed()
    }

    fn cancel_operation(
        &self,
        operation_id: String,
        why: String,
    ) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            self.node
                .cancel_operation(&operation_id, &why)
                .await
                .map_err(Into::into)
        }
        .boxed()
    }

    fn preview_drain(&self, max_grace: Duration) -> BoxFuture<'_, anyhow::Result<DrainPreview>> {
        async move {
            let entry = self
                .ledger
                .active_config()
                .context("cannot preview the node drain: this machine has no config")?;
            Ok(Node::preview_drain(&entry, max_grace).await?)
        }
        .boxed()
    }

    fn reachable_peers(&self) -> BoxFuture<'_, RespondingPeers> {
        reachability::probe_gateways_and_control_planes(&self.ledger).boxed()
    }
}
