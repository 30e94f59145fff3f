//! Converts kubeadm and Talos configs into a `MachineConfig`. This crate does no I/O.
//!
//! The entry points are `import_kubeadm` and `import_talos`. `documents` parses the input, and a
//! module for each section takes values out of it and adds them to a `ConfigDraft`. `validation`
//! then checks the draft with the config parser, and reports problems at their position in the
//! input. `takeover` applies the same importers to a running cluster, and also imports its keys.
//!
//! Invariant: no input value is lost silently. Each value is imported, matches what machines do by
//! default, or is reported as an [`ImportFinding`] with its position, the reason and an alternative.

mod args;
mod cluster;
mod cluster_dns;
mod component_files;
mod configmap;
mod credentials;
mod documents;
mod draft;
mod duplicate_keys;
mod etcd;
mod existing_config;
mod files;
mod finding;
mod init_or_join;
mod input;
mod kubelet;
mod list_args;
mod misplaced;
mod node;
mod proxy;
mod state;
mod subnets;
mod suggestions;
mod taints;
mod takeover;
mod talos;
mod validation;
mod volumes;

pub use credentials::ImportedCredentials;
pub use finding::ImportFinding;
pub use suggestions::to_valid_cluster_name;
pub use takeover::{
    KubeadmCopy, LiveCluster, advertised_api_server_url, etcd_ca_directory,
    import_kubeadm_client_secrets, import_kubeadm_secrets, import_kubeadm_takeover,
    takeover_cluster_file,
};
pub use talos::{import_talos, import_talos_secrets, import_talos_takeover};
pub use validation::KUBEADM_IMPORT_OVERRIDE_FLAGS;

use std::collections::BTreeMap;
use std::net::IpAddr;

use machine_config::{Endpoint, Role, ValueError};
use machine_pki::Secret;

use input::ValueOrigin;
use state::ImportState;

/// One input file of an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputFile {
    /// The file name to show in findings.
    pub name: String,
    /// The file's content.
    pub bytes: Vec<u8>,
}

/// Command line options and cluster facts that complete or override the values in the imported
/// files.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImportOptions {
    /// The cluster ID, which is derived from the cluster's secrets.
    pub cluster_id: String,
    /// The cluster name from `--name`.
    pub name: Option<String>,
    /// The control plane endpoint from `--endpoint`, as `host:port`.
    pub endpoint: Option<String>,
    /// The machine's hostname from `--hostname`.
    pub hostname: Option<String>,
    /// The machine's role from `--role`.
    pub role: Option<Role>,
    /// The Kubernetes version from `--kubernetes-version`.
    pub kubernetes_version: Option<String>,
    /// The source of the control plane images from `--image`: `embedded` or a registry prefix.
    pub image: Option<String>,
    /// The pod network from `--network-addon`: `bridge` or `none`.
    pub network_addon: Option<String>,
    /// The pod subnet from `--pod-subnet`.
    pub pod_subnet: Option<String>,
    /// The control planes' virtual IP from `--virtual-ip`.
    pub virtual_ip: Option<String>,
    /// The contents of files that control plane arguments refer to, keyed by their path on the
    /// original machine. They come from `--file`.
    pub files: BTreeMap<String, String>,
    /// The file name and config of an existing machine in the cluster. It supplies the cluster-wide
    /// settings that the input lacks. If it is set, a new machine joins that cluster.
    pub existing_config: Option<(String, Secret)>,
    /// The machine's current role, if the import replaces an existing config of this machine.
    pub current_role: Option<Role>,
}

/// The result of a successful import.
#[derive(Debug, Clone, PartialEq)]
pub struct ImportedConfig {
    /// The generated `MachineConfig` document, which [`machine_config::read_kubeadm_documents`] accepts.
    pub config: String,
    /// The input values that were not imported, in input order.
    pub skipped: Vec<ImportFinding>,
    /// Notes about values that were imported in a form that the user may not expect.
    pub notes: Vec<ImportFinding>,
    /// The machine's cluster and role, and whether it bootstraps or joins the cluster.
    pub membership: ImportedClusterAndRole,
    /// The credentials found in the input, which belong in the cluster secrets.
    pub credentials: ImportedCredentials,
}

/// The facts from the input that determine which cluster secrets the imported config needs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImportedClusterAndRole {
    /// The cluster's name, converted to a valid name if necessary.
    pub cluster: Option<String>,
    /// The machine's role, if known.
    pub role: Option<Role>,
    /// Whether the machine joins an existing cluster instead of bootstrapping a new one.
    pub joins: bool,
    /// Whether the cluster uses an external etcd.
    pub external_etcd: bool,
}

/// The reasons why an import produced no config.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot import the config: {} problem{}", .problems.len(), if self.problems.len() == 1 { "" } else { "s" })]
pub struct ImportError {
    /// All problems, in input order. Never empty.
    pub problems: Vec<ImportFinding>,
    /// The machine's cluster and role, as far as the input specifies them.
    pub membership: ImportedClusterAndRole,
    /// A suggested pod subnet that overlaps no address in the input.
    pub suggested_pod_subnet: String,
}

