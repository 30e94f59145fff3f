//! The objects that a joining node needs before it has an identity: the `cluster-info` ConfigMap
//! and the bootstrap token's Secret.

use std::time::SystemTime;

use data_encoding::BASE64;
use machine_config::{ClusterSecrets, MachineConfig};
use serde_json::{Value, json};

use super::token::BootstrapToken;
use super::{PUBLIC_NAMESPACE, config_map};
use crate::render::to_yaml;

/// Returns the `cluster-info` ConfigMap, which anyone may read and which the controller manager
/// signs with each bootstrap token.
pub(super) fn cluster_info_config_map(config: &MachineConfig, secrets: &ClusterSecrets) -> Value {
    let ca_data = secrets.kubernetes_ca.as_ref();
    let ca_data = ca_data.map(|ca| ca.trust_bundle()).unwrap_or_default();
    let ca_data = BASE64.encode(ca_data.as_pem().as_bytes());
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{
            "name": "",
            "cluster": {
                "certificate-authority-data": ca_data,
                "server": config.control_plane_endpoint().url(),
            },
        }],
        "contexts": [],
        "current-context": "",
        "preferences": {},
        "users": [],
    });
    config_map(
        PUBLIC_NAMESPACE,
        "cluster-info",
        json!({ "kubeconfig": to_yaml(&kubeconfig) }),
    )
}

/// Returns the Secret for the bootstrap token in the cluster's secrets, or `None` if there is no
/// token or no expiry time.
pub(super) fn token_secret(secrets: &ClusterSecrets, expires: Option<SystemTime>) -> Option<Value> {
    let token = secrets.bootstrap_token.clone()?;
    let token = BootstrapToken::new(token, Some(expires?), String::new(), &[], Vec::new());
    token.ok().map(|token| token.to_secret_object())
}
