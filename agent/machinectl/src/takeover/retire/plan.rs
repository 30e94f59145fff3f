//! Chooses the next step of a retirement, without any I/O.
//!
//! An old API server may use only its local etcd member, and pods reach it through the `kubernetes`
//! Service whatever the load balancer does. It therefore stops before its member is removed: while
//! it can still write to etcd, it takes itself out of that Service and finishes its requests. The
//! member is removed before the power-off, because the quorum may need the member's vote.

use machine_config::{Endpoint, OldMachine, Takeover, TakeoverSource};
use machine_plan::render::KEEP_WORKER_LABEL;
use machined_proto::v1::InspectOldMachineResponse;

use super::options::RetireConfirmations;
use crate::command;
use crate::failure::Failure;
use crate::takeover::inventory::{Inventory, NodeFacts};

/// The steps of a retirement. Each can be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetireStep {
    CheckEtcd,
    WaitForGates,
    Drain,
    WaitForReplacements,
    MoveLeadership,
    WaitForApiServerStop,
    RemoveMember,
    WaitForPowerOff,
    /// The machine no longer responds, but Kubernetes has not noticed yet.
    WaitForNotReady,
    DeleteNode,
}

/// The steps that this run has completed and does not repeat.
#[derive(Debug, Default)]
pub(crate) struct CompletedSteps {
    etcd_checked: bool,
    gates_open: bool,
    drained: bool,
    replacements_ready: bool,
    leadership_moved: bool,
}

impl CompletedSteps {
    pub(crate) fn record(&mut self, step: RetireStep) {
        match step {
            RetireStep::CheckEtcd => self.etcd_checked = true,
            RetireStep::WaitForGates => self.gates_open = true,
            RetireStep::Drain => (self.drained, self.gates_open) = (true, false),
            RetireStep::WaitForReplacements => self.replacements_ready = true,
            RetireStep::MoveLeadership => self.leadership_moved = true,
            _ => {}
        }
    }
}

/// The inputs of a retirement that do not change during a run.
pub(crate) struct RetireGoal<'a> {
    pub takeover: &'a Takeover,
    pub machine: &'a OldMachine,
    pub confirmed: RetireConfirmations,
    pub has_virtual_ip: bool,
    pub has_gates: bool,
    pub external_etcd: Option<&'a [Endpoint]>,
}