/// Converts kubeadm config documents into the `MachineConfig` of one machine.
///
/// # Errors
///
/// Returns all problems in the input, and all required values that neither the input nor the
/// options specify.
pub fn import_kubeadm(
    sources: &[InputFile],
    options: &ImportOptions,
) -> Result<ImportedConfig, ImportError> {
    let mut state = ImportState::default();
    state.unknown_field_message = "is not a known kubeadm field";
    state.files.clone_from(&options.files);
    let mut parsed = documents::read_kubeadm_documents(sources, &mut state);
    if !state.problems.is_empty() {
        return Err(state.into_error());
    }
    component_files::import_component_files(&mut parsed, &mut state);
    let had_cluster = parsed.has(documents::CLUSTER_KIND);
    cluster::import_cluster_config(parsed.take(documents::CLUSTER_KIND), options, &mut state);
    let existing = options.existing_config.as_ref().filter(|_| !had_cluster);
    if let Some((name, config)) = existing {
        existing_config::copy_cluster_section(name, config, &mut state);
        state.record_skipped(
            &ValueOrigin::Implicit(documents::CLUSTER_KIND),
            &format!(
                "is missing from the input, so the cluster-wide settings are copied from {name}"
            ),
            "add a ClusterConfiguration to the input to use different cluster-wide settings",
        );
    }
    let existing_config = options.existing_config.as_ref().map(|(_, config)| config);
    // Do not copy the endpoint when a machine is imported again: it may be that machine's old
    // address.
    if let Some(config) = existing_config.filter(|_| options.current_role.is_none()) {
        existing_config::copy_endpoint(config, &mut state);
    }
    let init = parsed.take(documents::INIT_KIND);
    let join = parsed.take(documents::JOIN_KIND);
    state.joins = node::import_role_and_node_settings(init, join, options, had_cluster, &mut state);
    if let Some(config) = existing_config.filter(|_| state.joins || options.current_role.is_none())
    {
        existing_config::copy_endpoint_and_disabled_addons(config, &mut state);
    }
    if state.joins && !parsed.has(documents::KUBELET_KIND) {
        state.record_skipped(
            &ValueOrigin::Implicit(documents::KUBELET_KIND),
            "is missing from the input, so kubelet keeps its defaults; kubeadm join would read \
             this document from the cluster",
            "add the KubeletConfiguration from the ConfigMap kubelet-config in kube-system \
             (kubelet-config-1.x before 1.24)",
        );
    }
    kubelet::import_kubelet_config(parsed.take(documents::KUBELET_KIND), &mut state);
    proxy::import_kube_proxy_config(parsed.take(documents::PROXY_KIND), &mut state);
    subnets::set_default_pod_subnets_for_ipv6(&mut state);
    for (kind, item) in parsed.into_remaining() {
        let (why, instead) = documents::skip_reason_for_kind(kind);
        state.record_skipped(&item.origin, why, instead);
    }
    if !had_cluster && existing.is_none() {
        state.record_skipped(
            &ValueOrigin::Implicit(documents::CLUSTER_KIND),
            "is missing from the input, so the cluster-wide settings keep their defaults",
            "add the ClusterConfiguration from the ConfigMap kubeadm-config in kube-system",
        );
    }
    apply_options(options, &mut state);
    files::report_unused_files(&mut state);
    state.finish(&validation::KUBEADM_REQUIREMENTS)
}

/// Adds the cluster ID, the networking options from the command line and the control plane endpoint
/// to the draft.
fn apply_options(options: &ImportOptions, state: &mut ImportState) {
    use draft::field_path;
    let id = ValueOrigin::Implicit("the cluster ID");
    state.draft.set(
        field_path(&["cluster", "id"]),
        options.cluster_id.as_str(),
        id,
    );
    let services = state
        .draft
        .string_at(&["cluster", "networking", "serviceSubnet"]);
    let pods = options.pod_subnet.as_ref().map(|option| match services {
        Some(services) => subnets::add_missing_pod_ip_families(option, services),
        None => option.clone(),
    });
    let fields: [(&[&str], _, _); 3] = [
        (
            &["cluster", "networkAddon", "type"],
            &options.network_addon,
            "--network-addon",
        ),
        (
            &["cluster", "networking", "podSubnet"],
            &pods,
            "--pod-subnet",
        ),
        (
            &["cluster", "virtualIP", "address"],
            &options.virtual_ip,
            "--virtual-ip",
        ),
    ];
    for (path, option, flag) in fields {
        if let Some(option) = option {
            if let Some(origin @ ValueOrigin::File { .. }) = state.draft.origin(path)
                && state.draft.string_at(path) != Some(option)
            {
                state.skip_overridden(&origin, flag);
            }
            state
                .draft
                .set(field_path(path), option.as_str(), ValueOrigin::Flag(flag));
        }
    }
    if let Some((endpoint, origin)) = state.endpoint.take() {
        // Like kubeadm, use the default Kubernetes API port if none is given.
        let whole = endpoint.parse::<Endpoint>();
        let own = state.draft.string_at(&["machine", "kubelet", "nodeIP"]);
        if let Ok(endpoint) = &whole
            && (own == Some(endpoint.host()) || is_loopback_endpoint(endpoint))
            && endpoint.port() != Endpoint::DEFAULT_KUBERNETES_API_PORT
        {
            let error = ValueError::new(format!(
                "the endpoint {endpoint} points to this machine's own API server, which always listens on port {}",
                Endpoint::DEFAULT_KUBERNETES_API_PORT
            ));
            let hint = if is_loopback_endpoint(endpoint) {
                "pass --endpoint with the address of a control plane or its load balancer"
                    .to_owned()
            } else {
                format!(
                    "pass --endpoint {} when importing each machine of the cluster",
                    endpoint.host()
                )
            };
            state.record_error(&origin, error.with_hint(hint));
        }
        let whole = whole.map_or(endpoint, |endpoint| endpoint.to_string());
        let path = field_path(&["cluster", "controlPlaneEndpoint"]);
        state.draft.set(path, whole, origin);
    }
}

/// Whether the endpoint is a loopback address or `localhost`. A local proxy that listened there on
/// the kubeadm machines is not imported.
fn is_loopback_endpoint(endpoint: &Endpoint) -> bool {
    let address = endpoint.host().parse::<IpAddr>();
    address.map_or(endpoint.host() == "localhost", |address| {
        address.is_loopback()
    })
}
