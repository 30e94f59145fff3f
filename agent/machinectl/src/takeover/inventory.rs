//! Reads the Nodes and etcd members, from which the progress of a takeover is derived.

use std::net::IpAddr;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use machine_cluster::kube_objects::{self, is_machined_node};
use machine_cluster::urls::host_of;
use machine_config::OldMachine;
use machine_plan::etcd::retirement::{is_member_at, is_member_of_machine};
use machine_plan::reconcile::config_change::takeover::KeptWorker;
use machine_plan::render::ETCD_CLIENT_PORT;
use machined_proto::v1::EtcdMembersRequest;
use serde_json::Value;

use super::file::TakeoverFile;
use super::live::{self, EtcdClient, KubeClient};
use crate::client::target::{Target, target_of};
use crate::cluster_file::ClusterFile;
use crate::failure::{Failure, FailureKind};

/// Records on an old Node which workloads its drain has evicted.
pub(crate) const EVICTED_ANNOTATION: &str = "machined/evicted-for-takeover";

/// Returns `Some` if the Node is an old worker that stays in the cluster after the takeover.
pub(crate) fn kept_worker(node: &Value) -> Option<KeptWorker> {
    let label = |key: &str| node["metadata"]["labels"][key].as_str();
    KeptWorker::from_labels(kube_objects::name_of(node), label).filter(|_| !is_machined_node(node))
}

/// The facts about a Node that a takeover depends on.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeFacts {
    pub name: String,
    pub addresses: Vec<IpAddr>,
    pub ready: bool,
    pub cordoned: bool,
    pub control_plane: bool,
    pub runs_machined: bool,
    /// Whether `apply` has tested this control plane's API server against the old API servers.
    pub verified: bool,
    pub is_kept: bool,
    pub has_eviction_record: bool,
    /// The hosts in the `--etcd-servers` of an old control plane's API server.
    pub etcd_hosts: Vec<String>,
}

impl NodeFacts {
    fn parse(node: &Value) -> Self {
        let metadata = &node["metadata"];
        Self {
            name: kube_objects::name_of(node).to_owned(),
            addresses: kube_objects::node_addresses(node),
            ready: kube_objects::items(&node["status"]["conditions"])
                .any(|entry| entry["type"] == "Ready" && entry["status"] == "True"),
            cordoned: node["spec"]["unschedulable"].as_bool().unwrap_or_default(),
            control_plane: metadata["labels"]["node-role.kubernetes.io/control-plane"].is_string(),
            runs_machined: is_machined_node(node),
            verified: metadata["annotations"][live::VERIFIED_ANNOTATION].is_string(),
            is_kept: kept_worker(node).is_some(),
            has_eviction_record: metadata["annotations"][EVICTED_ANNOTATION].is_string(),
            etcd_hosts: Vec::new(),
        }
    }
}

/// The identity and the state of an etcd member.
#[derive(Debug, Clone)]
pub(crate) struct MemberFacts {
    pub name: String,
    pub peer_urls: Vec<String>,
    /// False only if an agent has reported that the member does not respond.
    pub responds: bool,
}

impl MemberFacts {
    pub(crate) fn runs_on(&self, name: &str, addresses: &[IpAddr]) -> bool {
        is_member_of_machine(&self.name, &self.peer_urls, name, addresses)
    }
}

/// The cluster's Nodes and etcd members.
#[derive(Debug, Clone)]
pub(crate) struct Inventory {
    pub nodes: Vec<NodeFacts>,
    /// Empty with an external etcd, whose members a takeover does not change.
    pub members: Vec<MemberFacts>,
}

impl Inventory {
    pub(crate) async fn read(cluster: &TakeoverFile, kube: &KubeClient) -> Result<Self, Failure> {
        let nodes = kube.list("/api/v1/nodes").await?;
        let mut inventory = Self {
            nodes: nodes.iter().map(NodeFacts::parse).collect(),
            members: Vec::new(),
        };
        if cluster.config.external_etcd_endpoints().is_none() {
            let agents = inventory.joined_control_planes(&cluster.file);
            inventory.members = Box::pin(list_members(cluster, &agents)).await?;
            for node in &mut inventory.nodes {
                if node.control_plane && !node.runs_machined {
                    node.etcd_hosts = Box::pin(read_etcd_hosts(kube, &node.name)).await?;
                }
            }
        }
        Ok(inventory)
    }

    /// Returns the file's control planes that have a machined Node and an address.
    pub(crate) fn joined_control_planes(&self, file: &ClusterFile) -> Vec<Target> {
        file.definition
            .present_machines()
            .filter(|machine| {
                self.new_nodes()
                    .any(|node| node.control_plane && node.name == machine.name)
            })
            .filter_map(target_of)
            .collect()
    }

    pub(crate) fn new_nodes(&self) -> impl Iterator<Item = &NodeFacts> {
        self.nodes.iter().filter(|node| node.runs_machined)
    }

    /// Returns the old machine's Node, but not a new machine's Node of the same name.
    pub(crate) fn old_node(&self, machine: &OldMachine) -> Option<&NodeFacts> {
        self.nodes
            .iter()
            .find(|node| node.name == machine.name && !node.runs_machined)
    }

    pub(crate) fn is_name_reused(&self, machine: &OldMachine) -> bool {
        self.new_nodes().any(|node| node.name == machine.name)
    }

