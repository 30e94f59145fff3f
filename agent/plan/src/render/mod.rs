//! Renders every file and Kubernetes object that a config requires. Rendering is pure: the same
//! inputs give the same bytes, on the node and in `machinectl render`.
//!
//! The output follows kubeadm for each Kubernetes version. Intentional differences are listed with
//! their reasons in `tests/conformance/differences/`.

mod args;
mod ca;
mod cni;
mod component_files;
mod container;
mod containerd;
mod dns;
mod egress;
mod encryption;
mod etcd;
mod etcd_flags;
pub mod files;
mod firewall;
pub mod gates;
mod haproxy;
mod hardware;
mod host;
mod image_gc;
mod images;
mod keepalived;
mod kubeconfig;
mod kubelet;
mod leaf_check;
mod leaves;
pub(crate) mod links;
mod network;
mod node_metadata;
mod objects;
mod organizations;
mod platform;
mod pod;
mod pod_cidrs;
pub mod settings_check;
mod static_pods;
mod syslog;
mod volumes;
#[cfg(test)]
mod yaml_tests;

use std::fmt::Display;

pub use ca::{BOOTSTRAP_KUBECONFIG_PATH, ca_files};
pub use cni::cni_config;
pub(crate) use cni::{mtu_in_cni_config, with_chained_plugins};
pub use component_files::render_component_files;
pub(crate) use container::config_for_host;
pub use containerd::MANAGED_HOSTS_TOML_HEADER;
pub use containerd::containerd_files;
pub(crate) use containerd::{REGISTRY_HOSTS_DIR, is_read_at_each_pull};
pub use dns::dns_forward_file;
pub(crate) use egress::REGISTRY_TLS_DIR;
pub use egress::proxy_url_for;
pub(crate) use egress::{TRUSTED_CAS_FILE, trusted_cas_file};
pub use encryption::{ENCRYPTED_ETCD_VALUE_PREFIX, encryption_config};
pub use etcd::{
    ETCD_CLIENT_PORT, ETCD_DATA_DIR, ETCD_ENV_FILE, EtcdStartMode, etcd_manifest_or_env_file,
    etcd_peer_url, remote_etcd_endpoints,
};
pub use firewall::{MACHINE_API_PORT, firewall_rules, nft_set_name_for_draining_vips};
pub use haproxy::{LOAD_BALANCER_PORT, haproxy_files, kube_api_url_for_node};
pub use hardware::{
    ETHERNET_SETTINGS_FILE, KERNEL_CMDLINE_FILE, SWAP_SIZE_FILE, WATCHDOG_DROP_IN_FILE,
    kernel_cmdline_file,
};
pub(crate) use hardware::{ISCSI_INITIATOR_FILE, UDEV_RULES_FILE};
pub use host::host_files;
pub(crate) use host::host_files_with_network;
pub(crate) use host::{MODULE_PARAMETERS_FILE, kernel_modules_to_load, sysctl_names};
pub(crate) use images::registry_etcd_version;
pub use images::{
    EMBEDDED_KUBERNETES_BIN_DIR, etcd_bin_dir_unless_newest, etcd_path_env_line, etcd_version,
};
pub use keepalived::{READYZ_ENV_FILE, READYZ_RESULT_FILE, keepalived_files};
pub use kubeconfig::{bootstrap_kubeconfig, client_cert_kubeconfig};
pub use kubelet::{KUBELET_FLAGS_PATH, kubelet_files, kubelet_flags_after_registration};
pub use leaf_check::ReissueReason;
pub use leaves::{
    API_SERVER_LEAF_NAME, KUBELET_SERVING_LEAF_NAME, LeafLocation, LeafSpec,
    kubelet_client_leaf_spec, kubelet_uses_local_api, leaf_specs, machine_api_leaf_spec, node_user,
    super_admin_kubeconfig_path,
};
pub use machine_config::syntax::to_yaml;
pub use network::network_files;
pub use node_metadata::{
    ConfigManagedKeys, DNS_NOT_READY_TAINT, EXCLUDE_FROM_LB_LABEL, MANAGED_KEYS_ANNOTATION,
    NodeMetadata, NodePatch, REMOVE_WORKER_ROLE_SENTINEL, WORKER_ROLE_ANNOTATION,
    desired_node_metadata,
};
pub(crate) use objects::admin_role_binding;
pub use objects::{
    Adoption, AppliedDigests, ApplyDecision, BOOTSTRAP_TOKEN_LIFETIME, BootstrapToken,
    CONFLICT_POLICY_ANNOTATION, CONFLICT_POLICY_KEEP_EDITS, EarlierConfig, InvalidTokenError,
    KEEP_WORKER_LABEL, ManifestError, ObjectRemovedFromConfig, OldDnsDecision, TOKEN_SECRET_TYPE,
    TOKEN_USAGES, UserEditableObject, addon_objects, decide_adoption, decide_apply, decide_old_dns,
    find_manifest_config_key, format_kind_and_name, is_dns_service_of, is_token_id,
    kubeadm_cluster_objects, kubeadm_join_command, object_key, objects_removed_from_config,
    old_nodes_hint, parse_user_manifests, takeover_marker, token_secret_name,
    unwanted_addon_objects, user_editable_objects,
};
pub(crate) use platform::fallback_time_servers_file;
pub use pod::{STATIC_POD_DIR, with_new_uid_to_force_restart};
pub use pod_cidrs::{next_pod_cidrs, uses_default_leader_lease};
pub use static_pods::{LEADER_ELECTED_COMPONENTS, render_static_pods};
pub(crate) use syslog::SYSLOG_FILES;
pub use volumes::{
    MIRROR_SELECTORS_FILE, RECOVERY_KEY_FILE, TANG_SETTINGS_FILE, VOLUMES_FILE, tang_settings,
};
pub(crate) use volumes::{render_recovery_key_file, render_tang_settings_file};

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
