//! The parts of `diff` and `apply` that contact a cluster during a takeover, and the facts that they
//! collect. `plan::takeover` evaluates the facts.

mod core_dns;
mod image;
mod missing_section;
mod observe;
mod observe_etcd;
mod steps;
mod stored_data;
mod verify;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::SystemTime;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use machine_config::{MachineConfig, Takeover};
use machine_pki::{
    CaKind, certificate_fingerprint, is_within_validity_period, public_key_fingerprint,
};
use machined_proto::v1::{EtcdMember, KubernetesNode};

pub(super) use missing_section::block_second_cluster;
pub(super) use observe::extend_survey;

use crate::cluster_file::ClusterFile;
use crate::failure::Failure;
use crate::live::LocalData;

/// The settings of the cluster file and its secrets that must fit the running cluster.
#[derive(Debug, Clone)]
pub(super) struct TakeoverSettings {
    pub(super) section: Takeover,
    /// The config of the first new control plane, or of a placeholder if the file lists none.
    pub(super) config: MachineConfig,
    /// The configs of the other new control planes.
    pub(super) other_configs: Vec<MachineConfig>,
    /// The machines whose config has no `cluster.takeover`.
    pub(super) without_section: Vec<String>,
    /// The addresses of the new machines, by name.
    pub(super) addresses: BTreeMap<String, IpAddr>,
    pub(super) keys: KeyFacts,
}

/// The public facts about the secrets file.
#[derive(Debug, Clone, Default)]
pub(super) struct KeyFacts {
    /// The CAs that have no private key or are outside their validity period.
    pub(super) unusable_cas: Vec<CaKind>,
    pub(super) front_proxy_fingerprint: String,
    /// The service account key's ID, as in a token's `kid`.
    pub(super) token_key_id: String,
    pub(super) has_imported_encryption: bool,
}

#[derive(Debug, Clone)]
pub(super) struct TakeoverSurvey {
    pub(super) settings: TakeoverSettings,
    pub(super) live: Result<LiveCluster, Failure>,
    /// Why a new machine's OS image does not accept the cluster's versions, by machine name.
    pub(super) refused_images: BTreeMap<String, String>,
}

#[derive(Debug, Clone)]
pub(super) struct LiveCluster {
    pub(super) nodes: Vec<LiveNode>,
    pub(super) etcd: Result<LiveEtcd, Failure>,
    /// The addresses to which the endpoint resolves on this workstation.
    pub(super) endpoint_addresses: Vec<IpAddr>,
    pub(super) endpoint_error: Option<Failure>,
    pub(super) front_proxy_fingerprints: Vec<String>,
    /// The DNS domain that kubeadm has recorded.
    pub(super) dns_domain: Option<String>,
    /// The API server in the kubeconfig of kubeadm's kube-proxy.
    pub(super) kube_proxy_server: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct LiveNode {
    pub(super) summary: KubernetesNode,
    pub(super) uid: String,
    pub(super) addresses: Vec<IpAddr>,
    /// Whether the Node belongs to a machine that does not run machined.
    pub(super) is_old: bool,
    pub(super) is_verified: bool,
    /// Whether the Node has a provider ID, which usually comes from a cloud controller manager.
    pub(super) has_provider_id: bool,
    /// `None` on a worker.
    pub(super) api_server: Option<Result<ApiServer, Failure>>,
    /// The flags in an old control plane's mirror pods, by component.
    pub(super) flags: BTreeMap<&'static str, Vec<(String, String)>>,
    /// Whether Flannel runs on this old Node and expects the OS to provide its CNI plugin.
    pub(super) needs_flannel_plugin: bool,
    /// Empty unless the Node is old.
    pub(super) local: LocalData,
}

/// The facts that a ready API server reports about itself.
#[derive(Debug, Clone, Default)]
pub(super) struct ApiServer {
    pub(super) url: String,
    pub(super) version: String,
    pub(super) uses_kms: bool,
    /// Empty if the server does not publish its keys, because its issuer is not an HTTPS URL.
    pub(super) token_key_ids: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct LiveEtcd {
    /// The client URL that responded. `None` if only an agent has reported the members.
    pub(super) url: Option<String>,
    pub(super) members: Vec<EtcdMember>,
    /// The versions of the members that no agent manages, by member name.
    pub(super) versions: BTreeMap<String, String>,
    pub(super) alarms: Vec<String>,
    pub(super) key_mismatch: Option<KeyMismatch>,
}

/// A conflict between the data in etcd and the encryption keys of the secrets file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum KeyMismatch {
    Unreadable {
        etcd_key: String,
    },
    /// A new API server would write Secrets with another provider or key than the newest Secret has.
    OtherWriteKey,
}

impl TakeoverSettings {
    /// Returns `None` if no control plane's config has `cluster.takeover`.
    pub(super) fn of(file: &ClusterFile) -> Option<Self> {
        let machines = || file.definition.present_machines();
        let render = |name: &str| {
            let config = file.configs.render(name)?.config;
            config.takeover().is_some().then_some(config)
        };
        let mut configs = machines()
            .filter(|machine| machine.role.is_control_plane())
            .filter_map(|machine| render(&machine.name));
        let config = configs.next().or_else(|| file.control_plane_config())?;
        let section = config.takeover()?.clone();
        Some(Self {
            other_configs: configs.collect(),
            without_section: machines()
                .filter(|machine| render(&machine.name).is_none())
                .map(|machine| machine.name.clone())
                .collect(),
            addresses: machines()
                .filter_map(|machine| Some((machine.name.clone(), machine.cluster_ip()?)))
                .collect(),
            keys: KeyFacts::of(file, section.etcd_minor.is_some()),
            section,
            config,
        })
    }

