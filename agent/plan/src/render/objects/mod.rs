//! Renders the Kubernetes objects that the cluster needs, in the order in which they are applied.

mod bootstrap;
mod cluster_owned;
mod cluster_source;
mod config_maps;
mod coredns;
mod dropped;
mod login;
pub(super) mod proxy;
mod rbac;
mod takeover;
mod token;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use machine_config::{ClusterSecrets, MachineConfig};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::formats::yaml;

pub use cluster_owned::{
    AppliedDigests, ApplyDecision, UserEditableObject, decide_apply, object_key,
    user_editable_objects,
};
pub use dropped::{EarlierConfig, ObjectRemovedFromConfig, objects_removed_from_config};
pub(crate) use rbac::admin_role_binding;
pub use takeover::{
    Adoption, KEEP_WORKER_LABEL, OldDnsDecision, decide_adoption, decide_old_dns,
    is_dns_service_of, old_nodes_hint, takeover_marker,
};
pub use token::{
    BootstrapToken, InvalidTokenError, TOKEN_SECRET_TYPE, TOKEN_USAGES, is_token_id,
    kubeadm_join_command, token_secret_name,
};

/// kubeadm's default lifetime of a bootstrap token. Callers add it to the current time to get the
/// expiry time.
pub const BOOTSTRAP_TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// The group that a bootstrap token gives to a joining node.
const JOINING_NODES_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";
/// The group of nodes that have joined.
const NODES_GROUP: &str = "system:nodes";
const SYSTEM_NAMESPACE: &str = "kube-system";
const PUBLIC_NAMESPACE: &str = "kube-public";

/// The annotation that controls what happens to an object that someone else has changed. Without
/// it, an apply overwrites their changes.
pub const CONFLICT_POLICY_ANNOTATION: &str = "machined/if-changed";
/// The value of [`CONFLICT_POLICY_ANNOTATION`] that preserves other people's changes: the agent
/// neither overwrites nor deletes a changed object.
pub const CONFLICT_POLICY_KEEP_EDITS: &str = "keep";

/// Returns every object that kubeadm creates for this Kubernetes version. RBAC comes first, so that
/// permissions exist before they are needed, followed by configuration and add-ons.
///
/// The bootstrap token's Secret is included only if `token_expires` is set. A token that never
/// expires is a security risk, and applying a new expiry time in every reconcile pass would have
/// the same effect. Choose the time once, for example [`BOOTSTRAP_TOKEN_LIFETIME`] after the
/// bootstrap request.
#[must_use]
pub fn kubeadm_cluster_objects(
    config: &MachineConfig,
    secrets: &ClusterSecrets,
    token_expires: Option<SystemTime>,
) -> Vec<Value> {
    let mut objects = rbac::base_rbac_objects(config);
    objects.push(bootstrap::cluster_info_config_map(config, secrets));
    objects.extend(bootstrap::token_secret(secrets, token_expires));
    objects.extend(config_maps::kubeadm_config_objects(config));
    objects.extend(config_maps::kubelet_config_objects(config));
    objects.extend(addon_objects(config));
    if config.gitops().is_some() {
        objects.extend(cluster_source::cluster_source_objects());
    }
    if config.login().is_some() {
        objects.extend(login::login_cluster_roles());
    }
    objects
}

/// Returns the objects of kube-proxy and CoreDNS, if the config enables those add-ons.
#[must_use]
pub fn addon_objects(config: &MachineConfig) -> Vec<Value> {
    let mut objects = Vec::new();
    if config.kube_proxy().enabled {
        objects.extend(proxy::kube_proxy_objects(config));
    }
    if config.installs_coredns() {
        objects.extend(coredns::coredns_objects(config));
    }
    objects
}

/// Returns the add-on objects that another config may have applied but this config does not want,
/// identified by kind and name, in deletion order. `wanted` holds all objects of this config,
/// including the user's.
#[must_use]
pub fn unwanted_addon_objects(config: &MachineConfig, wanted: &[Value]) -> Vec<Value> {
    let wanted: BTreeSet<String> = wanted.iter().map(format_kind_and_name).collect();
    let mut unwanted = proxy::kube_proxy_objects(config);
    unwanted.extend(coredns::all_possible_objects(config));
    unwanted.retain(|object| !wanted.contains(&format_kind_and_name(object)));
    unwanted.reverse();
    unwanted.iter().map(object_identity).collect()
}

