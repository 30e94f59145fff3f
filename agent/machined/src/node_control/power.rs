//! Implements the API's actions around a reboot or shutdown: the maintenance lock, the drain
//! preview and cancellation.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::ledger::Witnesses;
use machine_node::network::reachability;
use machine_node::{DrainPreview, Node};
use machine_plan::maintenance_lock::{MaintenanceLock, Purpose};

use super::NodeControl;
use crate::api::control::Power;

impl Power for NodeControl {
    fn may_go_down(&self, how: Purpose) -> BoxFuture<'_, Result<(), String>> {
        self.may_be_away(how).boxed()
    }

    fn lock_holder(&self) -> BoxFuture<'_, Result<Option<MaintenanceLock>, String>> {
        self.read_lock().boxed()
    }

    fn go_down(&self, order: String) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let entry = self.ledger.current().ok_or("this machine has no config")?;
            self.node
                .go_down(&entry, &order)
                .await
                .map_err(|e| e.to_string())
        }
        .boxed()
    }

    fn call_off(&self, order: String, why: String) -> BoxFuture<'_, Result<(), String>> {
        async move {
            self.node
                .call_off(&order, &why)
                .await
                .map_err(|e| e.to_string())
        }
        .boxed()
    }

    fn preview_drain(&self, max_grace: Duration) -> BoxFuture<'_, Result<DrainPreview, String>> {
        async move {
            let entry = self.ledger.current().ok_or("this machine has no config")?;
            Node::preview_drain(&entry, max_grace).await
        }
        .boxed()
    }

    fn witnesses(&self) -> BoxFuture<'_, Witnesses> {
        reachability::witnesses(&self.ledger).boxed()
    }
}
