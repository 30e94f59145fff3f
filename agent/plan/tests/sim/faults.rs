//! Injects faults: power cuts, network partitions, data loss and machine replacement.

use machine_plan::etcd::membership::{MemberId, quorum};
use machine_plan::reconcile::action::Action;

use crate::etcd::Cluster;
use crate::machine::{BootstrapState, InitialCluster, Machine, Process};
use crate::schedule::MAX_MACHINES;
use crate::world::World;

/// The state that a machine loses.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Lost {
    Etcd,
    Ledger,
    All,
}

impl World {
    pub(crate) fn toggle_power(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.power = !machine.power && machine.operations.reinstall_step.is_none();
        machine.stop();
        self.boot_prepared(at);
    }

    pub(crate) fn set_partition(&mut self, at: usize, partition: u8) {
        // Partitions 0 to 2 are shared. Any other value isolates the machine.
        let own = 10 + u8::try_from(at).unwrap_or_default();
        self.machines[at].partition = if partition < 3 { partition } else { own };
    }

    pub(crate) fn heal_partitions(&mut self) {
        self.machines.iter_mut().for_each(|m| m.partition = 0);
    }

    /// Destroys state on the machine, and returns whether it did so. Data is lost only if the
    /// cluster survives the loss or has no other member, because no machine can join a dead cluster
    /// and restoring a backup is not simulated.
    pub(crate) fn lose_state(&mut self, at: usize, loss: Lost) -> bool {
        let url = crate::agent::peer_url(&self.machines[at]);
        let leaves = matches!(self.machines[at].in_flight, Some(Action::LeaveEtcd { .. }));
        let removed = |id| match self.cluster.find(id).filter(|_| !leaves) {
            None => true,
            // A learner that is listed at another address also counts as removed.
            Some(e) => e.member.learner && e.member.peer_urls[0] != url,
        };
        let loss = match loss {
            // Without its ledger the machine cannot detect that it was removed, so an operator
            // wipes it.
            Lost::Ledger if self.machines[at].data.is_some_and(removed) => Lost::All,
            loss => loss,
        };
        let data = self.machines[at].data.filter(|_| loss != Lost::Ledger);
        if let Some(id) = data.filter(|id| self.cluster.is_voter(*id)) {
            let ends = self.cluster.members.len() == 1;
            if ends {
                if !self.may_lose_cluster(at, loss) {
                    return false;
                }
                let (ids, revision) = (self.cluster.ids, self.cluster.revision);
                self.cluster = Cluster {
                    ids,
                    revision,
                    ..Cluster::default()
                };
            } else if !self.quorum_survives_loss_of(id) {
                return false;
            }
        }
        // Skip a bootstrapping machine that does not know yet that others have joined.
        let own = &self.machines[at];
        let bootstrapping = own.bootstrap == BootstrapState::Requested && own.membership.is_none();
        if loss == Lost::Etcd && bootstrapping && self.cluster.members.len() > 1 {
            return false;
        }
        // A learner that keeps running without its directory could be promoted, and its loss could
        // then cost the quorum.
        let is_learner = data.is_some_and(|id| !self.cluster.is_voter(id));
        let machine = &mut self.machines[at];
        // A disk is replaced while the machine is off. The etcd directory may also be emptied under
        // a running etcd, but not in the boot in which the member first started, because the
        // manifest then still has the initial cluster. No shell exists to do that.
        let alone = |told: &InitialCluster| matches!(told, InitialCluster::Existing(peers) if peers.len() == 1);
        // A config change may have rewritten that manifest since.
        let now = Some(machine.boot.to_string());
        // If the ledger is lost too, the whole disk was lost, so etcd does not keep running.
        let joined = machine.membership.as_ref();
        let joined_this_boot = joined.is_none_or(|joined| joined.boot == now);
        let running = machine
            .manifest
            .as_ref()
            .is_some_and(|m| alone(&m.initial_cluster))
            && !joined_this_boot;
        if loss != Lost::Etcd
            || !running
            || is_learner
            || matches!(machine.etcd, Process::Starting(_))
        {
            machine.stop();
            machine.operations.prepared = None;
        }
        machine.queried = None;
        machine.planned = None;
        if loss != Lost::Ledger {
            machine.data = None;
        }
        if loss != Lost::Etcd {
            machine.membership = None;
            machine.bootstrap = BootstrapState::None;
            machine.etcd_operation = None;
            machine.operations.pending = None;
        }
        true
    }

    // Whether a one-member cluster may be lost. No other machine may know of it, and either an
    // operator can bootstrap again or the bootstrap request is still pending.
    fn may_lose_cluster(&self, at: usize, loss: Lost) -> bool {
        let never_joined = |m: &Machine| m.membership.is_none() && m.data.is_none();
        let mut others = self
            .machines
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != at);
        let own = &self.machines[at];
        let again = own.membership.is_none() && own.bootstrap == BootstrapState::Requested;
        others.all(|(_, m)| never_joined(m)) && (loss == Lost::All || again)
    }

    /// Whether a quorum of the other voters keep their data and are at their listed addresses.
    pub(crate) fn quorum_survives_loss_of(&self, lost: MemberId) -> bool {
        let keeps = |m: &Machine, id| m.keeps_data_of(id) && !self.has_stale_peer_url(m);
        let held = |id: &MemberId| *id != lost && self.machines.iter().any(|m| keeps(m, *id));
        let left = self.cluster.voters().filter(held).count();
        left >= quorum(self.cluster.voters().count())
    }

    /// Whether the machine's member is listed at an address that the machine no longer uses.
    pub(crate) fn has_stale_peer_url(&self, machine: &Machine) -> bool {
        let listed = machine.data.and_then(|id| self.cluster.find(id));
        let url = crate::machine::url(machine.identity.address);
        listed.is_some_and(|e| e.member.peer_urls[0] != url)
    }

    /// Replaces the machine with a new one, optionally with a new name or address.
    pub(crate) fn replace(&mut self, at: usize, name: bool, address: bool) {
        if self.machines[at].replaced >= 2 || !self.lose_state(at, Lost::All) {
            return;
        }
        let machine = &mut self.machines[at];
        machine.replaced += 1;
        let fresh = u8::try_from(at).unwrap_or_default()
            + MAX_MACHINES * (machine.replaced + machine.moves);
        machine.in_flight = None;
        if name {
            machine.identity.name = fresh;
        }
        if address {
            machine.identity.address = fresh;
        }
    }

    /// Wipes the machine and sets it up with another machine's name.
    pub(crate) fn replace_with_duplicate_name(&mut self, at: usize, of: usize) {
        let name = self.machines[of % self.machines.len()].identity.name;
        if name != self.machines[at].identity.name && self.lose_state(at, Lost::All) {
            self.machines[at].identity.name = name;
        }
    }

    pub(crate) fn kill_etcd(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if machine.etcd != Process::Down {
            machine.etcd = Process::Starting(machine.startup_ticks());
        }
    }

    /// Ends all faults: heals partitions, finishes reinstalls, powers on every machine and delivers
    /// in-flight requests.
    pub(crate) fn heal(&mut self) {
        self.heal_partitions();
        for at in 0..self.machines.len() {
            while self.machines[at].operations.reinstall_step.is_some() {
                self.advance_reinstall(at);
            }
            self.machines[at].power = true;
            self.machines[at].slow = false;
            self.deliver_in_flight_request(at);
        }
    }
}
