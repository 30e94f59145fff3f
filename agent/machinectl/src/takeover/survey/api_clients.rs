//! Observes at which addresses the old kubelets, kube-proxy and other add-ons reach the Kubernetes API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use machine_cluster::kube_objects::text;
use machine_cluster::survey::takeover::{ApiClients, LiveNode, parse_server};
use machine_config::Endpoint;
use serde_json::Value;

use super::add_ons::{self, ClientContainer, ConfigMaps};
use super::kubelets;
use crate::failure::Failure;
use crate::takeover::live::KubeClient;

const CONCURRENT_CONFIG_MAPS: usize = 16;
const MAX_RESOLVED_NAMES: usize = 16;
const DNS_TIMEOUT: Duration = Duration::from_secs(10);

/// `kubeadm` is kubeadm's ClusterConfiguration, or null. Only the kubelets of `nodes` are queried.
pub(super) async fn observe(
    kube: &KubeClient,
    nodes: &[LiveNode],
    containers: &[ClientContainer],
    kubeadm: &Value,
) -> Result<ApiClients, Failure> {
    let mut clients = ApiClients {
        kubelets: Box::pin(kubelets::find_servers(kube, nodes)).await,
        ..ApiClients::default()
    };
    // Operators who replace kube-proxy often leave its ConfigMap behind.
    let path = "/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy";
    if kube.get(path).await?.is_some() {
        let object = config_map(kube, "kube-system", "kube-proxy").await?;
        clients.kube_proxy = kubeconfig_server(&object["data"]["kubeconfig.conf"]);
        clients.outdated_kube_proxies = add_ons::outdated_kube_proxies(containers, &object);
    }
    let maps = Box::pin(read_config_maps(kube, containers)).await?;
    clients.add_ons = add_ons::find_clients(containers, &maps);
    if !clients.add_ons.is_empty() {
        let daemon_sets = kube.list("/apis/apps/v1/daemonsets").await?;
        add_ons::add_daemon_set_placement(&mut clients.add_ons, &daemon_sets);
    }
    if kubeadm.is_object() {
        let endpoint = text(&kubeadm["controlPlaneEndpoint"]).to_lowercase();
        let name = "kube-system/kubeadm-config";
        clients.config_maps.insert(name, endpoint.parse().ok());
    }
    let cluster_info = config_map(kube, "kube-public", "cluster-info").await?;
    if let Some(server) = kubeconfig_server(&cluster_info["data"]["kubeconfig"]) {
        let name = "kube-public/cluster-info";
        clients.config_maps.insert(name, Some(server));
    }
    clients.resolved_names = Box::pin(resolve_names(&clients)).await;
    Ok(clients)
}

/// Returns null if the ConfigMap does not exist.
pub(super) async fn config_map(
    kube: &KubeClient,
    namespace: &str,
    name: &str,
) -> Result<Value, Failure> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{name}");
    Ok(Box::pin(kube.get(&path)).await?.unwrap_or_default())
}

/// Returns no address if the name does not resolve on this workstation.
pub(super) async fn resolve(host: &str) -> Vec<IpAddr> {
    if let Ok(ip) = host.parse() {
        return vec![ip];
    }
    match tokio::time::timeout(DNS_TIMEOUT, tokio::net::lookup_host((host, 0))).await {
        Ok(Ok(addresses)) => addresses.map(|address| address.ip()).collect(),
        _ => Vec::new(),
    }
}

async fn read_config_maps(
    kube: &KubeClient,
    containers: &[ClientContainer],
) -> Result<ConfigMaps, Failure> {
    let mut pending = Vec::new();
    for (namespace, name) in add_ons::needed_config_maps(containers) {
        pending.push(async move {
            let object = config_map(kube, &namespace, &name).await?;
            Ok::<_, Failure>(((namespace, name), object))
        });
    }
    stream::iter(pending)
        .buffer_unordered(CONCURRENT_CONFIG_MAPS)
        .try_collect()
        .await
}

fn kubeconfig_server(kubeconfig: &Value) -> Option<Endpoint> {
    let kubeconfig = serde_saphyr::from_str::<Value>(text(kubeconfig)).ok()?;
    parse_server(text(&kubeconfig["clusters"][0]["cluster"]["server"]))
}

async fn resolve_names(clients: &ApiClients) -> BTreeMap<String, Vec<IpAddr>> {
    let names: BTreeSet<_> = clients
        .servers()
        .filter(|server| server.ip().is_none())
        .map(Endpoint::host)
        .collect();
    let mut pending = Vec::new();
    for name in names.into_iter().take(MAX_RESOLVED_NAMES) {
        pending.push(async move { (name.to_owned(), resolve(name).await) });
    }
    join_all(pending).await.into_iter().collect()
}
