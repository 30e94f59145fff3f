//! Observes the cluster that is taken over through its API servers, and changes nothing.

use std::net::IpAddr;

use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use machine_cluster::file::MachineEntry;
use machine_cluster::kube_objects::{is_machined_node, items, name_of, node_addresses, text};
use machine_cluster::survey::local_data::LocalData;
use machine_cluster::survey::takeover::{
    ApiServer, LiveCluster, LiveNode, TakeoverSettings, TakeoverSurvey,
};
use machine_cluster::survey::{KubernetesNode, Survey};
use machine_cluster::urls::https_url;
use machine_config::Endpoint;
use machine_pki::TrustBundle;
use machine_plan::render::API_SERVER_PORT;
use serde_json::Value;

use super::pods::add_pod_facts;
use super::{add_ons, api_clients, finish, image, observe_etcd};
use crate::client::session::Session;
use crate::client::target::Target;
use crate::cluster_file::ClusterFile;
use crate::failure::{Failure, FailureKind};
use crate::takeover::inventory::kept_worker;
use crate::takeover::live::{self, KubeClient, VERIFIED_ANNOTATION};

const CONCURRENT_NODES: usize = 8;

/// During a takeover, adds the running cluster to the survey. The Nodes and the etcd members are
/// then known even if no agent can list them. At the end of a takeover, examines the old CoreDNS.
/// `selected_target` returns the current address of a machine, if that machine is selected.
pub(crate) async fn extend_survey(
    file: &ClusterFile,
    settings: Option<&TakeoverSettings>,
    session: &Session,
    selected_target: impl Fn(&MachineEntry) -> Option<Target>,
    survey: &mut Survey,
) {
    let Some(settings) = settings else {
        if survey.has_machine_in_takeover() {
            Box::pin(finish::observe(file, survey)).await;
        }
        return;
    };
    let live = Box::pin(observe(file, settings, survey)).await;
    if let Ok(live) = &live {
        survey.nodes = Ok(live.nodes.iter().map(|node| node.summary.clone()).collect());
        if settings.has_stacked_etcd() {
            survey.members = live
                .etcd
                .clone()
                .map(|etcd| etcd.members)
                .map_err(|failure| failure.message);
        }
    }
    let refused_images =
        Box::pin(image::find_refusals(file, session, selected_target, survey)).await;
    survey.takeover = Some(Box::new(TakeoverSurvey {
        settings: settings.clone(),
        live: live.map_err(Into::into),
        refused_images,
    }));
}

async fn observe(
    file: &ClusterFile,
    settings: &TakeoverSettings,
    survey: &Survey,
) -> Result<LiveCluster, Failure> {
    let kube = live::connect_kube(file, &settings.config).await?;
    let objects = kube.list("/api/v1/nodes").await?;
    let volumes = kube.list("/api/v1/persistentvolumes").await?;
    let endpoint = settings.config.control_plane_endpoint();
    let pending = objects.iter().map(async |object| {
        let (name, mut node) = (name_of(object), parse_node(object));
        // A new Node may not have reported its OS yet.
        node.is_old = !node.summary.runs_machined && !survey.is_configured(name);
        let mut containers = Vec::new();
        if node.is_old {
            let pods = kube.pods_on(name).await?;
            node.local = LocalData::find(name, &objects, &volumes, &pods);
            add_pod_facts(&mut node, &pods);
            containers = add_ons::client_containers(&node, &pods);
            node.summary.control_plane |= node.flags.contains_key("kube-apiserver");
        }
        if node.summary.control_plane {
            node.api_server = Some(
                Box::pin(query_api_server(&kube, &node))
                    .await
                    .map_err(Into::into),
            );
        }
        if node.is_old
            && let Some(Ok(server)) = &mut node.api_server
        {
            server.lacks_endpoint_name =
                Box::pin(lacks_endpoint_name(&kube, &server.url, endpoint)).await?;
        }
        Ok::<_, Failure>((node, containers))
    });
    let (nodes, containers): (Vec<LiveNode>, Vec<Vec<_>>) = stream::iter(pending)
        .buffered(CONCURRENT_NODES)
        .try_collect()
        .await?;
    let containers: Vec<_> = containers.into_iter().flatten().collect();
    let endpoint_error = kube.at(&endpoint.url())?.get("/version").await.err();
    let front_proxy = config_map_value(
        &kube,
        "extension-apiserver-authentication",
        "requestheader-client-ca-file",
    )
    .await?;
    let kubeadm = config_map_value(&kube, "kubeadm-config", "ClusterConfiguration").await?;
    let kubeadm = serde_saphyr::from_str::<Value>(&kubeadm).unwrap_or_default();
    let etcd = Box::pin(observe_etcd::observe(file, settings, survey, &nodes)).await;
    // While the virtual IP is handed over, kubelets cannot authorize requests, and a wait for
    // them would prolong the outage.
    let is_handing_over = settings.section.virtual_ip_released && endpoint_error.is_some();
    let queried = if is_handing_over { &[][..] } else { &nodes };
    let clients = Box::pin(api_clients::observe(&kube, queried, &containers, &kubeadm)).await?;
    Ok(LiveCluster {
        etcd: etcd.map_err(Into::into),
        endpoint_addresses: api_clients::resolve(endpoint.host()).await,
        endpoint_error: endpoint_error.map(Into::into),
        clients,
        front_proxy_fingerprints: TrustBundle::from_pem([front_proxy.as_str()]).fingerprints(),
        dns_domain: kubeadm["networking"]["dnsDomain"]
            .as_str()
            .map(str::to_owned),
        nodes,
    })
}

