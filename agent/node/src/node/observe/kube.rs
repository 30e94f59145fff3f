//! Observes Kubernetes for a reconcile pass.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use machine_config::{ClusterSecrets, Role};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::KubeletServingCsr;
use machine_plan::reconcile::observed::{
    KubeProxyRemnants, ObservedHost, ObservedKubernetes, ObservedNode, ObservedPeerNode,
    PendingStaticPod,
};
use machine_plan::reconcile::stages::STABILIZATION_PERIOD;
use machine_plan::render::LEADER_ELECTED_COMPONENTS;
use machine_plan::upgrade::minor_versions::VersionedComponent;

use super::ObserveContext;
use crate::files;
use crate::kube::{api_server_stop, endpoint, kubelet, kubelet_rotation, kubelet_state, pods};
use crate::network::proxy;
use crate::paths::{per_boot_note_path, unit_note_path};
use crate::probe::probe_if;

/// The results of querying the API servers and containerd.
pub(super) struct KubeProbeResults {
    certificate: Probe<()>,
    api_server: Probe<()>,
    endpoint: Probe<()>,
    minors: (Option<u16>, Option<u16>),
    old_control_plane: Probe<String>,
    node: Probe<ObservedNode>,
    peers: Probe<Arc<[ObservedPeerNode]>>,
    serving: Probe<Arc<[KubeletServingCsr]>>,
    serving_reported: BTreeMap<String, BTreeSet<String>>,
    pending_pods: Probe<BTreeMap<String, PendingStaticPod>>,
    controller_not_listening: Option<&'static str>,
}

pub(super) async fn query_api_servers(context: &ObserveContext<'_>) -> KubeProbeResults {
    let (machine, entry) = (context.node, context.entry);
    let (role, name) = (context.desired.role, &context.desired.hostname);
    let folder = Path::new(kubelet::KUBELET_PKI_DIR);
    let certificate =
        machine
            .certificate_requests
            .probe_client_certificate(folder, name, SystemTime::now());
    let (serving, serving_reported) = machine.kube.pending_serving_csrs();
    let (api_server, endpoint, minors, old_control_plane, node, peers, pending_pods) = futures_util::join!(
        probe_if(
            role.is_control_plane(),
            machine.probe_local_api_server(entry)
        ),
        probe_endpoint(context, &certificate),
        Box::pin(query_minors(context)),
        Box::pin(probe_old_control_plane(context)),
        // A machine without a Node has no API server to query about Nodes.
        probe_if(
            role.is_kubernetes_node(),
            machine.fetch_own_node(entry, name)
        ),
        probe_if(
            role.is_kubernetes_node(),
            machine.fetch_other_nodes(entry, name)
        ),
        Box::pin(probe_if(
            role.is_control_plane(),
            machine.static_pods.find_pending_pods(name)
        )),
    );
    KubeProbeResults {
        certificate,
        api_server,
        endpoint,
        minors,
        old_control_plane,
        node,
        peers,
        serving,
        serving_reported,
        pending_pods,
        controller_not_listening: Box::pin(find_controller_not_listening(context)).await,
    }
}

