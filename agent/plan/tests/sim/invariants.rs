//! The safety invariants and the convergence condition. They are checked against the model's true
//! state, never with the planner's own rules.

use machine_plan::etcd::membership::{MemberId, quorum};
use machine_plan::reconcile::action::Action;

use crate::etcd::LOG;
use crate::machine::{BootstrapState, Machine, PlannedPass, Process};
use crate::world::World;

/// A violated invariant.
#[derive(Debug, Clone)]
pub(crate) struct Violation {
    /// The name of the invariant.
    pub(crate) rule: &'static str,
    pub(crate) details: String,
}

impl World {
    /// Checks an action that an agent is about to execute. `fresh` means that the observation
    /// behind it is still accurate.
    pub(crate) fn check_action(&mut self, at: usize, action: &Action, fresh: bool) {
        let rule = match action {
            Action::JoinEtcd { peer_url, .. } => self.check_join(at, peer_url, fresh),
            Action::RemoveMember { id, .. } => self.check_removal(at, *id, fresh),
            Action::LeaveEtcd { id, .. } => {
                let endangers_quorum =
                    self.cluster.is_voter(*id) && !self.has_quorum_without(at, *id);
                (fresh && endangers_quorum).then_some("our own action lost quorum")
            }
            Action::PromoteMember { id, .. } => {
                let early = self
                    .cluster
                    .find(*id)
                    .is_some_and(|e| e.member.learner && e.log * 10 < LOG * 9);
                (fresh && early).then_some("a learner is promoted before it has caught up")
            }
            Action::UpdateMember { id, peer_url, .. } => {
                self.check_peer_url_update(at, *id, peer_url, fresh)
            }
            Action::WriteFile { .. } | Action::RestartUnit { .. } => {
                let machine = &mut self.machines[at];
                let etcd = match action {
                    Action::WriteFile { file } => file.path == machine.target().path,
                    _ => true,
                };
                let has_manifest = machine.manifest.is_some();
                match machine.etcd {
                    Process::Up(id) if etcd && has_manifest && fresh => self.check_restart(at, id),
                    _ => None,
                }
            }
            Action::KeepMembership { membership } => {
                let machine = &self.machines[at];
                let learner = self
                    .cluster
                    .learner()
                    .is_some_and(|e| e.member.id == membership.id);
                let other = machine.data.is_some_and(|id| id != membership.id);
                match &machine.membership {
                    _ if membership.voter && learner => Some("a learner is recorded as a voter"),
                    _ if other => Some("the recorded member ID does not match the etcd data"),
                    Some(joined)
                        if joined.voter && joined.id == membership.id && !membership.voter =>
                    {
                        Some("a voter is recorded as a learner again")
                    }
                    _ => None,
                }
            }
            _ => None,
        };
        if let Some(rule) = rule {
            self.record_violation(rule, || format!("m{at}: {action}"));
        }
    }

    /// Checks that actions make only one machine unavailable at a time. `held` means that the lock
    /// was renewed just before, or that the observation is still accurate.
    pub(crate) fn check_disruption(
        &mut self,
        at: usize,
        action: &Action,
        seen: &PlannedPass,
        held: bool,
    ) {
        let target = self.machines[at].target();
        let machine = &self.machines[at];
        let unit = target.desired.etcd.is_unit;
        let runs = seen.got_members && machine.manifest.is_some();
        let manifest = machine.manifest.as_ref().map(|m| &m.seen.digest);
        let up_to_date = target
            .valid_digests
            .iter()
            .any(|digest| manifest == Some(digest));
        // A member is already unavailable if the others cannot find it, or if it cannot restart at
        // its old address.
        let can_restart = |m: &crate::machine::Manifest| machine.has_address(&m.listen_url);
        let found = match machine.etcd {
            Process::Up(_) => self.is_at_listed_address(at),
            // A member that is down does not wait for another machine's lock, because the lock
            // holder may be waiting for this member.
            _ => {
                let lock = self.cluster.maintenance_lock.as_ref();
                let held_by_other =
                    lock.is_some_and(|seen| Some(seen.maintenance_lock.member) != machine.data);
                !held_by_other && machine.manifest.as_ref().is_some_and(can_restart)
            }
        };
        let disrupts = match action {
            Action::WriteFile { file } if file.path == target.path => runs && found && !unit,
            Action::RestartUnit { .. } => runs && found,
            // The others cannot find the member until it restarts, which is the next step.
            Action::UpdateMember { .. } => runs && found && !up_to_date,
            Action::WriteFile { file } if file.path == target.api_path => {
                seen.got_members && seen.api_listens && machine.api_manifest.is_some()
            }
            Action::LeaveEtcd { .. } => true,
            _ => false,
        };
        if let Some(id) = machine.data.filter(|_| held && disrupts) {
            let leaves = matches!(action, Action::LeaveEtcd { .. });
            self.record_disruption(at, id, !leaves, &action.to_string());
        }
    }