/// Whether an API server that responds fails verification under the endpoint's name or address.
async fn lacks_endpoint_name(
    kube: &KubeClient,
    url: &str,
    endpoint: &Endpoint,
) -> Result<bool, Failure> {
    let client = kube.at(url)?.with_server_name(endpoint.host());
    let failure = client.get("/version").await.err();
    Ok(failure.is_some_and(|failure| failure.kind == FailureKind::NotPermitted))
}

pub(in crate::takeover) fn parse_node(object: &Value) -> LiveNode {
    let metadata = &object["metadata"];
    LiveNode {
        summary: KubernetesNode {
            name: name_of(object).to_owned(),
            ready: items(&object["status"]["conditions"])
                .any(|condition| condition["type"] == "Ready" && condition["status"] == "True"),
            control_plane: metadata["labels"]["node-role.kubernetes.io/control-plane"].is_string(),
            runs_machined: is_machined_node(object),
            is_kept: kept_worker(object).is_some(),
            reset_operation: text(&metadata["annotations"]["machined/reset"]).to_owned(),
        },
        uid: text(&metadata["uid"]).to_owned(),
        addresses: node_addresses(object),
        has_provider_id: !text(&object["spec"]["providerID"]).is_empty(),
        metadata_keys: ["labels", "annotations"]
            .into_iter()
            .filter_map(|field| metadata[field].as_object())
            .flat_map(|entries| entries.keys().cloned())
            .collect(),
        runs_windows: object["status"]["nodeInfo"]["operatingSystem"] == "windows",
        is_verified: metadata["annotations"][VERIFIED_ANNOTATION].is_string(),
        ..LiveNode::default()
    }
}

/// Queries a control plane's own API server. Fails unless that server is ready.
pub(in crate::takeover) async fn query_api_server(
    kube: &KubeClient,
    node: &LiveNode,
) -> Result<ApiServer, Failure> {
    let flag = |name: &str| node.flag_values("kube-apiserver", name).pop();
    let port = flag("secure-port").and_then(|port| port.parse::<u16>().ok());
    let advertised = flag("advertise-address").and_then(|ip| ip.parse::<IpAddr>().ok());
    let address = advertised
        .filter(|ip| !ip.is_unspecified())
        .or(node.addresses.first().copied())
        .ok_or_else(|| {
            Failure::unreachable(format!("the Node {} has no IP address", node.summary.name))
        })?;
    let url = https_url(address, port.unwrap_or(API_SERVER_PORT));
    let kube = kube.at(&url)?;
    let (status, checks) = kube.request(Method::GET, "/readyz?verbose", None).await?;
    if status != 200 {
        let failed = text(&checks)
            .lines()
            .find(|line| line.starts_with("[-]"))
            .unwrap_or_default();
        return Err(Failure::failed(format!(
            "{url}/readyz returned HTTP {status} {failed}"
        )));
    }
    let version = kube.get("/version").await?.unwrap_or_default();
    let keys = kube.get("/openid/v1/jwks").await?.unwrap_or_default();
    Ok(ApiServer {
        url,
        version: text(&version["gitVersion"]).to_owned(),
        uses_kms: text(&checks).contains("]kms-provider"),
        lacks_endpoint_name: false,
        token_key_ids: items(&keys["keys"])
            .map(|key| text(&key["kid"]).to_owned())
            .collect(),
    })
}

/// Returns an empty string if the ConfigMap in `kube-system` or its key does not exist.
async fn config_map_value(kube: &KubeClient, name: &str, key: &str) -> Result<String, Failure> {
    let object = api_clients::config_map(kube, "kube-system", name).await?;
    Ok(text(&object["data"][key]).to_owned())
}
