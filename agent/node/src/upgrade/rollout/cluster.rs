//! Queries the Kubernetes API for a rollout: the list of nodes, and the state of the objects that
//! its gates wait for.

use std::net::IpAddr;

use machine_config::Role;
use machine_plan::minors::{minor_of, skew};
use machine_plan::rollout::{Gate, GateState, GateTally, Listed, Listing};
use serde_json::Value;

use crate::kube::{ALL_NODES, KubeClient, List, NodeObject, collection, escaped};

/// The prefix of `PRETTY_NAME` in the image's os-release. kubelet reports that name as the node's
/// OS image.
const OURS: &str = "machined";

/// The number of objects requested per page.
const PAGE: usize = 100;

async fn nodes(client: &KubeClient) -> Result<Vec<NodeObject>, String> {
    let nodes = client.get::<List<NodeObject>>(ALL_NODES).await;
    Ok(nodes
        .map_err(|e| format!("cannot list the nodes: {e}"))?
        .items())
}

fn is_ours(node: &NodeObject) -> bool {
    node.status.node_info.os_image.starts_with(OURS)
}

/// Returns the kubelet minor version of every node, including nodes that are down or do not run
/// machined.
pub(crate) async fn kubelets(client: &KubeClient) -> Result<Vec<skew::Node>, String> {
    let node = |node: &NodeObject| skew::Node {
        name: node.metadata.name.clone(),
        kubelet: minor_of(&node.status.node_info.kubelet_version),
        foreign_control_plane: node.peer().control_plane && !is_ours(node),
    };
    Ok(nodes(client).await?.iter().map(node).collect())
}

/// Lists the machines of a rollout: all nodes, plus the given names and addresses of machines with
/// role `etcd`. Nodes that do not run machined are listed separately.
pub async fn list(client: &KubeClient, etcd: Vec<(String, IpAddr)>) -> Result<Listing, String> {
    let (ours, others): (Vec<_>, Vec<_>) = nodes(client).await?.into_iter().partition(is_ours);
    let ours = ours.iter().map(NodeObject::peer).map(|node| Listed {
        role: if node.control_plane {
            Role::ControlPlane
        } else {
            Role::Worker
        },
        address: node.addresses.first().copied(),
        name: node.name,
    });
    let etcd = etcd.into_iter().map(|(name, address)| Listed {
        name,
        role: Role::Etcd,
        address: Some(address),
    });
    let others = others.iter().map(
        |node| match node.status.node_info.kubelet_version.as_str() {
            "" => node.metadata.name.clone(),
            version => format!("{} ({version})", node.metadata.name),
        },
    );
    Ok(Listing {
        machines: etcd.chain(ours).collect(),
        others: others.collect(),
    })
}

/// Returns the reason why a gate is closed, or `None` if it is open. Fails if no object matches or
/// the API request fails.
pub async fn closed(client: &KubeClient, gate: &Gate) -> Result<Option<String>, String> {
    match state(client, gate).await? {
        GateState::Open(_) => Ok(None),
        GateState::Closed(reason) => Ok(Some(reason)),
        GateState::NoObjects => Err(format!("--wait-for '{gate}': no matching object exists")),
    }
}

/// Describes the current state of a gate, for a dry run.
pub async fn describe(client: &KubeClient, gate: &Gate) -> String {
    match state(client, gate).await {
        Ok(GateState::Open(found)) => format!("gate '{gate}' is open: {found}"),
        Ok(GateState::Closed(reason)) => format!("gate '{gate}' is closed: {reason}"),
        Ok(GateState::NoObjects) => format!("gate '{gate}' is closed: no matching object exists"),
        Err(error) => error,
    }
}

async fn state(client: &KubeClient, gate: &Gate) -> Result<GateState, String> {
    let fail = |why: String| format!("--wait-for '{gate}': {why}");
    let path = collection(
        client,
        &gate.resource,
        gate.group.as_deref(),
        gate.namespace.as_deref(),
    )
    .await;
    let path = path.map_err(|e| fail(e.to_string()))?;
    let mut path = path.ok_or_else(|| {
        fail("the cluster has no such resource type; list the types with kubectl api-resources".to_owned())
    })?;
    path += &format!("?limit={PAGE}");
    let name = gate
        .name
        .as_ref()
        .map(|name| format!("metadata.name={name}"));
    let fields: Vec<_> = name
        .into_iter()
        .chain(gate.field_selector.clone())
        .collect();
    if !fields.is_empty() {
        path += &format!("&fieldSelector={}", escaped(&fields.join(",")));
    }
    if let Some(selector) = &gate.selector {
        path += &format!("&labelSelector={}", escaped(selector));
    }
    let (mut tally, mut more) = (GateTally::default(), String::new());
    loop {
        let page = client
            .get::<Value>(&format!("{path}&continue={}", escaped(&more)))
            .await;
        let page = page.map_err(|e| fail(e.to_string()))?;
        for object in page["items"].as_array().into_iter().flatten() {
            gate.count(object, &mut tally);
        }
        match page["metadata"]["continue"].as_str() {
            None | Some("") => return Ok(gate.state(tally)),
            Some(token) => token.clone_into(&mut more),
        }
    }
}

/// Succeeds if all gates are open. Otherwise returns the reason for the first gate that is not.
pub async fn gates(client: &KubeClient, gates: &[Gate]) -> Result<(), String> {
    for gate in gates {
        closed(client, gate).await?.map_or(Ok(()), Err)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_image_is_known_by_its_name() {
        let os_release = include_str!("../../../../../image/tree/usr/lib/os-release");
        assert!(os_release.contains(&format!("\nPRETTY_NAME=\"{}", super::OURS)));
    }
}
