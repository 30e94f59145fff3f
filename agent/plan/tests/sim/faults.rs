//! Injects faults: power cuts, network partitions, data loss and machine replacement.

use machine_plan::action::Action;
use machine_plan::membership::{MemberId, quorum};

use crate::etcd::Cluster;
use crate::machine::{InitialCluster, Machine, Order, Process};
use crate::schedule::MOST;
use crate::world::World;

/// The state that a machine loses.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Lost {
    Etcd,
    Ledger,
    All,
}

impl World {
    pub(crate) fn power(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.power = !machine.power && machine.orders.renewing.is_none();
        machine.stop();
        self.starts(at);
    }

    pub(crate) fn side(&mut self, at: usize, mark: u8) {
        // Partitions 0 to 2 are shared. Any other value isolates the machine.
        let own = 10 + u8::try_from(at).unwrap_or_default();
        self.machines[at].side = if mark < 3 { mark } else { own };
    }

    pub(crate) fn unite(&mut self) {
        self.machines.iter_mut().for_each(|m| m.side = 0);
    }

    /// Destroys state on the machine, and returns whether it did so. Data is lost only if the
    /// cluster survives the loss or has no other member, because no machine can join a dead cluster
    /// and restoring a backup is not simulated.
    pub(crate) fn lose(&mut self, at: usize, what: Lost) -> bool {
        let url = crate::agent::peer_url(&self.machines[at]);
        let leaves = matches!(self.machines[at].underway, Some(Action::LeaveEtcd { .. }));
        let removed = |id| match self.cluster.find(id).filter(|_| !leaves) {
            None => true,
            // A learner that is listed at another address also counts as removed.
            Some(e) => e.member.learner && e.member.peer_urls[0] != url,
        };
        let what = match what {
            // Without its ledger the machine cannot detect that it was removed, so an operator
            // wipes it.
            Lost::Ledger if self.machines[at].data.is_some_and(removed) => Lost::All,
            what => what,
        };
        let data = self.machines[at].data.filter(|_| what != Lost::Ledger);
        if let Some(id) = data.filter(|id| self.cluster.votes(*id)) {
            let ends = self.cluster.members.len() == 1;
            match ends {
                true if !self.may_end(at, what) => return false,
                true => {
                    let (ids, revision) = (self.cluster.ids, self.cluster.revision);
                    self.cluster = Cluster {
                        ids,
                        revision,
                        ..Cluster::default()
                    };
                }
                false if !self.data_outlives(id) => return false,
                false => {}
            }
        }
        // Skip a bootstrapping machine that does not know yet that others have joined.
        let own = &self.machines[at];
        let bootstrapping = own.order == Order::Ordered && own.membership.is_none();
        if what == Lost::Etcd && bootstrapping && self.cluster.members.len() > 1 {
            return false;
        }
        // A learner that keeps running without its directory could be promoted, and its loss could
        // then cost the quorum.
        let learns = data.is_some_and(|id| !self.cluster.votes(id));
        let machine = &mut self.machines[at];
        // A disk is replaced while the machine is off. The etcd directory may also be emptied under
        // a running etcd, but not in the boot in which the member first started, because the
        // manifest then still has the initial cluster. No shell exists to do that.
        let alone = |told: &InitialCluster| matches!(told, InitialCluster::Existing(peers) if peers.len() == 1);
        // A config change may have rewritten that manifest since.
        let now = Some(machine.boot.to_string());
        // If the ledger is lost too, the whole disk was lost, so etcd does not keep running.
        let joined = machine.membership.as_ref();
        let began_now = joined.is_none_or(|joined| joined.boot == now);
        let running = machine.manifest.as_ref().is_some_and(|m| alone(&m.told)) && !began_now;
        if what != Lost::Etcd || !running || learns || matches!(machine.etcd, Process::Starting(_))
        {
            machine.stop();
            machine.orders.prepared = None;
        }
        machine.asked = None;
        machine.seen = None;
        if what != Lost::Ledger {
            machine.data = None;
        }
        if what != Lost::Etcd {
            machine.membership = None;
            machine.order = Order::None;
            machine.etcd_order = None;
            machine.orders.open = None;
        }
        true
    }

    // Whether a one-member cluster may be lost. No other machine may know of it, and either an
    // operator can bootstrap again or the bootstrap request is still pending.
    fn may_end(&self, at: usize, what: Lost) -> bool {
        let strange = |m: &Machine| m.membership.is_none() && m.data.is_none();
        let mut others = self
            .machines
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != at);
        let own = &self.machines[at];
        let again = own.membership.is_none() && own.order == Order::Ordered;
        others.all(|(_, m)| strange(m)) && (what == Lost::All || again)
    }

    /// Whether a quorum of the other voters keep their data and are at their listed addresses.
    pub(crate) fn data_outlives(&self, lost: MemberId) -> bool {
        let keeps = |m: &Machine, id| m.holds(id) && !self.is_astray(m);
        let held = |id: &MemberId| *id != lost && self.machines.iter().any(|m| keeps(m, *id));
        let left = self.cluster.voters().filter(held).count();
        left >= quorum(self.cluster.voters().count())
    }

    /// Whether the machine's member is listed at an address that the machine no longer uses.
    pub(crate) fn is_astray(&self, machine: &Machine) -> bool {
        let listed = machine.data.and_then(|id| self.cluster.find(id));
        let url = crate::machine::url(machine.identity.address);
        listed.is_some_and(|e| e.member.peer_urls[0] != url)
    }

    /// Replaces the machine with a new one, optionally with a new name or address.
    pub(crate) fn replace(&mut self, at: usize, name: bool, address: bool) {
        if self.machines[at].replaced >= 2 || !self.lose(at, Lost::All) {
            return;
        }
        let machine = &mut self.machines[at];
        machine.replaced += 1;
        let fresh =
            u8::try_from(at).unwrap_or_default() + MOST * (machine.replaced + machine.moves);
        machine.underway = None;
        if name {
            machine.identity.name = fresh;
        }
        if address {
            machine.identity.address = fresh;
        }
    }

    /// Wipes the machine and sets it up with another machine's name.
    pub(crate) fn twin(&mut self, at: usize, of: usize) {
        let name = self.machines[of % self.machines.len()].identity.name;
        if name != self.machines[at].identity.name && self.lose(at, Lost::All) {
            self.machines[at].identity.name = name;
        }
    }

    pub(crate) fn kill_etcd(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if machine.etcd != Process::Down {
            machine.etcd = Process::Starting(machine.start());
        }
    }

    /// Ends all faults: heals partitions, finishes reinstalls, powers on every machine and delivers
    /// in-flight requests.
    pub(crate) fn heal(&mut self) {
        self.unite();
        for at in 0..self.machines.len() {
            while self.machines[at].orders.renewing.is_some() {
                self.renews(at);
            }
            self.machines[at].power = true;
            self.machines[at].slow = false;
            self.arrives(at);
        }
    }
}
