//! Finds the certificates and the clients that still depend on an endpoint which ends with the old
//! machines, in the order in which an operator must change them.

use std::collections::BTreeMap;

use machine_config::{Endpoint, TakeoverSource};
use machine_plan::render::API_SERVER_PORT;

use super::addresses::{Dependency, EndpointReview, is_loopback};
use super::{Blocker, BlockerKind, TakeoverSurvey, blocker, short_list};
use crate::survey::takeover::{AddOnClient, LiveNode, QueryErrorKind};

const MANUAL: &str = "docs/operations/takeover-endpoint.md";

/// The steps of moving the endpoint, with their numbers in the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Address = 1,
    Certificates,
    Kubelets,
    KubeProxy,
    AddOns,
    ConfigMaps,
}

impl Step {
    fn describe(self) -> String {
        let subject = match self {
            Self::Address => "the shared address",
            Self::Certificates => "the certificates",
            Self::Kubelets => "the kubelets",
            Self::KubeProxy => "kube-proxy",
            Self::AddOns => "the add-ons",
            Self::ConfigMaps => "the ConfigMaps and kubeconfigs",
        };
        format!("step {} ({subject})", self as u8)
    }
}

pub(super) struct EndpointFinding {
    pub(super) blocker: Blocker,
    /// Whether a config change can cause the finding. Other findings block only joins.
    pub(super) blocks_config_updates: bool,
}

/// Returns the findings in the order of their steps.
pub(super) fn check(takeover: &TakeoverSurvey) -> Vec<EndpointFinding> {
    let Some(review) = EndpointReview::new(takeover) else {
        return Vec::new();
    };
    let pending = review.pending_changes();
    let first = review.first_step(&pending);
    let finding = |change: Change| EndpointFinding {
        blocks_config_updates: change.blocks_config_updates,
        blocker: Blocker {
            machine: change.machine,
            ..blocker(
                BlockerKind::TakeoverEndpoint,
                change.message,
                advice(change.step, first, &change.action),
            )
        },
    };
    pending.into_iter().map(finding).collect()
}

pub(super) fn warnings(takeover: &TakeoverSurvey) -> Vec<String> {
    let Some(review) = EndpointReview::new(takeover) else {
        return Vec::new();
    };
    let unusable = review.live.endpoint_error.as_ref().map(|failure| {
        format!(
            "this workstation cannot use cluster.controlPlaneEndpoint, which new machines need: {}",
            failure.message
        )
    });
    let found = [
        unusable,
        review.virtual_ip_warning(),
        review.unknown_kubelets_warning(),
        review.config_maps_warning(),
    ];
    found.into_iter().flatten().collect()
}

fn advice(step: Step, first: Step, action: &str) -> String {
    let own = format!("{action}; see step {} in {MANUAL}", step as u8);
    if first < step {
        format!("finish {} first; then {own}", first.describe())
    } else {
        own
    }
}

/// A change that the operator has yet to make.
struct Change {
    step: Step,
    message: String,
    action: String,
    machine: Option<String>,
    blocks_config_updates: bool,
}

impl Change {
    fn new(step: Step, message: String, action: impl Into<String>) -> Self {
        Self {
            step,
            message,
            action: action.into(),
            machine: None,
            blocks_config_updates: step <= Step::Certificates,
        }
    }
}

