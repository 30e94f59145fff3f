//! Imports Talos's Kubernetes documents: cluster, node, KubePrism, audit, authentication,
//! authorization and admission.

use machine_config::merge::apply_merge_patch;
use machine_config::syntax::{YamlKey, YamlNode, YamlValue};
use machine_config::{KubernetesVersion, yaml};
use serde_json::json;

use super::super::draft::field_path;
use super::super::input::{InputSection, InputValue};
use super::super::state::ImportState;
use super::documents::CrossDocumentSettings;
use super::{cluster, components, features, kubelet, machine, mapping_to_yaml};

/// The key of the control plane role label, and of the taint that keeps pods off control planes.
pub(super) const CONTROL_PLANE_KEY: &str = "node-role.kubernetes.io/control-plane";
/// The label that excludes a node from external load balancers.
pub(super) const EXCLUDE_FROM_LB_LABEL: &str =
    "node.kubernetes.io/exclude-from-external-load-balancers";
/// The labels that the agent sets on control planes automatically.
const CONTROL_PLANE_LABELS: [&str; 2] = [CONTROL_PLANE_KEY, EXCLUDE_FROM_LB_LABEL];

pub(super) fn import_cluster_document(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    state.copy_string(
        section.take("clusterName"),
        field_path(&["cluster", "name"]),
    );
    cluster::import_endpoint(section.take("endpoint"), state);
}

pub(super) fn import_node_document(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    kubelet::skip_registration_options(section, state);
    kubelet::import_node_ip_subnets(section.take("nodeIP"), state);
    let is_control_plane = state.draft.string_at(&["machine", "role"]) == Some("controlplane");
    let kubelet = ["machine", "kubelet"];
    let [labels, annotations] =
        ["nodeLabels", "nodeAnnotations"].map(|name| [kubelet[0], kubelet[1], name]);
    let own = |item: InputValue| {
        without_keys(
            item,
            if is_control_plane {
                &CONTROL_PLANE_LABELS
            } else {
                &[]
            },
        )
    };
    let origin = section.origin("taints").or(section.origin("labels"));
    let written = section.take("labels");
    if let Some(written) = &written
        && is_control_plane
        && written.node.get(EXCLUDE_FROM_LB_LABEL).is_none()
    {
        state.record_note(
            &written.origin,
            &format!(
                "the Talos config lacks the label {EXCLUDE_FROM_LB_LABEL}, but control planes get \
                 it by default, so cloud load balancers and MetalLB exclude them"
            ),
            "to remove the label, set cluster.excludeControlPlanesFromLoadBalancers: false",
        );
    }
    machine::import_string_map(written.map(own), &labels, state);
    machine::import_string_map(section.take("annotations"), &annotations, state);
    let taints = section.take("taints");
    let tainted = taints
        .as_ref()
        .is_some_and(|taints| taints.node.get(CONTROL_PLANE_KEY).is_some());
    if is_control_plane {
        let taints = taints.map(|taints| without_keys(taints, &[CONTROL_PLANE_KEY]));
        machine::import_taint_map(taints, state);
        // A document with neither taints nor labels keeps the default control plane taint.
        if let Some(origin) = origin.filter(|_| !tainted) {
            let path = field_path(&["cluster", "allowSchedulingOnControlPlanes"]);
            state.draft.set(path, true, origin);
        }
    } else {
        machine::import_taint_map(taints, state);
    }
}

/// Removes the given keys from a mapping.
fn without_keys(mut item: InputValue, keys: &[&str]) -> InputValue {
    if let YamlValue::Map(entries) = &mut item.node.body {
        let other = |key: &YamlKey| !keys.contains(&key.text.as_deref().unwrap_or_default());
        entries.retain(|(key, _)| other(key));
    }
    item
}

pub(super) fn import_kube_prism(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    if let Some(origin) = section.origin("port") {
        let path = field_path(&["cluster", "nodeLoadBalancer"]);
        state.draft.set(path, true, origin);
    }
    features::skip_kube_prism_port(section.take("port"), state);
    let name = section.take("tlsServerName");
    let why = "a custom TLS server name is not supported: kubelet always verifies the API server by the control plane endpoint's name";
    state.skip_unless_default(name, &[], why, "remove this setting");
}

