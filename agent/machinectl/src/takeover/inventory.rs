//! Reads the Nodes and etcd members, from which the progress of a takeover is derived.

use std::net::IpAddr;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use machine_cluster::kube_objects::{self, is_machined_node};
use machine_config::OldMachine;
use machine_plan::etcd::retirement::is_member_of_machine;
use machine_plan::render::ETCD_CLIENT_PORT;
use machined_proto::v1::EtcdMembersRequest;
use serde_json::Value;

use super::file::TakeoverFile;
use super::live::{self, EtcdClient, KubeClient};
use crate::client::target::{Target, target_of};
use crate::cluster_file::ClusterFile;
use crate::failure::{Failure, FailureKind};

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
        }
    }
}

/// The identity of an etcd member.
#[derive(Debug, Clone)]
pub(crate) struct MemberFacts {
    pub name: String,
    pub peer_urls: Vec<String>,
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

    pub(crate) fn has_member(&self, machine: &OldMachine) -> bool {
        self.old_members()
            .any(|member| member.runs_on(&machine.name, &[machine.address]))
    }

    pub(crate) fn is_retired(&self, machine: &OldMachine) -> bool {
        self.old_node(machine).is_none() && !self.has_member(machine)
    }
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