    /// Whether the control planes run the etcd members.
    pub(super) fn has_stacked_etcd(&self) -> bool {
        self.section.etcd_minor.is_some()
    }
}

impl KeyFacts {
    fn of(file: &ClusterFile, has_stacked_etcd: bool) -> Self {
        let secrets = &file.secrets;
        let mut unusable_cas = vec![CaKind::Kubernetes, CaKind::FrontProxy];
        unusable_cas.extend(has_stacked_etcd.then_some(CaKind::Etcd));
        unusable_cas.retain(|kind| {
            secrets.signing_ca(*kind).is_none_or(|ca| {
                !is_within_validity_period(ca.certificate_pem(), SystemTime::now())
            })
        });
        let digest = secrets
            .service_account
            .as_ref()
            .and_then(|pair| public_key_fingerprint(&pair.public))
            .and_then(|hex| HEXLOWER.decode(hex.as_bytes()).ok());
        Self {
            unusable_cas,
            front_proxy_fingerprint: secrets
                .ca(CaKind::FrontProxy)
                .and_then(|ca| certificate_fingerprint(&ca.issuing_certificate))
                .unwrap_or_default(),
            token_key_id: BASE64URL_NOPAD.encode(&digest.unwrap_or_default()),
            has_imported_encryption: secrets.encryption.imported.is_some(),
        }
    }
}

impl TakeoverSurvey {
    /// Returns no Node if the cluster is unreachable.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &LiveNode> {
        self.live.iter().flat_map(|live| &live.nodes)
    }

    pub(super) fn old_nodes(&self) -> impl Iterator<Item = &LiveNode> {
        self.nodes().filter(|node| node.is_old)
    }

    pub(super) fn node(&self, name: &str) -> Option<&LiveNode> {
        self.nodes().find(|node| node.summary.name == name)
    }

    pub(super) fn etcd(&self) -> Option<&LiveEtcd> {
        self.live.as_ref().ok()?.etcd.as_ref().ok()
    }
}

impl LiveNode {
    pub(super) fn ready_api_server(&self) -> Option<&ApiServer> {
        self.api_server.as_ref()?.as_ref().ok()
    }

    /// Returns every value of a component's flag, in order.
    pub(super) fn flag_values(&self, component: &str, flag: &str) -> Vec<&str> {
        let flags = self.flags.get(component).into_iter().flatten();
        flags
            .filter(|(name, _)| name == flag)
            .map(|(_, value)| value.as_str())
            .collect()
    }
}
