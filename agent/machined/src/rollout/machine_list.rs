//! The rollout leader's list of the cluster's machines. Listing the Nodes of a large cluster transfers
//! megabytes, so the list is reused until the reconciler's watch on Nodes shows a change.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use machine_node::kube::KubeClient;
use machine_node::upgrade::rollout::cluster::{self, ListNodesError};
use machine_plan::reconcile::observed::{NodeAddresses, ObservedPeerNode};
use machine_plan::rollout::MachineAndNodeList;

use crate::status::StatusBoard;

/// The facts whose change outdates a list.
#[derive(PartialEq)]
struct Membership {
    own_addresses: NodeAddresses,
    own_labels: BTreeMap<String, String>,
    peers: Arc<[ObservedPeerNode]>,
    etcd_machines: Vec<(String, IpAddr)>,
}

#[derive(Default)]
pub(super) struct MachineListCache(Option<(Membership, MachineAndNodeList)>);

impl MachineListCache {
    /// Returns the cluster's machines, including the given machines with role `etcd`.
    pub async fn list(
        &mut self,
        client: &KubeClient,
        board: &StatusBoard,
        etcd_machines: Vec<(String, IpAddr)>,
    ) -> Result<MachineAndNodeList, ListNodesError> {
        let membership = board.last_pass().and_then(|pass| {
            let own = pass.observed.kube.node.seen()?;
            Some(Membership {
                own_addresses: own.known_by.clone(),
                own_labels: own.labels.clone(),
                peers: Arc::clone(pass.observed.kube.peers.seen()?),
                etcd_machines: etcd_machines.clone(),
            })
        });
        // The watch does not report the kubelet versions that the list has for unmanaged nodes.
        if let Some((listed_for, list)) = &self.0
            && membership.as_ref() == Some(listed_for)
            && list.unmanaged_nodes.is_empty()
        {
            return Ok(list.clone());
        }
        let list = cluster::list_machines(client, etcd_machines).await?;
        self.0 = membership.map(|membership| (membership, list.clone()));
        Ok(list)
    }
}