    /// Returns the etcd members that belong to no machined control plane.
    pub(crate) fn old_members(&self) -> impl Iterator<Item = &MemberFacts> {
        self.members.iter().filter(|member| {
            !self
                .new_nodes()
                .any(|node| node.control_plane && member.runs_on(&node.name, &node.addresses))
        })
    }

    /// Returns the old machine's etcd member. The address decides, because a member of a host etcd
    /// has its own name, which another Node may have too.
    pub(crate) fn member_of(&self, machine: &OldMachine) -> Option<&MemberFacts> {
        let is_on_other_node = |member: &MemberFacts| {
            self.nodes.iter().any(|node| {
                node.name != machine.name && is_member_at(&member.peer_urls, &node.addresses)
            })
        };
        self.old_members().find(|member| {
            is_member_at(&member.peer_urls, &[machine.address])
                || (member.name == machine.name && !is_on_other_node(member))
        })
    }

    pub(crate) fn has_member(&self, machine: &OldMachine) -> bool {
        self.member_of(machine).is_some()
    }

    /// Returns the members that a client on the Node `client` may reach at `host`.
    pub(crate) fn members_at(&self, host: &str, client: &NodeFacts) -> Vec<&MemberFacts> {
        let ip = host.parse::<IpAddr>().ok();
        let has_host = |node: &&NodeFacts| {
            node.name == host || ip.is_some_and(|ip| node.addresses.contains(&ip))
        };
        let node = if host == "localhost" || ip.is_some_and(|ip| ip.is_loopback()) {
            Some(client)
        } else {
            self.nodes.iter().find(has_host)
        };
        let is_reached = |member: &&MemberFacts| match (node, ip) {
            (Some(node), _) => is_member_at(&member.peer_urls, &node.addresses),
            (None, Some(ip)) => is_member_at(&member.peer_urls, &[ip]),
            // Another DNS name may lead to any member.
            (None, None) => true,
        };
        self.members.iter().filter(is_reached).collect()
    }

    /// Whether the machine stays in the cluster as a worker. An etcd member can never stay.
    pub(crate) fn is_kept(&self, machine: &OldMachine) -> bool {
        self.old_node(machine).is_some_and(|node| node.is_kept) && !self.has_member(machine)
    }

    pub(crate) fn is_retired(&self, machine: &OldMachine) -> bool {
        self.old_node(machine).is_none() && !self.has_member(machine)
    }
}

/// Returns no host if the Node's API server has no mirror pod, as after it was stopped.
async fn read_etcd_hosts(kube: &KubeClient, node: &str) -> Result<Vec<String>, Failure> {
    let path = format!("/api/v1/namespaces/kube-system/pods/kube-apiserver-{node}");
    let flags = kube_objects::pod_flags(&kube.get(&path).await?.unwrap_or_default());
    Ok(flags
        .iter()
        .filter(|(name, _)| name == "etcd-servers")
        .flat_map(|(_, urls)| urls.split(','))
        .filter_map(host_of)
        .collect())
}

/// Prefers the agents, because a new machine's firewall may close etcd's port to the workstation.
async fn list_members(
    cluster: &TakeoverFile,
    agents: &[Target],
) -> Result<Vec<MemberFacts>, Failure> {
    let attempts = agents
        .iter()
        .map(|target| list_members_via_agent(cluster, target));
    if let Ok(members) = first_success(attempts).await {
        return Ok(members);
    }
    let etcd = EtcdClient::from_secrets(&cluster.file.secrets)?;
    let urls = live::control_plane_urls(&cluster.file, &cluster.config, ETCD_CLIENT_PORT);
    let (_, members) = etcd.members_from_any(&urls).await?;
    let members = members.into_iter().map(|member| MemberFacts {
        responds: true,
        name: member.name,
        peer_urls: member.peer_urls,
    });
    Ok(members.collect())
}

async fn list_members_via_agent(
    cluster: &TakeoverFile,
    target: &Target,
) -> Result<Vec<MemberFacts>, Failure> {
    let link = cluster.connect_configured(target).await?;
    let mut client = link.machine_client();
    let call = client.etcd_members(EtcdMembersRequest {});
    let response = link.await_response("list the etcd members", call).await?;
    let members = response.members.into_iter().map(|member| MemberFacts {
        responds: member.silent.is_empty(),
        name: member.name,
        peer_urls: member.peer_urls,
    });
    Ok(members.collect())
}

/// Queries agents concurrently. If all fail, returns a guard's refusal, or else all errors.
pub(crate) async fn first_success<T>(
    attempts: impl Iterator<Item = impl Future<Output = Result<T, Failure>>>,
) -> Result<T, Failure> {
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut failures = Vec::new();
    while let Some(result) = attempts.next().await {
        match result {
            Ok(value) => return Ok(value),
            Err(failure) => failures.push(failure),
        }
    }
    if let Some(refusal) = failures
        .iter()
        .find(|failure| failure.kind == FailureKind::Refused)
    {
        return Err(refusal.clone());
    }
    let kind = failures.iter().map(|failure| failure.kind).max();
    let mut messages: Vec<_> = failures
        .into_iter()
        .map(|failure| failure.message)
        .collect();
    messages.sort();
    let message = format!(
        "no machined control plane is usable: {}",
        messages.join("; ")
    );
    Err(Failure::new(
        kind.unwrap_or(FailureKind::Unreachable),
        message,
    ))
}
