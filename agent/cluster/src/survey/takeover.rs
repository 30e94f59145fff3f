//! The facts about a cluster that is being taken over. `plan` evaluates them.

mod api_clients;

use std::collections::BTreeMap;
use std::net::IpAddr;

use machine_config::{MachineConfig, Takeover};
use machine_pki::CaKind;

use super::local_data::LocalData;
use super::{EtcdMember, KubernetesNode};

pub use api_clients::{AddOnClient, ApiClients, parse_server};

/// The settings of the cluster file and its secrets that must fit the running cluster.
#[derive(Debug, Clone)]
pub struct TakeoverSettings {
    pub section: Takeover,
    /// The config of the first new control plane, or of a placeholder if the file lists none.
    pub config: MachineConfig,
    /// The configs of the other new control planes.
    pub other_configs: Vec<MachineConfig>,
    /// The machines whose config has no `cluster.takeover`.
    pub without_section: Vec<String>,
    /// The addresses of the new machines, by name.
    pub addresses: BTreeMap<String, IpAddr>,
    pub keys: KeyFacts,
}

/// The public facts about the secrets file.
#[derive(Debug, Clone, Default)]
pub struct KeyFacts {
    /// The CAs that have no private key or are outside their validity period.
    pub unusable_cas: Vec<CaKind>,
    pub front_proxy_fingerprint: String,
    /// The service account key's ID, as in a token's `kid`.
    pub token_key_id: String,
    /// The IDs of `serviceAccount.additionalPublicKeys`.
    pub additional_token_key_ids: Vec<String>,
    pub has_imported_encryption: bool,
}

#[derive(Debug, Clone)]
pub struct TakeoverSurvey {
    pub settings: TakeoverSettings,
    pub live: Result<LiveCluster, QueryError>,
    /// Why a new machine's OS image does not accept the cluster's versions, by machine name.
    pub refused_images: BTreeMap<String, String>,
}

/// Why a query of an API server or of etcd has failed.
#[derive(Debug, Clone)]
pub struct QueryError {
    pub kind: QueryErrorKind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryErrorKind {
    /// One side could not authenticate the other, or the server denied the request.
    NotPermitted,
    /// The secrets file cannot provide a client certificate.
    Refused,
    Other,
}

#[derive(Debug, Clone)]
pub struct LiveCluster {
    pub nodes: Vec<LiveNode>,
    pub etcd: Result<LiveEtcd, QueryError>,
    /// The addresses to which the endpoint resolves on this workstation.
    pub endpoint_addresses: Vec<IpAddr>,
    pub endpoint_error: Option<QueryError>,
    pub front_proxy_fingerprints: Vec<String>,
    /// The DNS domain that kubeadm has recorded.
    pub dns_domain: Option<String>,
    pub clients: ApiClients,
}

#[derive(Debug, Clone, Default)]
pub struct LiveNode {
    pub summary: KubernetesNode,
    pub uid: String,
    pub addresses: Vec<IpAddr>,
    /// Whether the Node belongs to a machine that does not run machined.
    pub is_old: bool,
    pub is_verified: bool,
    /// Whether the Node has a provider ID, which usually comes from a cloud controller manager.
    pub has_provider_id: bool,
    /// `None` on a worker.
    pub api_server: Option<Result<ApiServer, QueryError>>,
    /// The flags in an old control plane's mirror pods, by component.
    pub flags: BTreeMap<&'static str, Vec<(String, String)>>,
    /// Whether Flannel runs on this old Node and expects the OS to provide its CNI plugin.
    pub needs_flannel_plugin: bool,
    /// The keys of the Node's labels and annotations, which show the controllers that manage it.
    pub metadata_keys: Vec<String>,
    pub runs_windows: bool,
    /// The addresses of an old Node's running pods that do not use the host's network.
    pub pod_addresses: Vec<IpAddr>,
    /// The `hostPath` volumes of the DaemonSets on an old Node.
    pub host_paths: Vec<HostPath>,
    /// Empty unless the Node is old.
    pub local: LocalData,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPath {
    /// The namespace and the name.
    pub daemon_set: String,
    pub path: String,
    /// The volume's `type`, which may be empty.
    pub kind: String,
}

/// The facts that a ready API server reports about itself.
#[derive(Debug, Clone, Default)]
pub struct ApiServer {
    pub url: String,
    pub version: String,
    pub uses_kms: bool,
    /// Whether an old server's certificate is invalid for the endpoint's name or address.
    pub lacks_endpoint_name: bool,
    /// Empty if the server does not publish its keys, because its issuer is not an HTTPS URL.
    pub token_key_ids: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub struct LiveEtcd {
    /// The client URL that responded. `None` if only an agent has reported the members.
    pub url: Option<String>,
    pub members: Vec<EtcdMember>,
    /// The versions of the members that no agent manages, by member name.
    pub versions: BTreeMap<String, String>,
    /// The size of the largest database file among those members.
    pub database_bytes: u64,
    pub alarms: Vec<String>,
    pub key_mismatch: Option<KeyMismatch>,
    /// The settings that the old members of a stacked etcd report, by member name.
    pub member_settings: BTreeMap<String, MemberSettings>,
    /// Whether a stacked etcd authorizes requests by etcd user.
    pub has_authentication: bool,
    /// The first directories and keys in a stacked etcd that neither Kubernetes nor machined owns.
    pub other_keys: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub struct MemberSettings {
    /// `None` if the member does not report its quota. Negative if the quota is off.
    pub quota_bytes: Option<i64>,
    /// Empty if the member does not serve its command line.
    pub flags: Vec<(String, String)>,
}

/// A conflict between the data in etcd and the encryption keys of the secrets file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyMismatch {
    Unreadable {
        etcd_key: String,
    },
    /// A new API server would write Secrets with another provider or key than the newest Secret has.
    OtherWriteKey,
}

impl TakeoverSettings {
    /// Whether the control planes run the etcd members.
    pub fn has_stacked_etcd(&self) -> bool {
        self.section.etcd_minor.is_some()
    }
}

impl TakeoverSurvey {
    /// Returns no Node if the cluster is unreachable.
    pub fn nodes(&self) -> impl Iterator<Item = &LiveNode> {
        self.live.iter().flat_map(|live| &live.nodes)
    }

    pub fn old_nodes(&self) -> impl Iterator<Item = &LiveNode> {
        self.nodes().filter(|node| node.is_old)
    }

    pub fn node(&self, name: &str) -> Option<&LiveNode> {
        self.nodes().find(|node| node.summary.name == name)
    }

    pub fn etcd(&self) -> Option<&LiveEtcd> {
        self.live.as_ref().ok()?.etcd.as_ref().ok()
    }
}

impl LiveNode {
    pub fn ready_api_server(&self) -> Option<&ApiServer> {
        self.api_server.as_ref()?.as_ref().ok()
    }

    /// Returns every value of a component's flag, in order.
    pub fn flag_values(&self, component: &str, flag: &str) -> Vec<&str> {
        let flags = self.flags.get(component).into_iter().flatten();
        flags
            .filter(|(name, _)| name == flag)
            .map(|(_, value)| value.as_str())
            .collect()
    }
}
