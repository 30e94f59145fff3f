//! Executes the steps of a machine operation. If a step that only eases the shutdown for the
//! cluster fails, the failure is reported as an event and the operation continues.

use std::path::Path;
use std::time::Duration;

use machine_plan::formats::stable_text::operation_ended_message;
use machine_plan::health::probe::Probe;
use machine_plan::kube::drain::DrainLimits;
use machine_plan::operation::{MachineOperation, MachineOperationKind};
use machine_plan::reconcile::observed::StoppedControlPlanePods;
use machine_plan::render::etcd_peer_url;

use super::{MIN_DELAY_BEFORE_SHUTDOWN, virtual_ip};
use crate::extensions::ExtensionStore;
use crate::host::logind;
use crate::kube::access::access_for_drain;
use crate::kube::drain::{self, DrainPreview, DrainSession};
use crate::kube::{KubeApi, KubeError};
use crate::kube::{kubelet, retire};
use crate::ledger::ConfigEntry;
use crate::paths::SHUTDOWN_MARKER_FILE;
use crate::provision::reset;
use crate::upgrade::release;
use crate::{Node, NodeError, facts, files};

/// The interval between checks whether kubelet is still running.
const KUBELET_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a dry run waits for the API server.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    fn report_failure(&self, object: &str, tried: Result<(), impl ToString>) {
        if let Err(why) = tried {
            (self.operations.record_event)(object, why.to_string());
        }
    }

    pub(crate) async fn release_virtual_ip(
        &self,
        entry: &ConfigEntry,
        id: &str,
    ) -> Result<(), NodeError> {
        let _gate = self.operations.gate.lock().await;
        self.operations.step(id, |_| ())?;
        self.report_failure(
            "virtual IP",
            virtual_ip::hand_over_virtual_ip(&entry.bundle.config).await,
        );
        Ok(())
    }

    pub(crate) async fn evict_pods(&self, entry: &ConfigEntry, id: &str) -> Result<(), NodeError> {
        let config = &entry.bundle.config;
        let (operation, running) = self
            .operations
            .step(id, |open| (open.operation.clone(), open.drain.clone()))?;
        let mut drain = match running {
            Some(drain) => drain,
            None => {
                let kubelet = self.systemd.unit_state(kubelet::KUBELET_UNIT).await;
                let inactive = kubelet
                    .seen()
                    .is_some_and(|unit| unit.active_state == "inactive");
                DrainSession::new(DrainLimits::for_operation(
                    &operation,
                    !inactive && kubelet != Probe::Absent,
                ))
            }
        };
        if config.role().is_kubernetes_node() {
            let client = KubeApi::default().client(&access_for_drain(entry).await);
            let report = |message| (self.operations.record_event)("drain", message);
            drain
                .run_pass(&client, config.hostname().as_str(), &report)
                .await;
        }
        self.operations.step(id, |open| open.drain = Some(drain))
    }

    /// Describes what a drain of this machine would do, without changing anything.
    pub async fn preview_drain(
        entry: &ConfigEntry,
        max_grace: Duration,
    ) -> Result<DrainPreview, KubeError> {
        let config = &entry.bundle.config;
        if !config.role().is_kubernetes_node() {
            return Ok(DrainPreview::default());
        }
        let preview = async {
            let client = KubeApi::default().client(&access_for_drain(entry).await)?;
            drain::preview(&client, config.hostname().as_str(), max_grace).await
        };
        let result = tokio::time::timeout(PREVIEW_TIMEOUT, preview).await;
        result.unwrap_or(Err(KubeError::NoResponse))
    }

    pub(crate) async fn stop_control_plane_pods(
        &self,
        entry: &ConfigEntry,
        id: &str,
        pods: StoppedControlPlanePods,
        manifests: &[String],
    ) -> Result<(), NodeError> {
        self.operations.step(id, |_| ())?;
        let access = self.default_cluster_access(entry);
        let ended = async {
            manifests.iter().try_for_each(|path| {
                crate::kube::manifest_changes::record_if_manifest(path, None)?;
                files::remove_if_present(path)
            })?;
            if pods == StoppedControlPlanePods::ApiServer {
                return retire::wait_for_api_server_exit(&KubeApi::default(), &access).await;
            }
            retire::wait_for_controllers_exit().await?;
            retire::release_controller_leases(
                self.kube.client(&access),
                entry.bundle.config.hostname().as_str(),
            )
            .await
        };
        let kubelet_stopped = async {
            while self
                .systemd
                .unit_state(kubelet::KUBELET_UNIT)
                .await
                .seen()
                .is_none_or(|unit| unit.active_state == "active")
            {
                tokio::time::sleep(KUBELET_POLL_INTERVAL).await;
            }
        };
        self.report_failure(
            "control plane",
            retire::wait_unless_kubelet_stops(ended, kubelet_stopped).await,
        );
        self.operations.step(id, |open| open.retire = pods)
    }

    /// Reboots or powers off the machine. This is an operation's last step, and a forced
    /// operation's only one. If it fails, the operation ends.
    pub async fn reboot_or_power_off(
        &self,
        entry: &ConfigEntry,
        id: &str,
    ) -> Result<(), NodeError> {
        let _gate = self.operations.gate.lock().await;
        let Some(operation) = self.uncommitted_operation(id)? else {
            return Ok(());
        };
        if let Some(accepted_at) = self.operations.step(id, |open| open.accepted_at)? {
            tokio::time::sleep_until((accepted_at + MIN_DELAY_BEFORE_SHUTDOWN).into()).await;
        }
        let config = &entry.bundle.config;
        // Transfer etcd leadership first, because a leader that just disappears forces an election.
        if config.has_etcd_member() {
            let own = facts::observe_host(config).node_ip;
            match self
                .etcd
                .transfer_leadership(own, &etcd_peer_url(own), true)
                .await
            {
                Ok(None) => {}
                Ok(Some(next)) => (self.operations.record_event)(
                    "etcd",
                    format!("transferred etcd leadership to {next}"),
                ),
                Err(why) => (self.operations.record_event)(
                    "etcd",
                    format!(
                        "cannot transfer etcd leadership before shutting down, so this machine may still be the leader: {why}"
                    ),
                ),
            }
        }
        let shutdown = async {
            // Prepare the next boot only now, so that any earlier reboot starts the system
            // unchanged.
            self.prepare_next_boot(&operation, "start").await?;
            self.report_failure("virtual IP", virtual_ip::hand_over_virtual_ip(config).await);
            if operation.verb.leaves_etcd_cluster() && config.role().is_kubernetes_node() {
                self.report_failure("node", reset::node::deregister_own_node(entry, id).await);
            }
            match operation.verb {
                MachineOperationKind::Shutdown => logind::power_off(&self.systemd).await?,
                _ => logind::reboot(&self.systemd).await?,
            }
            Ok::<_, ShutdownError>(())
        };
        let Err(why) = shutdown.await.map_err(|e| e.to_string()) else {
            return self.operations.step(id, |open| open.committed = true);
        };
        self.abort_operation(&operation, "failed", &why).await?;
        Err(NodeError::Operation(why))
    }

    /// Cancels an operation, so that the machine keeps running. The next reconcile pass restores
    /// its pods, uncordons its node and releases the maintenance lock.
    pub async fn cancel_operation(&self, id: &str, why: &str) -> Result<(), NodeError> {
        let _gate = self.operations.gate.lock().await;
        let too_late = || {
            NodeError::Operation(format!(
                "it is too late to cancel operation {id}: the machine is already shutting down"
            ))
        };
        self.abort_operation(
            &self.uncommitted_operation(id)?.ok_or_else(too_late)?,
            "cancelled",
            why,
        )
        .await
    }

    fn uncommitted_operation(&self, id: &str) -> Result<Option<MachineOperation>, NodeError> {
        self.operations
            .step(id, |open| (!open.committed).then(|| open.operation.clone()))
    }

    /// Undoes an operation's preparations and then removes its record. If the agent stops in
    /// between, it still finds the operation and not only its side effects.
    async fn abort_operation(
        &self,
        operation: &MachineOperation,
        outcome: &str,
        reason: &str,
    ) -> Result<(), NodeError> {
        let reverted = self.prepare_next_boot(operation, "stay").await;
        files::remove_per_boot_note(Path::new(SHUTDOWN_MARKER_FILE))?;
        self.operations.remove(&operation.id)?;
        let verb = operation.verb.as_str();
        (self.operations.record_event)(verb, operation_ended_message(verb, outcome, reason));
        reverted.map_err(|why| {
            NodeError::Operation(format!(
                "cannot revert the boot preparation, so the next boot may still carry out the \
                 {verb}: {why}"
            ))
        })
    }

    /// Runs the privileged unit that prepares the next boot for the operation (`start`) or reverts
    /// that preparation (`stay`).
    async fn prepare_next_boot(
        &self,
        operation: &MachineOperation,
        instance: &str,
    ) -> Result<(), ShutdownError> {
        let unit = match &operation.verb {
            MachineOperationKind::Reboot | MachineOperationKind::Shutdown => {
                return self.prepare_changed_extensions(operation, instance).await;
            }
            MachineOperationKind::Reset(wipe) => reset::store_wipe_request(wipe).map(|()| "reset"),
            MachineOperationKind::Upgrade { version, works } => {
                let (version, by, works) = (*version, operation.by.clone(), works.clone());
                release::store_boot_request(&release::BootVersionRequest { version, by, works })
                    .map(|()| "release")
            }
        };
        let unit = format!(
            "machined-{}@{instance}.service",
            unit.map_err(ShutdownError::StoreBootRequest)?
        );
        self.systemd.start(&unit).await.map_err(ShutdownError::from)
    }

    /// Selects (`start`) or deselects (`stay`) the set of extensions that a reboot has requested.
    async fn prepare_changed_extensions(
        &self,
        operation: &MachineOperation,
        instance: &str,
    ) -> Result<(), ShutdownError> {
        let request = ExtensionStore::default().reboot_request();
        let Some(request) = request.filter(|request| request.operation == operation.id) else {
            return Ok(());
        };
        let step = if instance == "start" {
            "extensions"
        } else {
            instance
        };
        let prepared = self
            .systemd
            .start(&format!("machined-release@{step}.service"))
            .await;
        if request.is_required {
            return Ok(prepared?);
        }
        // A machine must be able to reboot even if its extensions cannot change.
        self.report_failure("extensions", prepared);
        Ok(())
    }
}

/// The last step of a reboot, shutdown, upgrade or reset failed.
#[derive(Debug, thiserror::Error)]
enum ShutdownError {
    #[error("{0:#}")]
    StoreBootRequest(anyhow::Error),
    #[error(transparent)]
    StartHelper(#[from] NodeError),
    #[error(transparent)]
    Logind(#[from] logind::LogindError),
}