pub(super) fn import_audit_policy(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    if let Some(item) = section.take("configuration")
        && let Some(text) = mapping_to_yaml(&item)
    {
        let to = field_path(&["cluster", "apiServer", "auditPolicy"]);
        state.draft.set_if_valid(to, text, item.origin);
    }
}

/// Opens the API server's health endpoints to anonymous requests. Otherwise the whole authentication
/// config would be invalid, and its JWT issuers would be skipped with it.
fn allow_health_probes(item: &mut InputValue, state: &mut ImportState) {
    let Some(anonymous) = item.node.get("anonymous").filter(|node| !node.is_null()) else {
        return;
    };
    let anonymous = anonymous.to_helm_json();
    let is_enabled = anonymous["enabled"] == true;
    let listed = anonymous["conditions"].as_array().filter(|_| is_enabled);
    let mut conditions = listed.cloned().unwrap_or_default();
    let mut missing = ["/livez", "/readyz"]
        .map(|path| json!({ "path": path }))
        .to_vec();
    missing.retain(|probe| !conditions.contains(probe));
    if missing.is_empty() || is_enabled && conditions.is_empty() {
        return;
    }
    conditions.extend(missing);
    let patch = json!({ "anonymous": { "enabled": true, "conditions": conditions } });
    for patch in yaml::parse(&patch.to_string(), &mut Vec::new()) {
        apply_merge_patch(&mut item.node, patch);
    }
    state.record_note(
        &item.origin,
        "anonymous access to /livez and /readyz is allowed, because kubelet and the load \
         balancers probe the API server without credentials",
        "no action is needed",
    );
}

/// Imports the authentication config, and sets the `apiVersion` and `kind`, which Talos may omit.
pub(super) fn import_authentication(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let Some(item) = section.take("configuration") else {
        return;
    };
    let mut item = without_keys(item, &["apiVersion", "kind"]);
    // A takeover must not give anonymous clients more access than the running cluster does.
    if !state.is_talos_takeover {
        allow_health_probes(&mut item, state);
    }
    let Some(text) = mapping_to_yaml(&item) else {
        return;
    };
    let version = state.draft.string_at(&["cluster", "kubernetesVersion"]);
    let version = version.and_then(|text| text.parse::<KubernetesVersion>().ok());
    let api = if version.is_none_or(|version| version.is_at_least_minor(34)) {
        "v1"
    } else {
        "v1beta1"
    };
    let head =
        format!("apiVersion: apiserver.config.k8s.io/{api}\nkind: AuthenticationConfiguration\n");
    let to = field_path(&["cluster", "apiServer", "authenticationConfiguration"]);
    state.draft.set_if_valid(to, head + &text, item.origin);
}

/// Reports authorizers as skipped, except for `Node` and `RBAC`, which are enabled by default.
pub(super) fn skip_authorizer(
    section: &mut InputSection,
    _: &mut CrossDocumentSettings,
    state: &mut ImportState,
) {
    let _ = section.take("name");
    let instead = "cluster.apiServer.authorizationConfiguration";
    let why = "this authorizer is not imported: the API server uses only the Node and RBAC authorizers by default";
    state.skip_unless_default(section.take("type"), &["Node", "RBAC"], why, instead);
    state.skip_unless_default(section.take("webhook"), &[], why, instead);
}

/// Combines the admission plugin configs into one `AdmissionConfiguration` for the API server.
pub(super) fn import_admission_plugins(plugins: Vec<InputValue>, state: &mut ImportState) {
    let Some(first) = plugins.first() else {
        return;
    };
    let (origin, place) = (first.origin.clone(), first.node.place);
    let plugins = plugins.into_iter();
    let plugins = plugins.map(|plugin| without_keys(plugin, &["apiVersion", "kind"]).node);
    let list = YamlNode {
        place,
        bytes: 0..0,
        body: YamlValue::List(plugins.collect()),
    };
    let mut out = components::admission_config_writer();
    out.write_node("plugins", &list);
    let to = field_path(&["cluster", "apiServer", "admissionConfiguration"]);
    state.draft.set_if_valid(to, out.finish(), origin);
}
