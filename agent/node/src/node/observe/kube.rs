//! Observes Kubernetes for a reconcile pass.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use machine_config::Role;
use machine_plan::minors::Part;
use machine_plan::observed::{HostSeen, KubeSeen, NodeSeen, PeerSeen, Probe, ProxyLeft};
use machine_plan::serving::ServingRequest;

use super::Look;
use crate::files;
use crate::kube::{endpoint, kubelet, kubelet_state, pods};
use crate::network::proxy;
use crate::paths::{note, unit_note};
use crate::probe::if_so;

/// The results of querying the API servers.
pub(super) struct Answers {
    certificate: Probe<()>,
    api_server: Probe<()>,
    endpoint: Probe<()>,
    minors: (Option<u16>, Option<u16>),
    node: Probe<NodeSeen>,
    peers: Probe<Arc<[PeerSeen]>>,
    serving: Probe<Arc<[ServingRequest]>>,
    serving_reported: BTreeMap<String, BTreeSet<String>>,
}

pub(super) async fn ask(look: &Look<'_>) -> Answers {
    let (machine, entry) = (look.node, look.entry);
    let (role, name) = (look.desired.role, &look.desired.hostname);
    let folder = Path::new(kubelet::PKI);
    let certificate = machine.asked.look(folder, name, SystemTime::now());
    let (serving, serving_reported) = machine.kube.serving();
    let (api_server, endpoint, minors, node, peers) = futures_util::join!(
        if_so(role.is_control_plane(), machine.own_api(entry)),
        endpoint(look, &certificate),
        Box::pin(minors(look)),
        // A machine without a Node has no API server to query about Nodes.
        if_so(role.has_node(), machine.own_node(entry, name)),
        if_so(role.has_node(), machine.other_nodes(entry, name)),
    );
    Answers {
        certificate,
        api_server,
        endpoint,
        minors,
        node,
        peers,
        serving,
        serving_reported,
    }
}

/// Probes the cluster's endpoint, but only if this machine has no other way to know that its
/// cluster exists.
async fn endpoint(look: &Look<'_>, certificate: &Probe<()>) -> Probe<()> {
    let (bundle, role) = (&look.entry.bundle, look.desired.role);
    let asks = match role {
        Role::ControlPlane => look.seeks_cluster(),
        Role::Worker => certificate.seen().is_none(),
        Role::Etcd => false,
    };
    if asks && let Some(secrets) = &bundle.secrets {
        if !endpoint::answers(&bundle.config, secrets).await {
            return Probe::Absent;
        }
        if role == Role::Worker {
            look.node.asked.endpoint_answers();
        }
    }
    Probe::Seen(())
}

/// Returns the minor versions of the cluster's API server and of the local one. The first is
/// queried only just before starting a component that must be compatible with it, and the second
/// only while the local server is trying a new version.
async fn minors(look: &Look<'_>) -> (Option<u16>, Option<u16>) {
    let (desired, pins) = (look.desired, look.node.ledger.pins());
    let starts = match &desired.api_server {
        Some(manifest) => {
            !pins.hold_kubernetes()
                && !desired.control_planes.is_empty()
                && !Path::new(&manifest.path).exists()
        }
        None => !unit_note(kubelet::UNIT).exists(),
    };
    let cluster = if starts && desired.minor(Part::Kubelet).is_some() {
        look.node.cluster_minor(look.entry).await
    } else {
        // If the image lacks the data's version, this keeps an older API server from starting.
        pins.kubernetes_of_data
            .filter(|minor| Some(*minor) > desired.minor(Part::ApiServer))
    };
    let own = if pins.tries_api_server() {
        look.node.api_server_minor(look.entry).await
    } else {
        None
    };
    (cluster, own)
}

impl Answers {
    pub(super) fn seen(self, look: &Look<'_>, host: &HostSeen) -> KubeSeen {
        let (machine, entry, desired) = (look.node, look.entry, look.desired);
        let joined = match desired.role {
            Role::ControlPlane => self.api_server.seen().is_some(),
            Role::Worker => self.certificate.seen().is_some(),
            Role::Etcd => false,
        };
        // Check this only when kubelet is about to be restarted, to avoid reading the same files in
        // every pass.
        let kubelet_gives_anew = desired.kubelet.as_ref().is_some_and(|unit| {
            let seen = host.units.get(unit.name);
            let inputs = seen.and_then(|seen| seen.seen()?.inputs.as_ref());
            inputs.is_some_and(|inputs| !inputs.starts_with(&unit.inputs))
                && kubelet_state::gives_anew(unit)
        });
        let address = look.facts.node_ip;
        KubeSeen {
            locked_secrets: machine
                .locked_secrets
                .look(entry, address, &self.api_server),
            api_server: self.api_server,
            endpoint: self.endpoint,
            cluster_minor: self.minors.0,
            api_server_minor: self.minors.1,
            has_stored_minors: machine.ledger.pins().hold_kubernetes(),
            endpoint_silence: machine.endpoint_memory.look(entry, joined, &host.addresses),
            kubelet_certificate: self.certificate,
            kubelet_gives_anew,
            node: self.node,
            peers: self.peers,
            serving: self.serving,
            serving_reported: self.serving_reported,
            proxy_left: if desired.role.has_node() && !desired.has_proxy() {
                proxy::look()
            } else {
                ProxyLeft::Nothing
            },
            applied: files::note(&note("applied")),
            renewed: machine.renewed.load(Ordering::Relaxed),
            static_pods: pods::restarts(desired.pod_logs(), &desired.hostname),
        }
    }
}
