//! Down and up again.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::drain::{self, Patience};
use machine_node::kube::Kube;
use machine_node::ledger::Witnesses;
use machine_node::{logind, neighbours};
use machine_plan::maintenance_lock::{MaintenanceLock, Purpose};

use super::{NodeControl, take_back};
use crate::api::control::Power;

impl Power for NodeControl {
    fn drain(&self, patience: Patience) -> BoxFuture<'_, Result<(), String>> {
        async move {
            let Some(entry) = self.ledger.current() else {
                return Ok(());
            };
            // Where nobody else could take it, it stays while there is an API server behind it.
            if self.ledger.control_planes().len() > 1 {
                self.release().await;
            }
            // No pod is on a machine that is no node.
            if !entry.bundle.config.role().has_node() {
                return Ok(());
            }
            let name = entry.bundle.config.hostname().to_string();
            let kube = Kube::default();
            let client = async {
                let access = machine_node::access_going_down(&entry).await;
                kube.client(&access)
            };
            let tell = |message: String| {
                self.board.emit("order", "drain", message);
            };
            Box::pin(drain::drain(client, &name, patience, &tell)).await
        }
        .boxed()
    }

    fn stay(&self) -> BoxFuture<'_, Result<(), String>> {
        async move {
            take_back();
            let Some(entry) = self.ledger.current() else {
                return Ok(());
            };
            if !entry.bundle.config.role().has_node() {
                return Ok(());
            }
            let name = entry.bundle.config.hostname().to_string();
            let kube = Kube::default();
            let client = kube.client(&machine_node::access_going_down(&entry).await);
            let done = drain::call_off(client, &name).await;
            done.map_err(|e| machine_node::error::chain(&e))
        }
        .boxed()
    }

    fn may_go_down(&self, how: Purpose) -> BoxFuture<'_, Result<(), String>> {
        self.may_be_away(how).boxed()
    }

    fn lock_holder(&self) -> BoxFuture<'_, Result<Option<MaintenanceLock>, String>> {
        self.read_lock().boxed()
    }

    fn controllers_end(&self) -> BoxFuture<'_, Result<(), String>> {
        self.end_of_controllers().boxed()
    }

    fn api_server_ends(&self) -> BoxFuture<'_, Result<(), String>> {
        self.end_of_api_server().boxed()
    }

    fn reboot(&self) -> BoxFuture<'_, Result<(), String>> {
        async {
            self.release().await;
            logind::reboot(&self.systemd).await
        }
        .boxed()
    }

    fn shutdown(&self) -> BoxFuture<'_, Result<(), String>> {
        async {
            self.release().await;
            logind::power_off(&self.systemd).await
        }
        .boxed()
    }

    fn witnesses(&self) -> BoxFuture<'_, Witnesses> {
        neighbours::witnesses(&self.ledger).boxed()
    }
}
