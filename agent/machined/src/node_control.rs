//! What the API has done to the machine directly.

mod begin;
mod data;
mod etcd;
mod members;
mod minors;
mod power;
mod reset;
mod secrets;
mod tokens;
mod version;

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::host::systemd::Systemd;
use machine_node::ledger::Ledger;
use machine_plan::desired::ETCD;
use machine_plan::observed::Probe;

use crate::api::ServiceState;
use crate::api::control::Units;
use crate::status::Board;
use crate::wake::Wake;

/// The units this agent looks after.
const SERVICES: [&str; 13] = [
    "containerd.service",
    ETCD,
    "haproxy.service",
    "keepalived.service",
    "kubelet.service",
    "machined-firewall.service",
    "machined-volumes.service",
    "machined-readyz.service",
    "machined.service",
    "systemd-journald.service",
    "systemd-networkd.service",
    "systemd-resolved.service",
    "systemd-timesyncd.service",
];

/// Those that only a node of Kubernetes runs.
const OF_NODES: [&str; 4] = [
    "containerd.service",
    "haproxy.service",
    "keepalived.service",
    "kubelet.service",
];

/// See [`crate::api::control`].
pub struct NodeControl {
    /// The loop's machine, for what does not wait for a look.
    pub node: Arc<machine_node::Node>,
    /// Units.
    pub systemd: Systemd,
    /// Orders given before.
    pub ledger: Arc<Ledger>,
    /// What the last look saw.
    pub board: Arc<Board>,
    /// Tells the loop that a unit was touched.
    pub wake: Wake,
}

impl NodeControl {
    async fn state(&self, name: &str) -> Result<ServiceState, String> {
        match self.systemd.unit(name).await {
            Probe::Seen(unit) => Ok(ServiceState {
                name: name.to_owned(),
                active_state: unit.active_state,
                sub_state: unit.sub_state,
                result: unit.result,
                restarts: unit.restarts,
            }),
            Probe::Absent => Ok(ServiceState {
                name: name.to_owned(),
                ..ServiceState::default()
            }),
            Probe::Unreadable(why) => Err(format!("cannot read {name}: {why}")),
        }
    }
}

impl Units for NodeControl {
    fn services(&self) -> BoxFuture<'_, Result<Vec<ServiceState>, String>> {
        async {
            let states = SERVICES.iter().map(|name| self.state(name));
            futures_util::future::join_all(states)
                .await
                .into_iter()
                .collect()
        }
        .boxed()
    }

    fn has_unit(&self, name: String) -> BoxFuture<'_, bool> {
        async move { self.systemd.unit(&name).await != Probe::Absent }.boxed()
    }

    fn restart(&self, service: String) -> BoxFuture<'_, Result<(), String>> {
        async move {
            if !SERVICES.contains(&service.as_str()) {
                let known = SERVICES.join(", ");
                return Err(format!(
                    "cannot restart {service}: the services here are {known}"
                ));
            }
            let entry = self.ledger.current();
            let node = entry.is_none_or(|entry| entry.bundle.config.role().has_node());
            if !node && OF_NODES.contains(&service.as_str()) {
                return Err(format!(
                    "cannot restart {service}: a machine of role etcd runs nothing of Kubernetes"
                ));
            }
            if service == ETCD {
                self.may_restart_etcd().await?;
            }
            let done = self
                .systemd
                .restart(&service)
                .await
                .map_err(|e| e.to_string());
            self.wake.wake();
            done
        }
        .boxed()
    }
}