impl EndpointReview<'_> {
    fn pending_changes(&self) -> Vec<Change> {
        let mut found = Vec::from_iter(self.address());
        // An address that must be replaced does not belong in the certificates.
        if self.endpoint_dependency().is_none() {
            found.extend(self.certificates());
        }
        found.extend(self.kubelets());
        found.extend(self.kube_proxy());
        let add_ons = self.live.clients.add_ons.iter();
        found.extend(add_ons.filter_map(|add_on| self.add_on(add_on)));
        found
    }

    /// No client may move to an endpoint that does not respond.
    fn first_step(&self, pending: &[Change]) -> Step {
        match &self.live.endpoint_error {
            Some(failure) if failure.kind != QueryErrorKind::NotPermitted => Step::Address,
            _ => pending.first().map_or(Step::ConfigMaps, |first| first.step),
        }
    }

    fn address(&self) -> Option<Change> {
        const CREATE: &str = "create a load balancer or a virtual IP for the old API servers, set \
            cluster.controlPlaneEndpoint to it, and run machinectl diff again to check the API \
            servers' certificates";
        let endpoint = self.endpoint;
        let (problem, action) = match self.endpoint_dependency() {
            Some(Dependency::Loopback) => (
                "is on loopback, so new machines cannot reach the cluster through it".to_owned(),
                CREATE,
            ),
            Some(Dependency::OldMachine(name)) => (
                format!(
                    "is the own address of {name}, and stops working when that machine is retired"
                ),
                CREATE,
            ),
            Some(Dependency::OtherPortOfVirtualIp) => (
                format!(
                    "uses port {} of the virtual IP, but new control planes serve only port \
                     {API_SERVER_PORT}",
                    endpoint.port()
                ),
                "change the port in cluster.controlPlaneEndpoint",
            ),
            None => {
                let failure = self.live.endpoint_error.as_ref()?;
                // A DNS name also fails verification until the certificates contain the name.
                let awaits_certificates = endpoint.ip().is_none() && self.certificates().is_some();
                if failure.kind != QueryErrorKind::NotPermitted || awaits_certificates {
                    return None;
                }
                (
                    format!("does not lead to this cluster: {}", failure.message),
                    "set cluster.controlPlaneEndpoint to the load balancer or the virtual IP of \
                     the old API servers",
                )
            }
        };
        let message = format!("the endpoint {endpoint} {problem}");
        Some(Change::new(Step::Address, message, action))
    }

    fn certificates(&self) -> Option<Change> {
        let lacks_name = |node: &&LiveNode| {
            node.ready_api_server()
                .is_some_and(|server| server.lacks_endpoint_name)
        };
        let nodes = self.takeover.old_nodes().filter(lacks_name);
        let names: Vec<_> = nodes.map(|node| &node.summary.name).collect();
        let host = self.endpoint.host();
        let message = format!(
            "{}: the API server's certificate is not valid for the endpoint {host}",
            short_list(&names)
        );
        let action = match self.takeover.settings.section.from {
            TakeoverSource::Kubeadm => format!(
                "add {host} to apiServer.certSANs in kubeadm's ClusterConfiguration; on each old \
                 control plane, move apiserver.crt and apiserver.key away, run kubeadm init phase \
                 certs apiserver with that configuration, and restart the API server"
            ),
            TakeoverSource::Talos => {
                format!(
                    "add {host} to cluster.apiServer.certSANs in the old control planes' configs"
                )
            }
        };
        Some(Change {
            machine: Some((*names.first()?).clone()),
            ..Change::new(Step::Certificates, message, action)
        })
    }

    /// Returns one change for each server, however many kubelets use the server.
    fn kubelets(&self) -> Vec<Change> {
        let is_talos = self.takeover.settings.section.from == TakeoverSource::Talos;
        let mut by_server = BTreeMap::<String, Vec<&str>>::new();
        for node in self.takeover.old_nodes() {
            let name = node.summary.name.as_str();
            let Some(Ok(server)) = self.live.clients.kubelets.get(name) else {
                continue;
            };
            let dependency = match self.dependency(server) {
                // A control plane's kubelet is retired together with its own API server. On Talos,
                // the proxy on loopback also forwards to the cluster's endpoint.
                Some(Dependency::Loopback) if node.summary.control_plane || is_talos => continue,
                Some(Dependency::OldMachine(owner))
                    if owner == name && node.summary.control_plane =>
                {
                    continue;
                }
                Some(dependency) => dependency,
                None => continue,
            };
            let names = by_server.entry(dependency.describe(server)).or_default();
            names.push(name);
        }
        let action = if is_talos {
            format!(
                "set cluster.controlPlane.endpoint in these machines' configs to {}",
                self.target()
            )
        } else {
            format!(
                "on these machines, set the server in /etc/kubernetes/kubelet.conf to {}, and \
                 restart kubelet",
                self.target()
            )
        };
        let change = |(server, names): (String, Vec<&str>)| {
            let message = format!(
                "the kubelet on {} reaches the Kubernetes API at {server}",
                short_list(&names)
            );
            Change::new(Step::Kubelets, message, action.as_str())
        };
        by_server.into_iter().map(change).collect()
    }

    /// The old kube-proxy also runs on the new machines.
    fn kube_proxy(&self) -> Option<Change> {
        const RESTART: &str = "run kubectl -n kube-system rollout restart daemonset/kube-proxy";
        let clients = &self.live.clients;
        let server = clients.kube_proxy.as_ref()?;
        if let Some(dependency) = self.pod_dependency(server) {
            let message = format!(
                "kube-proxy reaches the Kubernetes API at {}",
                dependency.describe(server)
            );
            let action = format!(
                "set the server in the ConfigMap kube-system/kube-proxy to {}, and {RESTART}",
                self.target()
            );
            return Some(Change {
                blocks_config_updates: true,
                ..Change::new(Step::KubeProxy, message, action)
            });
        }
        let nodes = Vec::from_iter(&clients.outdated_kube_proxies);
        let message = format!(
            "kube-proxy on {} started before the last change of the ConfigMap \
             kube-system/kube-proxy, and may still use an earlier server",
            short_list(&nodes)
        );
        (!nodes.is_empty()).then(|| Change::new(Step::KubeProxy, message, RESTART))
    }

    fn add_on(&self, add_on: &AddOnClient) -> Option<Change> {
        let AddOnClient {
            workload,
            setting,
            server,
            is_for_control_planes,
            outdated_nodes,
        } = add_on;
        // A new control plane's API server also listens on loopback.
        let uses_own_server = *is_for_control_planes
            && is_loopback(server.host())
            && server.port() == API_SERVER_PORT;
        if let Some(dependency) = self.pod_dependency(server).filter(|_| !uses_own_server) {
            let message = format!(
                "the {workload} reaches the Kubernetes API at {}",
                dependency.describe(server)
            );
            let action = format!(
                "change {setting} to use {}, also in the Helm values or manifests that set it, and \
                 restart the pods",
                self.target()
            );
            return Some(Change::new(Step::AddOns, message, action));
        }
        let nodes = Vec::from_iter(outdated_nodes);
        let message = format!(
            "the pods of the {workload} on {} started before the last change of {setting}, and \
             may still use an earlier server",
            short_list(&nodes)
        );
        (!nodes.is_empty()).then(|| Change::new(Step::AddOns, message, "restart these pods"))
    }

    /// Only kubeadm reads these ConfigMaps, and the end of the takeover overwrites them.
    fn config_maps_warning(&self) -> Option<String> {
        let describe = |(name, server): (&&str, &Option<Endpoint>)| match server {
            None => Some(format!("the ConfigMap {name} has no endpoint")),
            Some(server) => self
                .dependency(server)
                .map(|_| format!("the ConfigMap {name} has the old endpoint {server}")),
        };
        let config_maps = self.live.clients.config_maps.iter();
        let outdated: Vec<_> = config_maps.filter_map(describe).collect();
        let action = format!(
            "set the endpoint in these ConfigMaps and in your kubeconfigs to {}",
            self.target()
        );
        let first = self.first_step(&self.pending_changes());
        (!outdated.is_empty()).then(|| {
            format!(
                "{}, so kubeadm join and kubeadm upgrade would configure an old address; {}",
                outdated.join(" and "),
                advice(Step::ConfigMaps, first, &action)
            )
        })
    }

    fn unknown_kubelets_warning(&self) -> Option<String> {
        let kubelets = self.live.clients.kubelets.iter();
        let (names, reasons): (Vec<_>, Vec<_>) = kubelets
            .filter_map(|(name, server)| Some((name, server.as_ref().err()?)))
            .unzip();
        Some(format!(
            "cannot tell which API server the kubelet on {} uses ({}: {}); check that the server \
             in its kubeconfig is {}",
            short_list(&names),
            names.first()?,
            reasons.first()?,
            self.target()
        ))
    }

    /// NAT or a workstation's own DNS can explain a difference, so the difference blocks nothing.
    fn virtual_ip_warning(&self) -> Option<String> {
        let (config, resolved) = (
            &self.takeover.settings.config,
            &self.live.endpoint_addresses,
        );
        let virtual_ip = config.virtual_ip()?.address;
        let differs =
            !resolved.is_empty() && !config.virtual_ips().any(|ip| resolved.contains(&ip));
        differs.then(|| {
            format!(
                "cluster.virtualIP is {virtual_ip}, but the endpoint {} resolves to {}; correct \
                 the wrong address before you hand over the virtual IP, or the endpoint stays down",
                self.endpoint,
                short_list(resolved)
            )
        })
    }

    /// Names the server to which clients must move.
    fn target(&self) -> String {
        match self.endpoint_dependency() {
            None => self.endpoint.url(),
            Some(_) => "the new endpoint".to_owned(),
        }
    }
}
