//! Copies cluster-wide settings from the config of an existing machine in the cluster.

use machine_config::ValueError;
use machine_config::syntax::machine_config_as_json;
use machine_pki::Secret;
use serde_json::Value;

use super::draft::field_path;
use super::input::ValueOrigin;
use super::state::ImportState;

/// Fields of `cluster` that are not copied, because they come from the secrets and the command
/// line.
const EXCLUDED_FIELDS: [&str; 2] = ["id", "controlPlaneEndpoint"];

/// Copies the `cluster` section of an existing config, except for fields that the draft already
/// has.
pub(super) fn copy_cluster_section(name: &str, config: &Secret, state: &mut ImportState) {
    let Some(document) = machine_config_as_json(config.expose()) else {
        let error = ValueError::new(format!("{name} contains no MachineConfig document"));
        return state.record_error(&origin(), error);
    };
    let fields = document.get("cluster").and_then(Value::as_object);
    for (key, value) in fields.into_iter().flatten() {
        let path = ["cluster", key.as_str()];
        if !EXCLUDED_FIELDS.contains(&path[1]) && !state.draft.has(&field_path(&path)) {
            state.draft.set(field_path(&path), value.clone(), origin());
        }
    }
    copy_endpoint(config, state);
}

/// Copies the control plane endpoint from an existing config, unless an endpoint is already set.
pub(super) fn copy_endpoint(config: &Secret, state: &mut ImportState) {
    if state.endpoint.is_some() {
        return;
    }
    let document = machine_config_as_json(config.expose()).unwrap_or_default();
    let endpoint = document["cluster"]["controlPlaneEndpoint"].as_str();
    state.endpoint = endpoint.map(|endpoint| (endpoint.to_owned(), origin()));
}

/// Copies the endpoint and the disabled add-ons. With kubeadm, these may appear only in the first
/// machine's documents.
pub(super) fn copy_endpoint_and_disabled_addons(config: &Secret, state: &mut ImportState) {
    copy_endpoint(config, state);
    let document = machine_config_as_json(config.expose()).unwrap_or_default();
    for addon in ["dns", "proxy"] {
        let enabled = field_path(&["cluster", addon, "enabled"]);
        if document["cluster"][addon]["enabled"] == false && !state.draft.has(&enabled) {
            state.draft.set(enabled, false, origin());
        }
    }
}

fn origin() -> ValueOrigin {
    ValueOrigin::Implicit("cluster")
}
