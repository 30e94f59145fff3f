//! Implements the actions that the machine API performs directly on the machine, without going
//! through the reconciler.

mod bootstrap;
mod data;
mod disks;
mod etcd;
mod key_rotation;
mod members;
mod minors;
mod power;
mod reset;
mod secrets;
mod tokens;
mod version;

use std::sync::Arc;

use anyhow::{anyhow, bail};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use machine_node::host::systemd::Systemd;
use machine_node::ledger::Ledger;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::desired::ETCD_UNIT;
use machine_plan::render::settings_check::{CheckFindings, SettingsCheck};

use crate::api::SystemdUnitState;
use crate::api::control::SystemdServiceControl;
use crate::status::StatusBoard;
use crate::wake::WakeSignal;

/// The systemd units that the API lists and can restart.
const MANAGED_SERVICES: [&str; 14] = [
    "containerd.service",
    ETCD_UNIT,
    "haproxy.service",
    "keepalived.service",
    "kubelet.service",
    "machined-firewall.service",
    "machined-storage.service",
    "machined-volumes.service",
    "machined-readyz.service",
    "machined.service",
    "systemd-journald.service",
    "systemd-networkd.service",
    "systemd-resolved.service",
    "systemd-timesyncd.service",
];

/// The managed units that run only on Kubernetes nodes, not on machines with role `etcd`.
const KUBERNETES_SERVICES: [&str; 4] = [
    "containerd.service",
    "haproxy.service",
    "keepalived.service",
    "kubelet.service",
];

/// Performs the API's direct actions on the real machine, by implementing the traits in
/// [`crate::api::control`].
pub struct RealNodeControl {
    /// The reconciler's handle to the machine, for actions that do not wait for a reconcile pass.
    pub node: Arc<machine_node::Node>,
    /// Queries and restarts systemd units.
    pub systemd: Systemd,
    /// Persistent store for configs, operations and etcd membership.
    pub ledger: Arc<Ledger>,
    /// Provides the observations of the last reconcile pass.
    pub board: Arc<StatusBoard>,
    /// Wakes the reconciler after an action has changed the machine.
    pub wake: WakeSignal,
}

impl RealNodeControl {
    async fn service_state(&self, name: &str) -> anyhow::Result<SystemdUnitState> {
        match self.systemd.unit_state(name).await {
            Probe::Seen(unit) => Ok(SystemdUnitState {
                name: name.to_owned(),
                active_state: unit.active_state,
                sub_state: unit.sub_state,
                result: unit.result,
                restarts: unit.restarts,
            }),
            Probe::Absent => Ok(SystemdUnitState {
                name: name.to_owned(),
                ..SystemdUnitState::default()
            }),
            Probe::Unreadable(why) => Err(anyhow!("cannot read the state of unit {name}: {why}")),
        }
    }
}

impl SystemdServiceControl for RealNodeControl {
    fn list_services(&self) -> BoxFuture<'_, anyhow::Result<Vec<SystemdUnitState>>> {
        async {
            let states = MANAGED_SERVICES.iter().map(|name| self.service_state(name));
            futures_util::future::join_all(states)
                .await
                .into_iter()
                .collect()
        }
        .boxed()
    }

    fn has_unit(&self, name: String) -> BoxFuture<'_, bool> {
        async move { self.systemd.unit_state(&name).await != Probe::Absent }.boxed()
    }

    fn check_settings(&self, checks: Vec<SettingsCheck>) -> BoxFuture<'_, CheckFindings> {
        async move { machine_node::settings_check::check_in_unit(&self.systemd, &checks).await }
            .boxed()
    }

    fn restart_service(&self, service: String) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            if !MANAGED_SERVICES.contains(&service.as_str()) {
                let known = MANAGED_SERVICES.join(", ");
                bail!("cannot restart {service}: the managed services are {known}");
            }
            let entry = self.ledger.active_config();
            let node = entry.is_none_or(|entry| entry.bundle.config.role().is_kubernetes_node());
            if !node && KUBERNETES_SERVICES.contains(&service.as_str()) {
                bail!(
                    "cannot restart {service}: a machine with role etcd runs no Kubernetes \
                     components"
                );
            }
            if service == ETCD_UNIT {
                self.check_etcd_restart_allowed().await?;
            }
            let done = self.systemd.restart(&service).await;
            self.wake.wake();
            Ok(done?)
        }
        .boxed()
    }
}
