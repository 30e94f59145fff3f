//! Checks whether the machine's components are running with the Kubernetes and etcd keys of the
//! current rotation pass. Files on disk prove nothing, because most components read them only at startup.

use machine_config::RotationScope;
use machine_plan::health::probe::Probe;
use machine_plan::pki::key_rotation::keys_in_use_digest;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::stage::Stage;
use machine_plan::reconcile::verdict::{ReconcilePlan, Verdict};
use machine_plan::render::LEADER_ELECTED_COMPONENTS;

use crate::Node;
use crate::kube::{pods, retire};
use crate::ledger::ConfigEntry;
use crate::probe::with_probe_timeout;

/// The stages that write the keys, or restart a component that reads them.
const STAGES_THAT_USE_KEYS: [Stage; 6] = [
    Stage::Certs,
    Stage::Endpoint,
    Stage::Etcd,
    Stage::ControlPlane,
    Stage::Kubelet,
    Stage::Controllers,
];

impl Node {
    /// Describes the first component that does not run with the current keys, or returns `None` if
    /// all do. `desired` and `plan` are from the last reconcile pass.
    ///
    /// A settled stage shows that a unit was restarted with the keys, and that a pod's manifest has
    /// a UID that is derived from the keys. kubelet stops the previous pod before it starts the pod
    /// with that UID, so a later response comes from the new process.
    pub async fn component_with_outdated_keys(
        &self,
        entry: &ConfigEntry,
        desired: &DesiredState,
        plan: &ReconcilePlan,
    ) -> Option<String> {
        let secrets = entry.bundle.secrets.as_ref()?;
        if desired.keys_digest != keys_in_use_digest(secrets, RotationScope::Kubernetes) {
            return Some("the agent has not applied the keys yet".to_owned());
        }
        for stage in STAGES_THAT_USE_KEYS {
            let why = match plan.verdict(stage) {
                Some(Verdict::Settled) => continue,
                Some(Verdict::Blocked { reason, .. }) => reason,
                _ => "applying the keys",
            };
            return Some(format!("{}: {why}", stage.as_str()));
        }
        let etcd = desired.etcd.start.iter().filter(|_| !desired.etcd.is_unit);
        for manifest in etcd.chain(&desired.api_server).chain(&desired.controllers) {
            let name = manifest.path.rsplit('/').next().unwrap_or_default();
            let name = name.trim_end_matches(".yaml");
            let logs = desired.pod_logs_dir();
            if !pods::has_static_pod_started(logs, name, &desired.hostname, &manifest.path) {
                return Some(format!("{name} has not restarted with the keys yet"));
            }
        }
        desired.api_server.as_ref()?;
        for (name, port) in LEADER_ELECTED_COMPONENTS {
            if !retire::may_be_listening_on_localhost(port).await {
                return Some(format!("{name} is not listening yet after its restart"));
            }
        }
        let access = self.default_cluster_access(entry);
        let ready = with_probe_timeout(self.kube.probe_api_server_readiness(&access)).await;
        (ready != Probe::Seen(()))
            .then(|| "kube-apiserver is not ready yet after its restart".to_owned())
    }
}