fn object_identity(object: &Value) -> Value {
    let metadata = &object["metadata"];
    json!({
        "apiVersion": object["apiVersion"],
        "kind": object["kind"],
        "metadata": { "name": metadata["name"], "namespace": metadata["namespace"] },
    })
}

/// The error for a user-supplied manifest that is not a valid Kubernetes object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestError {
    /// The manifest's location in the config, such as `cluster.extraManifests[2]`.
    pub config_path: String,
    /// The problem with the manifest.
    pub cause: String,
}

impl std::fmt::Display for ManifestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.config_path, self.cause)
    }
}

impl std::error::Error for ManifestError {}

/// Parses the network add-on's manifests and the user's extra manifests, in config order.
///
/// # Errors
///
/// Fails if a manifest is not valid YAML, or is not an object with `apiVersion`, `kind` and a name.
pub fn parse_user_manifests(config: &MachineConfig) -> Result<Vec<Value>, ManifestError> {
    let mut objects = Vec::new();
    let addon = config.network_addon().manifests();
    parse_manifests("cluster.networkAddon.manifests", addon, &mut objects)?;
    parse_manifests(
        "cluster.extraManifests",
        config.extra_manifests(),
        &mut objects,
    )?;
    Ok(objects)
}

/// Returns the config location, such as `cluster.extraManifests[2]`, of the user's manifest that
/// defines the object with this kind and name.
#[must_use]
pub fn find_manifest_config_key(config: &MachineConfig, name: &str) -> Option<String> {
    let addon = config.network_addon().manifests();
    let lists = [
        ("cluster.networkAddon.manifests", addon),
        ("cluster.extraManifests", config.extra_manifests()),
    ];
    lists.into_iter().find_map(|(list, manifests)| {
        let defines_object = |text: &String| {
            let objects = yaml::parse_documents(text).unwrap_or_default();
            objects
                .iter()
                .any(|object| format_kind_and_name(object) == name)
        };
        let index = manifests.iter().position(defines_object)?;
        Some(format!("{list}[{index}]"))
    })
}

fn parse_manifests(
    list: &str,
    manifests: &[String],
    objects: &mut Vec<Value>,
) -> Result<(), ManifestError> {
    for (index, text) in manifests.iter().enumerate() {
        let error = |cause: &str| ManifestError {
            config_path: format!("{list}[{index}]"),
            cause: cause.to_owned(),
        };
        let documents = yaml::parse_documents(text).map_err(|_| error("is not valid YAML"))?;
        for document in documents.into_iter().filter(|document| !document.is_null()) {
            if RequiredFields::deserialize(&document).is_err() {
                return Err(error(
                    "is not a Kubernetes object with apiVersion, kind and metadata.name",
                ));
            }
            objects.push(document);
        }
    }
    Ok(())
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(dead_code, reason = "only their presence matters")]
struct RequiredFields {
    api_version: String,
    kind: String,
    metadata: RequiredMetadata,
}

#[derive(Deserialize)]
#[expect(dead_code, reason = "only its presence matters")]
struct RequiredMetadata {
    name: String,
}

fn config_map(namespace: &str, name: &str, data: Value) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": name, "namespace": namespace },
        "data": data,
    })
}

/// Returns a ServiceAccount in `kube-system`. It has a label because server-side apply records an
/// owner only for applied fields, and the agent deletes only objects that it owns.
fn service_account(name: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": { "name": name, "namespace": SYSTEM_NAMESPACE, "labels": { "k8s-app": name } },
    })
}

/// Formats a Kubernetes object's identity as "Kind namespace/name", or "Kind name" if it has no
/// namespace.
pub fn format_kind_and_name(object: &Value) -> String {
    let text = |pointer| {
        object
            .pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or("")
    };
    match text("/metadata/namespace") {
        "" => format!("{} {}", text("/kind"), text("/metadata/name")),
        namespace => format!("{} {namespace}/{}", text("/kind"), text("/metadata/name")),
    }
}
