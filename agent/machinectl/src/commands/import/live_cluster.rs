//! Reads the facts that a takeover imports from the running cluster. Changes nothing.

use std::path::Path;

use machine_cluster::kube_objects::{is_machined_node, name_of, text};
use machine_cluster::urls::{https_url, is_on_loopback};
use machine_config::ClusterSecrets;
use machine_import::{InputFile, LiveCluster};
use machine_pki::TrustBundle;
use serde_json::Value;

use crate::failure::{Failure, FailureKind};
use crate::takeover::live::{EtcdClient, KubeClient};

const ETCD_CLIENT_PORT: u16 = 2379;
/// The ConfigMaps in `kube-system` that have a document to import, each with the document's key.
const CONFIG_MAPS: [(&str, &str); 3] = [
    ("kubeadm-config", "ClusterConfiguration"),
    ("kubelet-config", "kubelet"),
    ("kube-proxy", "config.conf"),
];

/// Reads the cluster with certificates from the imported CAs, which proves that the cluster trusts them.
/// Leaves the etcd version to [`etcd_version`]. `advertised` is the URL of the copied API server.
pub(super) async fn read(
    kubeconfig: &Path,
    advertised: Option<&str>,
    secrets: &ClusterSecrets,
) -> Result<LiveCluster, Failure> {
    let mut kube = connect(kubeconfig, secrets)?;
    // Kubespray's admin.conf works only on a control plane, or through a tunnel.
    if let Some(url) = advertised.filter(|_| is_on_loopback(kube.url()))
        && let Err(failure) = Box::pin(kube.get("/version")).await
    {
        crate::tell!(
            "note: using the API server's --advertise-address, because the kubeconfig's server is \
             on loopback and {}",
            failure.message
        );
        kube = kube.at(url)?;
    }
    crate::tell!("reading the cluster at {}", kube.url());
    let version = kube.get("/version").await?.unwrap_or_default();
    let nodes = kube.list("/api/v1/nodes").await?;
    if let Some(node) = nodes.iter().find(|node| is_machined_node(node)) {
        return Err(Failure::refused(format!(
            "cannot import the cluster again: {} already runs machined",
            name_of(node)
        ))
        .with_next_step("continue with the cluster file and the secrets of the first import"));
    }
    let mut documents = Vec::new();
    for (name, key) in CONFIG_MAPS {
        let path = format!("/api/v1/namespaces/kube-system/configmaps/{name}");
        let object = kube.get(&path).await?.unwrap_or_default();
        documents.extend(object["data"][key].as_str().map(|document| InputFile {
            name: format!("ConfigMap {name}"),
            bytes: document.as_bytes().to_vec(),
        }));
    }
    let proxy = kube
        .get("/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy")
        .await?;
    let dns = kube
        .get("/apis/apps/v1/namespaces/kube-system/deployments/coredns")
        .await?;
    Ok(LiveCluster {
        server: kube.url().to_owned(),
        version: text(&version["gitVersion"]).to_owned(),
        etcd_version: None,
        nodes,
        documents,
        has_kube_proxy: proxy.is_some_and(|proxy| !is_disabled(&proxy)),
        // A CoreDNS that Helm has installed stays under Helm's control.
        has_core_dns: dns
            .is_some_and(|dns| dns["metadata"]["labels"]["app.kubernetes.io/managed-by"] != "Helm"),
    })
}

/// Returns the version that new etcd members must run, or `None` if etcd is external.
pub(super) async fn etcd_version(
    live: &LiveCluster,
    secrets: &ClusterSecrets,
    requested: Option<&str>,
) -> Result<Option<String>, Failure> {
    match requested {
        _ if secrets.external_etcd.is_some() => Ok(None),
        Some(version) => Ok(Some(version.to_owned())),
        None => query_etcd_version(live, secrets).await.map(Some),
    }
}

/// Whether a DaemonSet selects no Node. Calico's eBPF mode disables kube-proxy in this way.
fn is_disabled(daemon_set: &Value) -> bool {
    let status = &daemon_set["status"];
    !status["observedGeneration"].is_null() && status["desiredNumberScheduled"].as_u64() == Some(0)
}

fn connect(kubeconfig: &Path, secrets: &ClusterSecrets) -> Result<KubeClient, Failure> {
    let configured = KubeClient::from_kubeconfig(kubeconfig)?;
    let kube = KubeClient::from_secrets(secrets, configured.url())?;
    let trusted = TrustBundle::from_pem([configured.ca_pem()]);
    let fingerprint = machine_pki::certificate_fingerprint(kube.ca_pem()).unwrap_or_default();
    if trusted.fingerprints().contains(&fingerprint) || trusted.has_issued(kube.ca_pem()) {
        return Ok(kube);
    }
    Err(Failure::refused(format!(
        "the imported keys belong to another cluster: {} has a different CA for {}",
        kubeconfig.display(),
        kube.url()
    ))
    .with_next_step(
        "check the kubeconfig's current context, and take the keys from a control plane of that \
         cluster",
    ))
}

/// Returns the version of the first etcd member that responds.
async fn query_etcd_version(
    live: &LiveCluster,
    secrets: &ClusterSecrets,
) -> Result<String, Failure> {
    let etcd = EtcdClient::from_secrets(secrets)?;
    let mut failures = Vec::new();
    for address in live.control_plane_addresses() {
        let url = https_url(address, ETCD_CLIENT_PORT);
        crate::tell!("reading the etcd version from {url}");
        match etcd.status(&url).await {
            Ok(status) => return Ok(status.version),
            Err(failure) => failures.push(failure),
        }
    }
    Err(etcd_query_failure(&failures))
}

/// Combines the failures of all control planes.
fn etcd_query_failure(failures: &[Failure]) -> Failure {
    let Some(first) = failures.first() else {
        return Failure::refused(
            "no Node has an internal IP address and the label \
             node-role.kubernetes.io/control-plane",
        )
        .with_next_step("add the label to the Nodes of the control planes");
    };
    // A member that is down must not hide another member's refusal of the imported CA.
    let messages: Vec<_> = failures.iter().map(|one| one.message.as_str()).collect();
    // --etcd-version would skip the import's only test of the etcd CA against the cluster.
    let next = if failures
        .iter()
        .any(|one| one.kind == FailureKind::NotPermitted)
    {
        "copy the etcd CA and its key from a control plane of this cluster, and check that etcd's \
         certificates have not expired and contain the Nodes' addresses"
    } else {
        "check that the etcd CA belongs to this cluster and that this computer can reach port \
         2379, or pass --etcd-version"
    };
    Failure::new(first.kind, messages.join("; ")).with_next_step(next)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn daemon_set_is_disabled_if_its_controller_has_found_no_node() {
        for (generation, desired, expected) in
            [(Some(2), 0, true), (Some(2), 3, false), (None, 0, false)]
        {
            let status =
                json!({ "observedGeneration": generation, "desiredNumberScheduled": desired });
            assert_eq!(is_disabled(&json!({ "status": status })), expected);
        }
    }

    #[test]
    fn tls_refusal_gets_no_advice_to_skip_the_query() {
        let down = || Failure::unreachable("down");
        for (second, suggests_flag) in [(down(), true), (Failure::not_permitted("TLS"), false)] {
            let next = etcd_query_failure(&[down(), second]).next.unwrap();
            assert_eq!(next.contains("--etcd-version"), suggests_flag, "{next}");
        }
    }
}
