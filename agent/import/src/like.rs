//! Copies cluster-wide settings from the config of an existing machine in the cluster.

use machine_config::Fault;
use machine_config::syntax::machine_document;
use machine_pki::Secret;
use serde_json::Value;

use super::account::Account;
use super::draft::at;
use super::input::Origin;

/// Fields of `cluster` that are not copied, because they come from the secrets and the command
/// line.
const OTHERS: [&str; 2] = ["id", "controlPlaneEndpoint"];

/// Copies the `cluster` section of an existing config, except for fields that the draft already
/// has.
pub(super) fn cluster(name: &str, config: &Secret, account: &mut Account) {
    let Some(document) = machine_document(config.expose()) else {
        let fault = Fault::new(format!("{name} contains no MachineConfig document"));
        return account.refuse(&origin(), fault);
    };
    let fields = document.get("cluster").and_then(Value::as_object);
    for (key, value) in fields.into_iter().flatten() {
        let path = ["cluster", key.as_str()];
        if !OTHERS.contains(&path[1]) && !account.draft.has(&at(&path)) {
            account.draft.set(at(&path), value.clone(), origin());
        }
    }
    endpoint(config, account);
}

/// Copies the control plane endpoint from an existing config, unless an endpoint is already set.
pub(super) fn endpoint(config: &Secret, account: &mut Account) {
    if account.endpoint.is_some() {
        return;
    }
    let document = machine_document(config.expose()).unwrap_or_default();
    let endpoint = document["cluster"]["controlPlaneEndpoint"].as_str();
    account.endpoint = endpoint.map(|endpoint| (endpoint.to_owned(), origin()));
}

/// Copies the endpoint and the disabled add-ons. With kubeadm, these may appear only in the first
/// machine's documents.
pub(super) fn first(config: &Secret, account: &mut Account) {
    endpoint(config, account);
    let document = machine_document(config.expose()).unwrap_or_default();
    for addon in ["dns", "proxy"] {
        let enabled = at(&["cluster", addon, "enabled"]);
        if document["cluster"][addon]["enabled"] == false && !account.draft.has(&enabled) {
            account.draft.set(enabled, false, origin());
        }
    }
}

fn origin() -> Origin {
    Origin::Nowhere("cluster")
}
