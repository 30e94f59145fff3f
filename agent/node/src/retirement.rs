//! Probes, drains and removes an old machine of a cluster that is being taken over. A control plane
//! does this on request, because old machines run no agent.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use machine_config::{MachineConfig, OldMachine, Takeover};
use machine_plan::etcd::maintenance_lock::{LockPurpose, MaintenanceLock};
use machine_plan::etcd::membership::{EtcdMember, reason_not_to_stop_member};
use machine_plan::etcd::retirement::{MemberRemoval, old_machine_of_member, plan_member_removal};
use machine_plan::health::probe::Probe;
use machine_plan::kube::drain::DrainLimits;
use machine_plan::render::{API_SERVER_PORT, ETCD_CLIENT_PORT};
use serde_json::json;
use tokio::net::TcpStream;

use crate::etcd::EtcdError;
use crate::etcd::cluster::EtcdClient;
use crate::kube::drain::old_node;
use crate::kube::{KubeClient, KubeError, NODES_PATH, NodeObject, ObjectList, node_path};
use crate::{NodeError, boot, facts, time};

const KUBELET_PORT: u16 = 10250;

/// Long enough for the kernel to repeat a lost SYN or ARP request.
const PROBE_TIMEOUT: Duration = Duration::from_millis(3500);

/// A step of a retirement was not carried out. All errors but `Refused` may be temporary.
#[derive(Debug, thiserror::Error)]
pub enum RetirementError {
    #[error("cannot retire {name}: {why}")]
    Refused { name: String, why: String },
    #[error("cannot change etcd's members now: {0}")]
    EtcdUnavailable(String),
    #[error("a Kubernetes API request failed: {0}")]
    Kube(#[from] KubeError),
    #[error("cannot transfer etcd's leadership: {0}")]
    Leadership(#[from] EtcdError),
    #[error(transparent)]
    Action(#[from] NodeError),
}

fn refused(name: &str, why: impl Into<String>) -> RetirementError {
    RetirementError::Refused {
        name: name.to_owned(),
        why: why.into(),
    }
}

/// The components that listen on an old machine's address.
#[derive(Debug, Clone, Copy)]
pub struct ListeningPorts {
    /// Whether any connection was accepted or refused, which shows that the machine is on.
    pub responds: bool,
    pub kubelet: bool,
    pub api_server: bool,
    pub etcd: bool,
}

/// An old machine whose Node exists, and whose name and address no machined Node uses.
pub struct RetiringMachine {
    client: KubeClient,
    takeover: Takeover,
    machine: OldMachine,
    node: NodeObject,
    /// The address of this control plane's etcd member. `None` with an external etcd.
    local_member: Option<IpAddr>,
}

impl RetiringMachine {
    /// Looks up an old machine in this control plane's config and among the cluster's Nodes.
    pub async fn find(
        config: &MachineConfig,
        client: KubeClient,
        name: &str,
    ) -> Result<Self, RetirementError> {
        let listed = config
            .takeover()
            .and_then(|takeover| Some((takeover, takeover.machine(name)?)));
        let (takeover, machine) = listed.ok_or_else(|| {
            refused(
                name,
                "this control plane's cluster.takeover does not list the machine; run machinectl \
                 apply first",
            )
        })?;
        let nodes = client.get::<ObjectList<NodeObject>>(NODES_PATH).await?;
        Ok(Self {
            node: select_old_node(machine, nodes.items())?,
            local_member: config
                .has_etcd_member()
                .then(|| facts::observe_host(config).node_ip),
            client,
            takeover: takeover.clone(),
            machine: machine.clone(),
        })
    }

    /// Connects to the ports of the machine's kubelet, API server and etcd.
    pub async fn probe_ports(&self) -> ListeningPorts {
        let ip = self.machine.address;
        let (kubelet, api_server, etcd) = tokio::join!(
            accepts_connection(ip, KUBELET_PORT),
            accepts_connection(ip, API_SERVER_PORT),
            accepts_connection(ip, ETCD_CLIENT_PORT),
        );
        ListeningPorts {
            responds: kubelet.or(api_server).or(etcd).is_some(),
            kubelet: kubelet == Some(true),
            // On a running machine, only a refused connection shows that the API server has stopped.
            api_server: self.machine.role.is_control_plane()
                && api_server.or(kubelet) == Some(true),
            etcd: etcd == Some(true),
        }
    }

    /// Whether a drain has completed, and the Node is still cordoned and empty.
    pub async fn is_drained(&self) -> Result<bool, RetirementError> {
        Ok(old_node::is_drained(&self.client, &self.node).await?)
    }

    /// Cordons the Node and evicts its pods. Fails if a pod or a volume remains.
    pub async fn drain(
        &self,
        limits: DrainLimits,
        report: &(impl Fn(String) + Sync),
    ) -> Result<(), NodeError> {
        old_node::drain_completely(&self.client, &self.machine.name, limits, report).await
    }

    /// Moves etcd's leadership away from the machine, and removes its member if its API server has
    /// stopped. Returns whether etcd's quorum still depends on the member.
    pub async fn retire_member(&self, dry_run: bool) -> Result<bool, RetirementError> {
        let Some(local) = self.local_member else {
            return Ok(false);
        };
        let only_move_leadership = !dry_run && self.probe_ports().await.api_server;
        let (etcd, local) = (EtcdClient::default(), BTreeSet::from([local]));
        let report = Box::pin(etcd.query_members_report(&local)).await;
        let members = match &report.members {
            Probe::Seen(members) => members,
            Probe::Unreadable(why) => return Err(RetirementError::EtcdUnavailable(why.clone())),
            Probe::Absent => {
                return Err(RetirementError::EtcdUnavailable(
                    "no etcd member is known".to_owned(),
                ));
            }
        };
        let Some(member) = self.member_among(members) else {
            return Ok(false);
        };
        let removal = plan_member_removal(members, member, &report.maintenance_lock);
        match removal {
            MemberRemoval::Refuse(why) => return Err(refused(&self.machine.name, why)),
            MemberRemoval::Wait(why) => return Err(RetirementError::EtcdUnavailable(why)),
            MemberRemoval::UnderLock(_) | MemberRemoval::WithoutLock => {}
        }
        if member.leader && !dry_run {
            let ip = member.address().unwrap_or(self.machine.address);
            let url = member.peer_urls.first().map_or("", String::as_str);
            Box::pin(etcd.transfer_leadership(ip, url, false)).await?;
        }
        if dry_run || only_move_leadership {
            return Ok(reason_not_to_stop_member(members, member.id).is_some());
        }
        // The lock is taken in the old member's name, so the removal frees it even if the agent dies.
        if let MemberRemoval::UnderLock(previous) = removal {
            let lock = MaintenanceLock {
                version: MaintenanceLock::VERSION,
                holder: self.machine.name.clone(),
                member: member.id,
                purpose: LockPurpose::Leave,
                boot: boot::boot_id(),
                since: time::now_ms() / 1000,
                order: None,
            };
            if !Box::pin(etcd.compare_and_swap_lock(&local, &lock, previous)).await? {
                return Err(RetirementError::EtcdUnavailable(
                    "another machine took the maintenance lock first".to_owned(),
                ));
            }
        }
        let removed = Box::pin(etcd.remove_member(&local, member.id, member.display_name())).await;
        let after = Box::pin(etcd.query_members_report(&local)).await;
        if let Probe::Seen(lock) = &after.maintenance_lock
            && lock.maintenance_lock.member == member.id
        {
            Box::pin(etcd.release_lock(&local, lock)).await?;
        }
        removed?;
        Ok(false)
    }

    fn member_among<'a>(&self, members: &'a [EtcdMember]) -> Option<&'a EtcdMember> {
        let own = members.iter().filter(|member| {
            old_machine_of_member(&self.takeover, &member.name, &member.peer_urls)
                == Some(&self.machine)
        });
        own.min_by_key(|member| member.address() != Some(self.machine.address))
    }

    /// Deletes the Node, unless the machine still runs. A newer Node of the same name is never deleted.
    pub async fn delete_node(&self) -> Result<(), RetirementError> {
        let (name, ports) = (&self.machine.name, self.probe_ports().await);
        let ready = self
            .node
            .ready_condition()
            .is_some_and(|ready| ready.status == "True");
        if ready || ports.kubelet || ports.api_server {
            return Err(refused(
                name,
                "the machine still runs, so its Node was not deleted",
            ));
        }
        let options = json!({ "preconditions": { "uid": self.node.metadata.uid } });
        Ok(self
            .client
            .delete_with_options(&node_path(name), &options)
            .await?)
    }
}

fn select_old_node(
    machine: &OldMachine,
    nodes: Vec<NodeObject>,
) -> Result<NodeObject, RetirementError> {
    let OldMachine {
        name,
        address,
        role,
    } = machine;
    let mut found = None;
    for node in nodes {
        let peer = node.to_observed_peer();
        let has_address = peer.known_by.addresses.contains(address);
        if node.runs_machined() && (peer.name == *name || has_address) {
            return Err(refused(
                name,
                format!(
                    "Node {} has its name or address and runs machined",
                    peer.name
                ),
            ));
        }
        if peer.name == *name {
            // With a wrong entry, the probes would report a running machine or API server as stopped.
            if !has_address || (peer.control_plane && !role.is_control_plane()) {
                return Err(refused(
                    name,
                    "its Node has another address or role; correct cluster.takeover.machines and run machinectl apply",
                ));
            }
            found = Some(node);
        }
    }
    found.ok_or_else(|| refused(name, "the cluster has no Node with this name"))
}

/// Returns whether the port accepts or refuses a connection, or `None` if the host does not respond.
async fn accepts_connection(ip: IpAddr, port: u16) -> Option<bool> {
    match tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect((ip, port)))
        .await
        .ok()?
    {
        Ok(_) => Some(true),
        Err(error) => (error.kind() == ErrorKind::ConnectionRefused).then_some(false),
    }
}

