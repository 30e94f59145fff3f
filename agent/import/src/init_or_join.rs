//! Decides whether the imported machine bootstraps or joins its cluster, and whether the
//! `InitConfiguration`, the `JoinConfiguration` or neither applies to it.

use machine_config::Role;
use machine_config::syntax::YamlNode;

use super::ImportOptions;
use super::cluster;
use super::draft::field_path;
use super::input::InputValue;
use super::node::addons_installed_by_kubeadm_phase;
use super::state::ImportState;

/// The `InitConfiguration` or `JoinConfiguration` that applies to the imported machine.
pub(super) struct KubeadmInitOrJoinConfig {
    pub(super) init: Option<InputValue>,
    pub(super) join: Option<InputValue>,
    /// Whether the machine joins an existing cluster.
    pub(super) joins: bool,
}

/// Whether a `JoinConfiguration` is for a control plane. `controlPlane: null` counts as unset, but
/// an empty mapping counts as set.
pub(super) fn is_control_plane_join(join: &InputValue) -> bool {
    let control_plane = join.node.get("controlPlane");
    control_plane.is_some_and(|node| !node.is_null())
}

/// Whether an `InitConfiguration` describes a different machine than the one being imported.
pub(super) fn is_for_other_machine(init: &InputValue, options: &ImportOptions) -> bool {
    let new = options.existing_config.is_some() && options.current_role.is_none();
    let name = node_name(init).filter(|name| !name.is_empty());
    new && name.is_some() && options.hostname.is_some() && name != options.hostname.as_deref()
}

fn node_name(item: &InputValue) -> Option<&str> {
    let registration = item.node.get("nodeRegistration")?;
    registration.get("name").and_then(YamlNode::text)
}

/// Selects the document that applies to the imported machine, and reports the other as skipped.
/// `has_cluster` is whether the input has a `ClusterConfiguration`.
pub(super) fn select_document(
    init: Option<InputValue>,
    join: Option<InputValue>,
    options: &ImportOptions,
    has_cluster: bool,
    state: &mut ImportState,
) -> KubeadmInitOrJoinConfig {
    // The cluster-wide settings can also come from another config in the output directory.
    let has_cluster_settings = has_cluster || options.existing_config.is_some();
    let worker = options.role == Some(Role::Worker);
    let init_config = match (init, join) {
        // The first machine bootstraps the cluster, and later machines join it.
        (Some(init_config), Some(join_config)) if worker || prefers_join(&join_config, options) => {
            skip_init_config(&init_config, state);
            return joining(join_config, has_cluster_settings && worker, state);
        }
        (Some(init_config), None) if has_cluster_settings && worker => {
            if state.endpoint.is_none() {
                let address = advertise_address(&init_config).map(str::to_owned);
                cluster::set_endpoint_if_unset(address, init_config.origin.clone(), state);
            }
            skip_init_config(&init_config, state);
            return KubeadmInitOrJoinConfig {
                init: None,
                join: None,
                joins: true,
            };
        }
        (None, Some(join_config))
            if !has_cluster
                || options.role != Some(Role::ControlPlane)
                || options.existing_config.is_some()
                || is_control_plane_join(&join_config) =>
        {
            return joining(join_config, has_cluster_settings && worker, state);
        }
        (init_config, join_config) => {
            if let Some(join_config) = join_config {
                skip_join_config(&join_config, state);
            }
            init_config
        }
    };
    KubeadmInitOrJoinConfig {
        init: init_config,
        join: None,
        joins: false,
    }
}

/// Whether to use the `JoinConfiguration` when the input also has an `InitConfiguration`.
fn prefers_join(join_config: &InputValue, options: &ImportOptions) -> bool {
    let named = options.hostname.is_some() && node_name(join_config) == options.hostname.as_deref();
    let again =
        options.current_role == Some(Role::ControlPlane) && !is_control_plane_join(join_config);
    named || options.existing_config.is_some() && !again
}

/// Selects the `JoinConfiguration`. A control plane's document is skipped for a worker, because its
/// name, address and taints do not apply.
fn joining(
    join_config: InputValue,
    worker: bool,
    state: &mut ImportState,
) -> KubeadmInitOrJoinConfig {
    let is_other_machine = worker && is_control_plane_join(&join_config);
    if is_other_machine {
        if state.endpoint.is_none() {
            let server = discovery_endpoint(&join_config).map(str::to_owned);
            cluster::set_endpoint_if_unset(server, join_config.origin.clone(), state);
        }
        let why = "the document is for a control plane, but the imported machine is a worker";
        state.record_skipped(
            &join_config.origin,
            why,
            "no action is needed: a worker does not use a control plane's JoinConfiguration",
        );
    }
    KubeadmInitOrJoinConfig {
        init: None,
        join: Some(join_config).filter(|_| !is_other_machine),
        joins: true,
    }
}

/// Returns the API server endpoint from the discovery settings of a `JoinConfiguration`.
fn discovery_endpoint(join_config: &InputValue) -> Option<&str> {
    let token = join_config.node.get("discovery")?.get("bootstrapToken")?;
    let server = token.get("apiServerEndpoint")?.text();
    server.filter(|server| !server.is_empty())
}

/// Returns the API server's address from an `InitConfiguration`: `advertiseAddress`, or else
/// kubelet's `node-ip`.
fn advertise_address(init_config: &InputValue) -> Option<&str> {
    let is_specific = |text: &&str| !matches!(*text, "" | "0.0.0.0" | "::");
    let local = init_config.node.get("localAPIEndpoint");
    let local = local.and_then(|local| local.get("advertiseAddress")?.text());
    let args = || {
        init_config
            .node
            .get("nodeRegistration")?
            .get("kubeletExtraArgs")
    };
    let node = || {
        let args = args()?;
        let listed = args
            .list_entries()
            .iter()
            .find(|arg| arg.get("name").and_then(YamlNode::text) == Some("node-ip"));
        let value = listed.map_or_else(|| args.get("node-ip"), |arg| arg.get("value"));
        value?.text()?.split(',').next()
    };
    local.filter(is_specific).or_else(node)
}

/// Reports the `InitConfiguration` as skipped. Add-ons that its `skipPhases` disables stay
/// disabled, because they are cluster-wide.
fn skip_init_config(init_config: &InputValue, state: &mut ImportState) {
    let phases = init_config
        .node
        .get("skipPhases")
        .map(YamlNode::list_entries);
    for addon in phases
        .into_iter()
        .flatten()
        .flat_map(|phase| addons_installed_by_kubeadm_phase(phase.text()))
    {
        let enabled = field_path(&["cluster", addon, "enabled"]);
        state.draft.set(enabled, false, init_config.origin.clone());
    }
    let why = "the document is for the cluster's first machine, but the imported machine joins an existing cluster";
    state.record_skipped(
        &init_config.origin,
        why,
        "no action is needed: a joining machine does not need the InitConfiguration",
    );
}

fn skip_join_config(join_config: &InputValue, state: &mut ImportState) {
    state.record_skipped(
        &join_config.origin,
        "the document is for machines that join, but the imported machine is the cluster's first",
        "import the file again for each joining machine, into the same directory and with \
         --hostname",
    );
}
