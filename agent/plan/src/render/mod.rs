//! Renders every file and Kubernetes object that a config requires. Rendering is pure: the same
//! inputs give the same bytes, on the node and in `machinectl render`.
//!
//! The output follows kubeadm for each Kubernetes version. Intentional differences are listed with
//! their reasons in `tests/conformance/differences/`.

mod args;
mod authorities;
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
mod leaf_fitness;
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

pub use authorities::{BOOTSTRAP_KUBECONFIG, authorities};
pub use cni::cni;
pub(crate) use cni::with_chained_plugins;
pub use containerd::HOSTS_MARKER;
pub(crate) use containerd::REGISTRIES;
pub use containerd::containerd;
pub use dns::dns_forward;
pub use egress::proxy_for;
pub(crate) use egress::{TRUSTED, trusted};
pub use encryption::{ENCRYPTED, encryption};
pub use etcd::{
    CLIENT_PORT as ETCD_CLIENT_PORT, ETCD_ARGUMENTS, ETCD_DATA, EtcdWish, etcd_endpoints,
    etcd_file, etcd_peer_url,
};
pub use firewall::{MACHINE_API_PORT, firewall, leaving_set};
pub use haproxy::{LOAD_BALANCER_PORT, api_url, haproxy};
pub(crate) use hardware::{ISCSI, UDEV_RULES};
pub use hardware::{KERNEL_ARGUMENTS, SWAP, WATCHDOG, kernel_arguments};
pub use host::host;
pub(crate) use host::host_with_network;
pub(crate) use host::{MODULE_PARAMETERS, module_names, sysctl_names};
pub use images::{EMBEDDED_BINARIES, EMBEDDED_ETCD, etcd_path, etcd_version, older_etcd};
pub use keepalived::{READYZ, UNREADY_FILE, keepalived};
pub use kubeconfig::{bootstrap_kubeconfig, kubeconfig};
pub use kubelet::kubelet;
pub use leaf_fitness::Why;
pub use leaves::{
    API_SERVER, KUBELET_SERVER, Leaf, Place, cluster_admin_kubeconfig, kubelet_keeps_to_its_own,
    kubelet_leaf, leaves, machine_api_leaf, node_user,
};
pub use marks::{
    ASKS_ROLE, DNS_NOT_READY, FROM_CONFIG, FromConfig, NO_ROLE, NodeChange, NodeMarks, node_marks,
};
pub use network::network;
pub(crate) use objects::rfc3339;
pub use objects::{
    Applied, BootstrapToken, Earlier, Fate, IF_CHANGED, KEEP, Kept, LeftOut, ManifestError,
    TOKEN_LIFETIME, TOKEN_TYPE, TOKEN_USAGES, TokenFault, cluster_objects, fate, is_token_id,
    join_command, kept, left_out, object_key, place_of, token_object, unwanted_objects,
    user_objects,
};
pub use pod::{MANIFESTS, anew};
pub use pod_cidrs::{leads_by_lease, next_pod_cidrs};
pub use program_files::program_files;
pub use static_pods::{CONTROLLERS, static_pods};
pub(crate) use syslog::SYSLOG;
pub use volumes::VOLUMES;
pub use yaml::to_yaml;

/// The directory of Kubernetes' config files and kubeconfigs.
pub const KUBERNETES: &str = "/etc/kubernetes";
/// The directory of Kubernetes' certificates and keys.
pub const PKI: &str = "/etc/kubernetes/pki";
/// The port on which every API server listens. A load balancer in front of the API servers may use
/// another port.
pub const API_PORT: u16 = 6443;

/// Joins values with commas, for use in a single command-line argument.
fn join(values: impl IntoIterator<Item = impl Display>) -> String {
    let words: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
    words.join(",")
}