/// Probes only while the `ready` stage needs the result, because each connection is logged.
async fn find_controller_not_listening(context: &ObserveContext<'_>) -> Option<&'static str> {
    let restarted = context.node.last_restart.load(Ordering::Relaxed);
    let age = (crate::time::now_ms() / 1000).abs_diff(restarted);
    if !context.desired.role.is_control_plane() || age > STABILIZATION_PERIOD.as_secs() {
        return None;
    }
    for (name, port) in LEADER_ELECTED_COMPONENTS {
        if !crate::kube::retire::may_be_listening_on_localhost(port).await {
            return Some(name);
        }
    }
    None
}

/// Probes the cluster's endpoint, but only if this machine has no other way to know that its
/// cluster exists.
async fn probe_endpoint(context: &ObserveContext<'_>, certificate: &Probe<()>) -> Probe<()> {
    let (bundle, role) = (&context.entry.bundle, context.desired.role);
    let should_probe = match role {
        Role::ControlPlane => context.is_searching_for_cluster(),
        Role::Worker => certificate.seen().is_none(),
        Role::Etcd => false,
    };
    if should_probe && let Some(secrets) = &bundle.secrets {
        if !endpoint::is_cluster_reachable(&bundle.config, secrets).await {
            return Probe::Absent;
        }
        if role == Role::Worker {
            context.node.certificate_requests.record_endpoint_up();
        }
    }
    Probe::Seen(())
}

/// Searches for a kubeadm or Talos control plane if this machine could be about to join such a
/// cluster without `cluster.takeover`.
async fn probe_old_control_plane(context: &ObserveContext<'_>) -> Probe<String> {
    let (node, bundle) = (context.node, &context.entry.bundle);
    let should_probe = context.desired.role.is_control_plane()
        && bundle.config.takeover().is_none()
        && !context.bootstrap_requested
        && !node.ledger.pinned_versions().is_kubernetes_pinned()
        && bundle
            .secrets
            .as_ref()
            .is_some_and(ClusterSecrets::may_be_imported);
    if !should_probe {
        return Probe::Absent;
    }
    node.fetch_old_control_plane(&bundle.config, &context.desired.control_planes)
        .await
}

/// Returns the minor versions of the cluster's API server and of the local one. The first is
/// queried only just before starting a component that must be compatible with it, and the second
/// only while the local server is trying a new version.
async fn query_minors(context: &ObserveContext<'_>) -> (Option<u16>, Option<u16>) {
    let (desired, pins) = (context.desired, context.node.ledger.pinned_versions());
    let is_about_to_start = match &desired.api_server {
        Some(manifest) => {
            !pins.is_kubernetes_pinned()
                && !desired.control_planes.is_empty()
                && !Path::new(&manifest.path).exists()
        }
        None => !unit_note_path(kubelet::KUBELET_UNIT).exists(),
    };
    // If the image lacks the data's version, this keeps an older API server from starting.
    let of_data = pins.kubernetes_of_data.filter(|minor| {
        Some(*minor) > desired.component_minor_version(VersionedComponent::ApiServer)
    });
    let joins_takeover = desired.role.is_control_plane()
        && context.entry.bundle.config.takeover().is_some()
        && !pins.is_kubernetes_pinned();
    let cluster = if joins_takeover {
        context
            .node
            .endpoint_api_server_minor(context.entry)
            .await
            .or(of_data)
    } else if is_about_to_start
        && desired
            .component_minor_version(VersionedComponent::Kubelet)
            .is_some()
    {
        context.node.endpoint_api_server_minor(context.entry).await
    } else {
        of_data
    };
    let own = if pins.is_api_server_on_trial() {
        context.node.api_server_minor(context.entry).await
    } else {
        None
    };
    (cluster, own)
}

impl KubeProbeResults {
    /// Probes the local state of kubelet and the static pods, and adds the earlier results.
    pub(super) fn finish_observation(
        self,
        context: &ObserveContext<'_>,
        host: &ObservedHost,
    ) -> ObservedKubernetes {
        let (machine, entry, desired) = (context.node, context.entry, context.desired);
        let joined = match desired.role {
            Role::ControlPlane => self.api_server.seen().is_some(),
            Role::Worker => self.certificate.seen().is_some(),
            Role::Etcd => false,
        };
        // Check this only when kubelet is about to be restarted, to avoid reading the same files in
        // every pass.
        let resets_assignments = desired.kubelet.as_ref().is_some_and(|unit| {
            let observed = host.units.get(unit.name);
            let inputs = observed.and_then(|observed| observed.seen()?.inputs.as_ref());
            inputs.is_some_and(|inputs| !inputs.starts_with(&unit.inputs))
                && kubelet_state::will_reset_cpu_or_memory_assignments(unit)
        });
        let address = context.facts.node_ip;
        ObservedKubernetes {
            locked_secrets: machine.locked_secrets.poll_undecryptable_secrets(
                entry,
                address,
                &self.api_server,
            ),
            api_server: self.api_server,
            api_server_pod_is_pending: desired.api_server.as_ref().is_some_and(|manifest| {
                let (logs, hostname) = (desired.pod_logs_dir(), &desired.hostname);
                // A restored manifest still has the logs of its earlier pod.
                self.pending_pods
                    .seen()
                    .is_some_and(|pods| pods.contains_key("kube-apiserver"))
                    || !pods::has_static_pod_started(
                        logs,
                        "kube-apiserver",
                        hostname,
                        &manifest.path,
                    )
            }),
            controller_not_listening: self.controller_not_listening,
            endpoint: self.endpoint,
            cluster_minor: self.minors.0,
            api_server_minor: self.minors.1,
            has_stored_minors: machine.ledger.pinned_versions().is_kubernetes_pinned(),
            old_control_plane: self.old_control_plane,
            endpoint_silence: machine
                .endpoint_monitor
                .poll_outage(entry, joined, &host.addresses),
            kubelet_certificate: self.certificate,
            outdated_kubelet_certificates: kubelet_rotation::outdated_certificates(
                Path::new(kubelet::KUBELET_PKI_DIR),
                entry.bundle.secrets.as_ref(),
            ),
            kubelet_gives_anew: resets_assignments,
            node: self.node,
            peers: self.peers,
            serving: self.serving,
            serving_reported: self.serving_reported,
            proxy_left: if desired.role.is_kubernetes_node() && !desired.has_kube_proxy() {
                proxy::observe_kube_proxy_remnants()
            } else {
                KubeProxyRemnants::Nothing
            },
            applied: files::read_per_boot_note(&per_boot_note_path("applied")),
            api_server_manifest_removed_at: api_server_stop::manifest_removed_at(),
            kubelet_restarted_at: crate::kube::manifest_changes::kubelet_restarted_at(),
            renewed: machine.last_restart.load(Ordering::Relaxed),
            static_pods: pods::static_pod_restart_counts(desired.pod_logs_dir(), &desired.hostname),
            pending_static_pods: self.pending_pods,
        }
    }
}