    /// Records that our own action has made a machine unavailable. It counts as unavailable until
    /// it is healthy again.
    pub(crate) fn record_disruption(&mut self, at: usize, id: MemberId, stays: bool, how: &str) {
        if self.cluster.voters().count() < 2 || !self.cluster.is_voter(id) {
            return;
        }
        let other = |o: &usize| {
            let machine = &self.machines[*o];
            let votes = machine.data.is_some_and(|id| self.cluster.is_voter(id));
            *o != at && machine.disrupted && votes && !self.is_healthy(*o)
        };
        if let Some(other) = (0..self.machines.len()).find(other) {
            self.record_violation("two machines are unavailable at once", || {
                format!("m{at} ({how}), and m{other}")
            });
        }
        self.machines[at].disrupted = stays;
    }

    /// Whether the machine is on, serves requests and is at its listed address.
    fn is_healthy(&self, at: usize) -> bool {
        self.machines[at].power && self.api_ready(at) && self.is_at_listed_address(at)
    }

    fn check_join(&self, at: usize, peer_url: &str, fresh: bool) -> Option<&'static str> {
        if self.machines[at].data.is_some() {
            return Some("a machine joins although it has etcd data");
        }
        if !fresh || self.cluster.at(peer_url).is_some() {
            return None;
        }
        if self.cluster.learner().is_some() {
            return Some("a machine joins although a learner exists");
        }
        let voters = self.cluster.voters().count();
        let run = self.count_running(at, self.cluster.voters());
        let endangers_quorum = run < quorum(voters + 1) && (voters, run) != (1, 1);
        endangers_quorum.then_some("adding a member risks quorum")
    }

    fn check_removal(&self, at: usize, id: MemberId, fresh: bool) -> Option<&'static str> {
        // This applies even to a stale observation: a machine with data is a member, and lost data
        // never returns.
        if self.machines.iter().any(|m| m.data == Some(id)) {
            return Some("a member is removed although its data exists");
        }
        if self.machine_running(id).is_some() && fresh {
            return Some("a running member is removed");
        }
        let endangers_quorum = self.cluster.is_voter(id) && !self.has_quorum_without(at, id);
        (fresh && endangers_quorum).then_some("our own action lost quorum")
    }

    fn check_peer_url_update(
        &mut self,
        at: usize,
        id: MemberId,
        url: &str,
        fresh: bool,
    ) -> Option<&'static str> {
        // This applies even to a stale observation, because etcd may treat the updated learner as a
        // voter.
        if self.cluster.learner().is_some_and(|e| e.member.id == id) {
            return Some("a learner's peer URL is changed");
        }
        let machine = &mut self.machines[at];
        let target = machine.target();
        if !fresh {
            return None;
        }
        if machine.data != Some(id) || target.desired.etcd.peer_url != url {
            return Some("a peer URL update has another machine's member ID or address");
        }
        // The member is restarted next.
        let up_to_date =
            |m: &crate::machine::Manifest| target.valid_digests.contains(&m.seen.digest);
        match machine.etcd {
            Process::Up(id) if machine.manifest.as_ref().is_some_and(|m| !up_to_date(m)) => {
                self.check_restart(at, id)
            }
            _ => None,
        }
    }

    // Checks that the cluster keeps quorum while this member restarts. A cluster of two needs both
    // members for quorum; they may restart anyway, because waiting would never help.
    fn check_restart(&self, at: usize, id: MemberId) -> Option<&'static str> {
        let voters = self.cluster.voters().count();
        // The check also skips a member that the others already cannot find.
        let exempt = voters <= 2 || !self.is_at_listed_address(at);
        if !self.has_quorum(at) || !self.cluster.is_voter(id) || exempt {
            return None;
        }
        let others = self.cluster.voters().filter(|voter| *voter != id);
        (self.count_running(at, others) < quorum(voters)).then_some("our own action lost quorum")
    }

    /// Checks the invariants that must hold after every step, whatever caused the change.
    pub(crate) fn check_invariants(&mut self) {
        for at in 0..self.machines.len() {
            if self.is_healthy(at) {
                self.machines[at].disrupted = false;
            }
            if self.machines[at].operations.has_orphaned_boot() {
                self.record_violation("a boot is prepared without a pending operation", || {
                    format!("m{at}")
                });
            }
            let Some(id) = self.machines[at].data else {
                continue;
            };
            let copies = self.machines.iter().filter(|m| m.data == Some(id)).count();
            if copies > 1 {
                self.record_violation("a member ID is used twice", || {
                    format!("{copies} machines have the data of member {id}")
                });
            }
        }
    }

    /// Returns the reason why the machines have not converged yet, or `None` if they have.
    pub(crate) fn unfinished(&mut self) -> Option<String> {
        if self.cluster.bootstrapped != 1 || self.cluster.members.len() != self.machines.len() {
            let members: Vec<_> = self
                .member_list(0)
                .into_iter()
                .map(|m| (m.id.0, m.name))
                .collect();
            return Some(format!(
                "{} clusters bootstrapped, members: {members:?}",
                self.cluster.bootstrapped
            ));
        }
        if let Some(seen) = &self.cluster.maintenance_lock
            && self.cluster.find(seen.maintenance_lock.member).is_some()
        {
            return Some(format!(
                "{} holds the maintenance lock",
                seen.maintenance_lock.holder
            ));
        }
        (0..self.machines.len()).find_map(|at| {
            let target = self.machines[at].target();
            let machine = &self.machines[at];
            let why = self.unfinished_machine(machine, &target)?;
            Some(format!("m{at}: {why}"))
        })
    }

    fn unfinished_machine(
        &self,
        machine: &Machine,
        target: &crate::machine::Target,
    ) -> Option<&'static str> {
        if machine.operations.pending.is_some() || !machine.power {
            return Some("the machine has a pending operation or is off");
        }
        let Some(id) = machine.data else {
            return Some("the machine has no etcd data");
        };
        let manifest = machine.manifest.as_ref().map(|m| &m.seen.digest);
        let joined = machine.membership.as_ref();
        if !self.cluster.is_voter(id) {
            return Some("the member is not a voter");
        }
        if machine.etcd != Process::Up(id) {
            return Some("etcd is not running");
        }
        let listed = self.cluster.find(id).map(|e| &e.member.peer_urls[0]);
        if listed != Some(&target.desired.etcd.peer_url) {
            return Some("the member is listed at an old address");
        }
        // The last accepted config must be active.
        if !target
            .valid_digests
            .iter()
            .any(|digest| manifest == Some(digest))
        {
            return Some("etcd runs with an outdated config");
        }
        let api = machine.api_manifest.as_ref().map(|seen| &seen.digest);
        if api != target.api.as_ref() {
            return Some("the API server runs with an outdated config");
        }
        if joined.is_none_or(|joined| joined.id != id || !joined.voter) {
            return Some("the machine has not recorded that it is this voter");
        }
        if machine.bootstrap == BootstrapState::Requested {
            return Some("the bootstrap is still pending");
        }
        let serves = machine.api == Some(0) || machine.identity.dedicated_etcd;
        (!serves).then_some("the API server is not listening")
    }
}
