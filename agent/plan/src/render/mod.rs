//! Renders every file and Kubernetes object that a config requires. Rendering is pure: the same
//! inputs give the same bytes, on the node and in `machinectl render`.
//!
//! The output follows kubeadm for each Kubernetes version. Intentional differences are listed with
//! their reasons in `tests/conformance/differences/`.

mod args;
mod ca;
mod cni;
mod containerd;
mod dns;
mod egress;
mod encryption;
mod etcd;
mod etcd_flags;
mod firewall;
pub mod gates;
mod haproxy;
mod hardware;
mod host;
mod images;
mod keepalived;
mod kubeconfig;
mod kubelet;
mod leaf_check;
mod leaves;
pub(crate) mod links;
mod marks;
mod network;
mod objects;
mod organizations;
mod pod;
mod pod_cidrs;
mod program_files;
mod static_pods;
mod syslog;
mod volumes;
mod yaml;

use std::fmt::Display;

pub use ca::{BOOTSTRAP_KUBECONFIG, ca_files};
pub use cni::cni_config;
pub(crate) use cni::with_chained_plugins;
pub use containerd::HOSTS_MARKER;
pub(crate) use containerd::REGISTRY_HOSTS_DIR;
pub use containerd::containerd_files;
pub use dns::dns_forward_file;
pub use egress::proxy_for;
pub(crate) use egress::{TRUSTED_CAS_FILE, trusted_cas_file};
pub use encryption::{ENCRYPTED_SECRET_PREFIX, encryption_config};
pub use etcd::{
    ETCD_CLIENT_PORT, ETCD_DATA_DIR, ETCD_ENV_FILE, EtcdStartMode, etcd_peer_url, etcd_start_file,
    remote_etcd_endpoints,
};
pub use firewall::{MACHINE_API_PORT, firewall_rules, releasing_vip_set_name};
pub use haproxy::{LOAD_BALANCER_PORT, api_url, haproxy_files};
pub(crate) use hardware::{ISCSI_INITIATOR_FILE, UDEV_RULES_FILE};
pub use hardware::{KERNEL_CMDLINE_FILE, SWAP_SIZE_FILE, WATCHDOG_FILE, kernel_cmdline_file};
pub use host::host_files;
pub(crate) use host::host_files_with_network;
pub(crate) use host::{MODULE_PARAMETERS_FILE, module_names, sysctl_names};
pub use images::{
    EMBEDDED_BINARIES, EMBEDDED_ETCD_MINOR, etcd_path_env_line, etcd_version, older_etcd_dir,
};
pub use keepalived::{READYZ_ENV_FILE, UNREADY_FILE, keepalived_files};
pub use kubeconfig::{bootstrap_kubeconfig, kubeconfig};
pub use kubelet::kubelet_files;
pub use leaf_check::ReissueReason;
pub use leaves::{
    API_SERVER_LEAF, KUBELET_SERVING_LEAF, LeafLocation, LeafSpec, cluster_admin_kubeconfig,
    kubelet_leaf, kubelet_uses_local_api, leaf_specs, machine_api_leaf, node_user,
};
pub use marks::{
    ConfigManagedKeys, DNS_NOT_READY, FROM_CONFIG_ANNOTATION, NodeMetadata, NodePatch,
    REMOVE_WORKER_ROLE, WORKER_ROLE_ANNOTATION, node_metadata,
};
pub use network::network_files;
pub(crate) use objects::rfc3339;
pub use objects::{
    AppliedDigests, ApplyDecision, BootstrapToken, ClusterOwnedObject, DroppedObject,
    EarlierConfig, IF_CHANGED_ANNOTATION, IF_CHANGED_KEEP, InvalidTokenError, ManifestError,
    TOKEN_LIFETIME, TOKEN_SECRET_TYPE, TOKEN_USAGES, cluster_objects, cluster_owned_objects,
    decide_apply, dropped_objects, find_manifest_path, is_token_id, join_command, object_key,
    token_secret_name, unwanted_objects, user_objects,
};
pub use pod::{STATIC_POD_DIR, with_salted_uid};
pub use pod_cidrs::{next_pod_cidrs, uses_default_leader_lease};
pub use program_files::render_component_files;
pub use static_pods::{LEADER_ELECTED_COMPONENTS, render_static_pods};
pub(crate) use syslog::SYSLOG_FILES;
pub use volumes::VOLUMES_FILE;
pub use yaml::to_yaml;

/// The directory of Kubernetes' config files and kubeconfigs.
pub const KUBERNETES_DIR: &str = "/etc/kubernetes";
/// The directory of Kubernetes' certificates and keys.
pub const PKI_DIR: &str = "/etc/kubernetes/pki";
/// The port on which every API server listens. A load balancer in front of the API servers may use
/// another port.
pub const API_SERVER_PORT: u16 = 6443;

/// Joins values with commas, for use in a single command-line argument.
fn join(values: impl IntoIterator<Item = impl Display>) -> String {
    let words: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
    words.join(",")
}