impl RetireGoal<'_> {
    /// Returns whether any step is left. Refuses a machine that is or may be a machined machine.
    pub(crate) fn has_work(&self, inventory: &Inventory) -> Result<bool, Failure> {
        if inventory.is_name_reused(self.machine) {
            return Err(self
                .refusal(
                    "the Node with this name runs machined, so the old machine has already been \
                     replaced",
                )
                .with_next_step(
                    "to remove a machined machine, set its state to removed in the \
                    cluster file",
                ));
        }
        if inventory.is_retired(self.machine) {
            return Ok(false);
        }
        let Some(node) = inventory.old_node(self.machine) else {
            let member = inventory.member_of(self.machine);
            return Err(self
                .refusal(
                    "it has an etcd member but no Node, so the member may belong to a new machine \
                     that is joining",
                )
                .with_next_step(command!(
                    "if the member is the old machine's, restart its kubelet to register the \
                     Node; if the machine is dead, run: machinectl etcd remove-member {}",
                    member.map_or("", |member| member.name.as_str())
                )));
        };
        if node.is_kept {
            return Err(self
                .refusal("its Node has the label that keeps a worker in the cluster")
                .with_next_step(format!(
                    "to retire the machine anyway, first run: kubectl label node {} \
                     {KEEP_WORKER_LABEL}-",
                    node.name
                )));
        }
        if !inventory.new_nodes().any(|node| node.control_plane) {
            return Err(self
                .refusal("no machined control plane has joined the cluster")
                .with_next_step(
                    "add a control plane to the cluster file, and run machinectl apply",
                ));
        }
        Ok(true)
    }

    /// Returns the next step for a machine that [`Self::has_work`], or the refusals of all guards.
    /// `local_volumes` describes the PersistentVolumes that only this machine can serve.
    pub(crate) fn next_step(
        &self,
        inventory: &Inventory,
        probe: &InspectOldMachineResponse,
        local_volumes: &[String],
        holds_virtual_ip: bool,
        completed: &CompletedSteps,
    ) -> Result<RetireStep, Failure> {
        let ready = inventory
            .old_node(self.machine)
            .is_some_and(|node| node.ready);
        let listens = probe.kubelet_listens || probe.api_server_listens || probe.etcd_listens;
        let seems_off = !listens && (!probe.responds || self.confirmed.powered_off);
        let off = seems_off && !ready;
        let drained = probe.drained || completed.drained;
        let has_member = inventory.has_member(self.machine);

        let mut problems = self.data_problems(probe, local_volumes, off, drained);
        if self.machine.role.is_control_plane() {
            problems.extend(self.control_plane_problems(inventory, probe, off, holds_virtual_ip));
        }
        problems.extend(self.etcd_client_problems(inventory));
        if !problems.is_empty() {
            let (name, list) = (&self.machine.name, problems.join("\n  - "));
            return Err(Failure::refused(format!(
                "cannot retire {name}:\n  - {list}"
            )));
        }

        // Once the machine is partly down, a gate such as "all Nodes are Ready" cannot open.
        let in_service = self.is_in_service(inventory, probe);
        Ok(if seems_off && ready {
            RetireStep::WaitForNotReady
        } else if has_member && !completed.etcd_checked {
            RetireStep::CheckEtcd
        } else if in_service && self.has_gates && !completed.gates_open {
            RetireStep::WaitForGates
        } else if !off && !drained {
            RetireStep::Drain
        } else if in_service && !completed.replacements_ready {
            RetireStep::WaitForReplacements
        } else if probe.api_server_listens && has_member && !completed.leadership_moved {
            RetireStep::MoveLeadership
        } else if probe.api_server_listens {
            RetireStep::WaitForApiServerStop
        } else if has_member {
            RetireStep::RemoveMember
        } else if off {
            RetireStep::DeleteNode
        } else {
            RetireStep::WaitForPowerOff
        })
    }

    /// Whether the machine's Node is Ready and, on a control plane, its API server runs. Otherwise
    /// the machine is dead or half retired, and waiting for other workloads would only prolong that.
    pub(crate) fn is_in_service(
        &self,
        inventory: &Inventory,
        probe: &InspectOldMachineResponse,
    ) -> bool {
        let node = inventory.old_node(self.machine);
        node.is_some_and(|node| node.ready)
            && (probe.api_server_listens || !self.machine.role.is_control_plane())
    }

    /// Whether the virtual IP could stay on this machine after its API server has stopped. Talos
    /// moves the address when the machine shuts down.
    pub(crate) fn may_strand_virtual_ip(&self, probe: &InspectOldMachineResponse) -> bool {
        probe.api_server_listens
            && !self.takeover.virtual_ip_released
            && self.takeover.from == TakeoverSource::Kubeadm
    }

    /// Finds the other old API servers whose last working etcd server is this machine's member.
    fn etcd_client_problems(&self, inventory: &Inventory) -> Vec<String> {
        let Some(leaving) = inventory.member_of(self.machine) else {
            return Vec::new();
        };
        let depends_on_member = |node: &&NodeFacts| {
            let mut working = node
                .etcd_hosts
                .iter()
                .flat_map(|host| inventory.members_at(host, node))
                .filter(|member| member.responds)
                .peekable();
            working.peek().is_some() && working.all(|member| member.peer_urls == leaving.peer_urls)
        };
        inventory
            .nodes
            .iter()
            .filter(|node| node.ready && node.name != self.machine.name)
            .filter(depends_on_member)
            .map(|node| {
                format!(
                    "the API server on {0} would lose its last etcd server; retire {0} first, or \
                     add a new control plane to its --etcd-servers",
                    node.name
                )
            })
            .collect()
    }

    fn data_problems(
        &self,
        probe: &InspectOldMachineResponse,
        local_volumes: &[String],
        off: bool,
        drained: bool,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        if !local_volumes.is_empty() && !self.confirmed.abandon_local_volumes {
            problems.push(format!(
                "only this machine has the data of these PersistentVolumes: {}; move the data and \
                 delete the volumes, or pass --abandon-local-volumes",
                local_volumes.join(", ")
            ));
        }
        if off && !drained && !self.confirmed.powered_off {
            problems.push(
                "the machine does not respond and was not drained, so its pods may still run \
                 behind a network failure; make sure that it is off, and pass --powered-off"
                    .to_owned(),
            );
        }
        let is_this_machine = |endpoint: &Endpoint| {
            endpoint.ip() == Some(self.machine.address) || endpoint.host() == self.machine.name
        };
        if let Some(endpoints) = self.external_etcd
            && (probe.etcd_listens || (!off && endpoints.iter().any(is_this_machine)))
        {
            problems.push(
                "a member of the external etcd runs on this machine; to replace the members \
                 too, undo the takeover and import the cluster again with --etcd-dir, into an \
                 empty directory; otherwise move the member to another host with etcdctl, and \
                 update cluster.etcd.external.endpoints and the old API servers"
                    .to_owned(),
            );
        }
        problems
    }

    fn control_plane_problems(
        &self,
        inventory: &Inventory,
        probe: &InspectOldMachineResponse,
        off: bool,
        holds_virtual_ip: bool,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        if probe.api_server_listens {
            if !self.confirmed.removed_from_load_balancer {
                problems.push(
                    "clients may still use its API server; add the new control planes to your \
                     load balancer or DNS record, remove this machine, and pass \
                     --removed-from-load-balancer"
                        .to_owned(),
                );
            }
            let unverified = inventory
                .new_nodes()
                .filter(|node| node.control_plane && !node.verified);
            problems.extend(unverified.map(|node| {
                format!(
                    "the API server of {} has not been tested against the old API servers; run \
                     machinectl apply",
                    node.name
                )
            }));
        }
        let is_last = !self.takeover.control_planes().any(|other| {
            other.name != self.machine.name
                && inventory.old_node(other).is_some_and(|node| node.ready)
        });
        if is_last && self.has_virtual_ip && !self.takeover.virtual_ip_released {
            problems.push(
                "no other old control plane is Ready to hold the virtual IP; stop announcing the \
                 address on all old machines, set cluster.takeover.virtualIPReleased to true, and \
                 run machinectl apply"
                    .to_owned(),
            );
        } else if holds_virtual_ip && self.may_strand_virtual_ip(probe) {
            problems.push(
                "this machine holds the virtual IP, so the endpoint would stop with its API \
                 server; stop keepalived or kube-vip on this machine; if you added the address by \
                 hand, retire the other old control planes first, or hand the address over with \
                 cluster.takeover.virtualIPReleased"
                    .to_owned(),
            );
        }
        let workers: Vec<_> = self
            .takeover
            .machines
            .iter()
            .filter(|other| !other.role.is_control_plane() && !inventory.is_retired(other))
            .map(|worker| worker.name.as_str())
            .collect();
        if is_last && !off && self.takeover.from == TakeoverSource::Talos && !workers.is_empty() {
            problems.push(format!(
                "Talos workers renew their API certificates through this last Talos control \
                 plane; retire them first: {}",
                workers.join(", ")
            ));
        }
        problems
    }

    /// Returns the instruction for the operator at [`RetireStep::WaitForApiServerStop`].
    pub(crate) fn api_server_instruction(&self, needed_for_quorum: bool) -> String {
        let OldMachine { name, address, .. } = self.machine;
        let how = match (self.takeover.from, needed_for_quorum) {
            (TakeoverSource::Kubeadm, _) => "leave the machine on, and run there: sudo mv \
                                             /etc/kubernetes/manifests/kube-apiserver.yaml \
                                             /etc/kubernetes/"
                .to_owned(),
            (TakeoverSource::Talos, false) => {
                format!("run: talosctl -n {address} shutdown --force")
            }
            (TakeoverSource::Talos, true) => format!(
                "etcd's quorum needs this machine until its member has left, so run: talosctl -n \
                 {address} etcd leave && talosctl -n {address} shutdown --force"
            ),
        };
        format!("stop the API server on {name}; {how}")
    }

    fn refusal(&self, why: &str) -> Failure {
        Failure::refused(format!("cannot retire {}: {why}", self.machine.name))
    }
}

#[cfg(test)]
mod tests;