#[cfg(test)]
mod tests {
    use machine_config::Role;

    use super::*;

    fn node(name: &str, address: &str, os: &str) -> NodeObject {
        let addresses = json!([{ "type": "InternalIP", "address": address }]);
        let status = json!({ "addresses": addresses, "nodeInfo": { "osImage": os } });
        serde_json::from_value(json!({ "metadata": { "name": name }, "status": status })).unwrap()
    }

    #[test]
    fn machined_node_with_a_reused_name_or_address_is_never_selected() {
        let machine = OldMachine {
            name: "old1".to_owned(),
            address: [192, 0, 2, 11].into(),
            role: Role::Worker,
        };
        let old = node("old1", "192.0.2.11", "Debian");
        let nodes = vec![node("cp1", "192.0.2.21", "machined OS"), old.clone()];
        assert_eq!(
            select_old_node(&machine, nodes).unwrap().metadata.name,
            "old1"
        );
        for (nodes, why) in [
            (
                vec![node("old1", "192.0.2.21", "machined OS")],
                "runs machined",
            ),
            (
                vec![old, node("cp1", "192.0.2.11", "machined OS")],
                "runs machined",
            ),
            (
                vec![node("old1", "192.0.2.12", "Debian")],
                "another address",
            ),
            (Vec::new(), "no Node"),
        ] {
            let error = select_old_node(&machine, nodes).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
