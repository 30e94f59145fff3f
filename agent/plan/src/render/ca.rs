//! Renders the CA certificates and keys that a machine stores, and a worker's bootstrap kubeconfig.

use machine_config::{CaCertAndOptionalKey, ClusterSecrets, MachineConfig, Role};
use machine_pki::Secret;

use super::kubeconfig::bootstrap_kubeconfig;
use super::{PKI_DIR, kube_api_url_for_node};
use crate::render::files::RenderedFile;

/// The path of the kubeconfig with which a worker's kubelet requests its first certificate.
pub const BOOTSTRAP_KUBECONFIG_PATH: &str = "/etc/kubernetes/bootstrap-kubelet.conf";

/// The file in the PKI directory that has only the Kubernetes CA that signs.
pub(super) const SIGNING_CA_FILE: &str = "ca-signing.crt";

/// Renders the CA files for the machine's role.
///
/// - A control plane gets the certificate and key of every CA that Kubernetes and etcd use, and the
///   service account key pair. With an external etcd, it gets that etcd's CA certificate and a
///   client certificate and key, at kubeadm's paths.
/// - A worker gets the Kubernetes CA certificate without the key, and a kubeconfig at
///   [`BOOTSTRAP_KUBECONFIG_PATH`]. Its kubelet uses that file until it has its own certificate. It
///   also reads the file after each boot to recreate `kubelet.conf`, which works even with an
///   expired token or, on a pool member, with none.
/// - A machine with the `etcd` role gets the etcd CA certificate.
///
/// The machine API's CA is not rendered to a file: the agent holds it.
#[must_use]
pub fn ca_files(config: &MachineConfig, secrets: &ClusterSecrets) -> Vec<RenderedFile> {
    match config.role() {
        Role::ControlPlane => control_plane_files(secrets),
        Role::Worker => worker_files(config, secrets),
        // The agent holds the key that signs this machine's etcd certificates, as it does for the
        // machine API.
        Role::Etcd => etcd_machine_files(secrets),
    }
}

fn control_plane_files(secrets: &ClusterSecrets) -> Vec<RenderedFile> {
    let mut files = Vec::new();
    let pairs = [
        ("ca", secrets.kubernetes_ca.as_ref()),
        ("front-proxy-ca", secrets.front_proxy_ca.as_ref()),
        ("etcd/ca", secrets.etcd_ca.as_ref()),
    ];
    for (name, pair) in pairs {
        let Some(pair) = pair else { continue };
        files.push(ca_certificate_file(name, pair));
        if let Some(key) = &pair.key {
            files.push(RenderedFile::secret(
                format!("{PKI_DIR}/{name}.key"),
                key.clone(),
            ));
        }
    }
    // The controller manager signs with exactly one certificate, but `ca.crt` has two during a
    // rotation.
    files.extend(secrets.kubernetes_ca.iter().map(|ca| {
        let path = format!("{PKI_DIR}/{SIGNING_CA_FILE}");
        RenderedFile::world_readable(path, ca.issuing_certificate.as_str())
    }));
    if let Some(client) = &secrets.external_etcd {
        files.push(RenderedFile::world_readable(
            format!("{PKI_DIR}/etcd/ca.crt"),
            client.ca.as_str(),
        ));
        let path = |extension: &str| format!("{PKI_DIR}/apiserver-etcd-client.{extension}");
        files.push(RenderedFile::world_readable(
            path("crt"),
            client.certificate.as_str(),
        ));
        files.push(RenderedFile::secret(path("key"), client.key.clone()));
    }
    if let Some(account) = &secrets.service_account {
        if let Some(key) = &account.key {
            files.push(RenderedFile::secret(
                format!("{PKI_DIR}/sa.key"),
                key.clone(),
            ));
        }
        files.push(RenderedFile::root_only(
            format!("{PKI_DIR}/sa.pub"),
            account.verification_keys(),
        ));
    }
    files
}

/// kubeadm's API server certificates lack the loopback address, so a kubelet cannot verify the old
/// API servers through the node load balancer.
fn kube_api_url_for_worker_kubelet(config: &MachineConfig) -> String {
    match config.takeover().map(|takeover| takeover.from) {
        Some(machine_config::TakeoverSource::Kubeadm) => config.control_plane_endpoint().url(),
        _ => kube_api_url_for_node(config),
    }
}

fn worker_files(config: &MachineConfig, secrets: &ClusterSecrets) -> Vec<RenderedFile> {
    let Some(ca) = &secrets.kubernetes_ca else {
        return Vec::new();
    };
    let no_token = Secret::new(String::new());
    let text = bootstrap_kubeconfig(
        config.cluster_name(),
        &kube_api_url_for_worker_kubelet(config),
        ca.trust_bundle().as_pem(),
        secrets.bootstrap_token.as_ref().unwrap_or(&no_token),
    );
    vec![
        ca_certificate_file("ca", ca),
        RenderedFile::secret(BOOTSTRAP_KUBECONFIG_PATH, text),
    ]
}

fn etcd_machine_files(secrets: &ClusterSecrets) -> Vec<RenderedFile> {
    let ca = secrets.etcd_ca.iter();
    ca.map(|pair| ca_certificate_file("etcd/ca", pair))
        .collect()
}

fn ca_certificate_file(name: &str, pair: &CaCertAndOptionalKey) -> RenderedFile {
    RenderedFile::world_readable(
        format!("{PKI_DIR}/{name}.crt"),
        pair.trust_bundle().as_pem(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_avoids_the_node_load_balancer_while_kubeadm_api_servers_exist() {
        let text = include_str!("../../../config/tests/documents/accepted/takeover.yaml");
        for (source, expected) in [
            ("from: kubeadm", "https://api.demo.example:6443"),
            ("from: talos", "https://127.0.0.1:7445"),
        ] {
            let text = text.replace("from: talos", source);
            let parsed = machine_config::parse_and_validate(text.as_bytes()).unwrap();
            assert_eq!(kube_api_url_for_worker_kubelet(&parsed.config), expected);
        }
    }
}
