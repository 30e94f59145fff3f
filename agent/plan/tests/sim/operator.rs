//! The simulated operator, who sends requests subject to the machine API's checks and follows the
//! next step in a machine's status.

use machine_plan::etcd::maintenance_lock::{
    self, LockPurpose, LockStatus, MaintenanceLock, check_downtime_allowed,
};
use machine_plan::etcd::membership::{
    EtcdMember, MemberId, reason_not_to_discard_member_data, reason_not_to_remove_member,
};
use machine_plan::etcd::operation::{EtcdOperation, EtcdOperationKind};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;

use crate::faults::Lost;
use crate::machine::{BootstrapState, Machine, Process, hostname, url};
use crate::schedule::{MAX_MACHINES, OperationKind};
use crate::world::World;

impl World {
    /// Requests a bootstrap. As in the machine API, the request is refused if the machine has etcd
    /// data or a membership, or if the cluster responds. The operator never requests two bootstraps
    /// at once, nor one while a cluster exists.
    pub(crate) fn bootstrap(&mut self, at: usize) {
        let machine = &self.machines[at];
        let free = machine.data.is_none() && machine.membership.is_none();
        let pending = self
            .machines
            .iter()
            .any(|m| m.bootstrap == BootstrapState::Requested);
        let refused =
            !free || machine.bootstrap != BootstrapState::None || self.endpoint_responds(at);
        if machine.power && !refused && !pending && self.cluster.bootstrapped == 0 {
            self.machines[at].bootstrap = BootstrapState::Requested;
        }
    }

    /// Sends `machinectl etcd remove-member` to this machine.
    pub(crate) fn remove(&mut self, at: usize, id: MemberId, force: bool) {
        let mut others = 0..self.machines.len();
        let etcd_reachable =
            others.any(|other| self.can_reach(at, other) && self.etcd_responds(other));
        if !self.machines[at].power || !etcd_reachable {
            return;
        }
        let members = self.member_list(at);
        let Some(member) = members.iter().find(|m| m.id == id) else {
            return;
        };
        // Force a removal only if all other voters have and keep their data. Otherwise the combined
        // losses could cost the quorum.
        let held = |other| other == id || self.machines.iter().any(|m| m.keeps_data_of(other));
        let discards = !self.cluster.voters().all(held);
        let maintenance_lock = self
            .cluster
            .maintenance_lock
            .as_ref()
            .map(|seen| &seen.maintenance_lock);
        let leaves = maintenance_lock::reason_not_to_remove_while_another_leaves(
            &members,
            id,
            maintenance_lock,
        )
        .is_some();
        // The lock is overridden by force if no machine has the leave operation any more, because
        // it was lost with the ledger.
        let pending = self
            .machines
            .iter()
            .any(|m| m.pending_etcd_operation().is_some() || m.operations.leaves());
        let leaves = leaves && pending;
        // Do not force a removal while a voter has not learned of its promotion. It must query the
        // other members, which could then be gone.
        let unaware_voter = |m: &Machine| {
            let votes = m.data.is_some_and(|id| self.cluster.is_voter(id));
            votes && m.membership.as_ref().is_some_and(|joined| !joined.voter)
        };
        let unaware_voter = self.machines.iter().any(unaware_voter);
        let loses_quorum =
            reason_not_to_remove_member(&self.mark_dataless_unreachable(&members), id).is_some();
        let refused = leaves
            || loses_quorum
            || member.is_responding() && (!force || discards || unaware_voter || pending);
        if reason_not_to_remove_member(&members, id).is_some() || refused {
            return;
        }
        self.log(|| format!("    the operator removes member {id}"));
        let quorate = self.has_quorum(at);
        let done = self.remove_member(at, id);
        if quorate && !(done && self.has_quorum(at)) {
            self.record_violation("our own action lost quorum", || {
                format!("m{at} removes member {id} on request")
            });
        }
        // An operator who forcibly removes the first member before it has recorded its ID also
        // wipes that machine.
        let forgotten = |m: &Machine| m.data == Some(id) && m.membership.is_none();
        if let Some(of) = self.machines.iter().position(forgotten) {
            self.lose_state(of, Lost::All);
        }
    }

    // Marks members without data as unreachable. A voter without its directory responds until it
    // exits, but an operator who knows of the loss does not count on it.
    pub(crate) fn mark_dataless_unreachable(&self, members: &[EtcdMember]) -> Vec<EtcdMember> {
        let has = |id| self.machines.iter().any(|m| m.data == Some(id));
        let seen = |member: &EtcdMember| {
            if has(member.id) {
                member.clone()
            } else {
                EtcdMember {
                    applied: Probe::Unreadable(String::new()),
                    ..member.clone()
                }
            }
        };
        members.iter().map(seen).collect()
    }

    /// Sends `machinectl etcd leave`, with the machine API's checks. As the documentation advises,
    /// data is discarded on only one machine at a time.
    pub(crate) fn leave(&mut self, at: usize, discard: bool) {
        let machine = &self.machines[at];
        if !machine.power {
            return;
        }
        let url = crate::agent::peer_url(machine);
        let joined = machine.membership.as_ref().map(|joined| joined.id);
        let listed = if !discard && self.etcd_responds(at) {
            Some(self.member_list(at))
        } else {
            self.members_from_peers(at)
        };
        let Some(members) = listed else {
            return;
        };
        let is = |id: MemberId, at: &String| Some(id) == joined || *at == url;
        let own = members.iter().find(|m| is(m.id, &m.peer_urls[0]));
        let open = self
            .machines
            .iter()
            .any(|m| m.pending_etcd_operation().is_some() || m.operations.leaves());
        let discards = Some(&EtcdOperationKind::Discard);
        let discards = self
            .machines
            .iter()
            .any(|m| m.pending_etcd_operation() == discards);
        let refused = match own {
            Some(own) if discard => {
                let endangers_quorum = reason_not_to_discard_member_data(
                    &self.mark_dataless_unreachable(&members),
                    own.id,
                )
                .is_some();
                endangers_quorum || open || !self.may_go_down(at, LockPurpose::Leave)
            }
            Some(own) => reason_not_to_remove_member(&members, own.id).is_some(),
            // A machine without a stored membership may still be a member that is listed at another
            // address.
            None if machine.membership.is_none() => {
                !discard
                    || machine
                        .data
                        .is_some_and(|id| self.cluster.find(id).is_some())
            }
            None => !discard,
        };
        let counted = self.mark_dataless_unreachable(&members);
        let loses_quorum =
            own.is_some_and(|own| reason_not_to_remove_member(&counted, own.id).is_some());
        // No member leaves during a discard either, because the combined losses could cost the
        // quorum.
        if refused || discards || loses_quorum || (discard && open) {
            return;
        }
        let verb = if discard {
            EtcdOperationKind::Discard
        } else {
            EtcdOperationKind::Leave
        };
        let machine = &mut self.machines[at];
        machine.etcd_operation_count += 1;
        machine.etcd_operation = Some(EtcdOperation {
            version: EtcdOperation::VERSION,
            id: format!("{}-{}", verb.as_str(), machine.etcd_operation_count),
            by: String::new(),
            ordered_ms: 0,
            verb,
            boot: String::new(),
            force: false,
            done: false,
        });
    }

    /// Sets the member's data aside and deletes the stored membership.
    pub(crate) fn set_aside(&mut self, at: usize) {
        let machine = &self.machines[at];
        if let (Some(id), Process::Up(_)) = (machine.data, machine.etcd) {
            self.record_violation("etcd data is set aside while etcd is running", || {
                format!("m{at}: {id}")
            });
        }
        let machine = &mut self.machines[at];
        machine.membership = None;
        machine.data = None;
    }

    // Acquires the maintenance lock if needed. A member that is not responding is already
    // unavailable, so it may always go down.
    pub(crate) fn may_go_down(&mut self, at: usize, purpose: LockPurpose) -> bool {
        let Process::Up(id) = self.machines[at].etcd else {
            return true;
        };
        if !self.etcd_responds(at) {
            return true;
        }
        let (members, seen) = (self.member_list(at), self.cluster.lock_holder());
        let over = match check_downtime_allowed(id, &members, &seen) {
            Ok(LockStatus::NotNeeded) => return true,
            Ok(LockStatus::Ours(seen)) => Some(seen),
            Ok(LockStatus::Free(left)) => left,
            _ => return false,
        };
        let machine = &self.machines[at];
        let maintenance_lock = MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: machine.name(),
            member: id,
            purpose: maintenance_lock::lock_purpose_to_store(purpose, id, over),
            boot: machine.boot.to_string(),
            since: machine.now,
            order: None,
        };
        self.log(|| format!("    m{at} holds the maintenance lock {purpose}"));
        self.cluster.acquire_lock(&maintenance_lock, over)
    }

    /// Applies a different config.
    pub(crate) fn apply_config(&mut self, at: usize) {
        let identity = &mut self.machines[at].identity;
        identity.generation = 1 - identity.generation;
    }

    /// Applies a config with a new address. If `keeps_old` is set, the old address stays for now.
    ///
    /// As the documentation advises, only one machine moves at a time. Nothing happens while a
    /// member is not at its listed address, while a peer URL update is in flight, or while a
    /// voter's data is lost or about to be discarded.
    pub(crate) fn change_address(&mut self, at: usize, keeps_old: bool) {
        let is_moving = |m: &Machine| {
            let underway = matches!(m.in_flight, Some(Action::UpdateMember { .. }));
            // A machine that is off or still starting has not finished its move either.
            let there = matches!(m.etcd, Process::Up(_)) && m.listen_url == url(m.identity.address);
            let moved = m.moves > 0 && !there;
            underway || moved || self.has_stale_peer_url(m)
        };
        let held = |id| self.machines.iter().any(|m| m.keeps_data_of(id));
        if !self.cluster.voters().all(held) {
            return;
        }
        // A learner without a stored membership could neither be found nor find any other member.
        let machine = &self.machines[at];
        let is_learner = machine.data.is_some_and(|id| !self.cluster.is_voter(id));
        let forgot = is_learner && machine.membership.is_none();
        if forgot || machine.moves >= 2 || self.machines.iter().any(is_moving) {
            return;
        }
        let machine = &mut self.machines[at];
        machine.moves += 1;
        machine.former_address = keeps_old.then_some(machine.identity.address);
        let fresh = u8::try_from(at).unwrap_or_default()
            + MAX_MACHINES * (machine.replaced + machine.moves);
        machine.identity.address = fresh;
    }

    /// Follows the next step in this machine's status, if the condition in that advice holds.
    pub(crate) fn follow_next_step(&mut self, at: usize) {
        let Some(next) = self.machines[at].next_step.take() else {
            return;
        };
        self.log(|| format!("    m{at} recommends: {next}"));
        let removed = next.split("machinectl etcd remove-member ").nth(1);
        match removed.map(str::parse::<MemberId>) {
            Some(Ok(id)) if !self.member_has_machine(id) => self.remove(at, id, false),
            Some(Ok(_)) => {}
            Some(Err(_)) => self.remove_orphaned_member(at),
            None if next.contains("machinectl bootstrap") => self.bootstrap(at),
            None if next.contains("machinectl etcd leave --discard") => self.leave(at, true),
            None if next.contains("machinectl etcd join") => {
                self.machines[at].etcd_operation = None
            }
            None if next.contains("a different hostname") => self.rename(at),
            None if next.contains("reboot") => self.request_operation(at, OperationKind::Reboot),
            None => {}
        }
    }

    // Gives the machine a name that no machine or member uses.
    fn rename(&mut self, at: usize) {
        let free = |name: &u8| {
            let hostname = hostname(*name);
            let mut members = self.cluster.members.iter();
            let known = self.machines.iter().any(|m| m.identity.name == *name);
            !known && members.all(|e| e.member.name != hostname)
        };
        let own = u8::try_from(at).unwrap_or_default();
        let names = (0..4).map(|again| own + MAX_MACHINES * again);
        if let Some(name) = names.into_iter().find(free) {
            self.machines[at].identity.name = name;
        }
    }

    /// Removes one member whose machine no longer exists, if there is such a member.
    pub(crate) fn remove_orphaned_member(&mut self, at: usize) {
        let gone = |id: &MemberId| {
            let member = &self.cluster.find(*id).expect("listed").member;
            let same = |m: &Machine| {
                let url = crate::agent::peer_url(m);
                m.data.is_none() && (member.peer_urls[0] == url || m.name() == member.name)
            };
            !self.member_has_machine(*id) && !self.machines.iter().any(same)
        };
        let ids = self.cluster.members.iter().map(|e| e.member.id);
        if let Some(id) = ids.into_iter().find(gone) {
            self.remove(at, id, false);
        }
    }

    /// Whether any machine is, or is about to become, this member.
    fn member_has_machine(&self, id: MemberId) -> bool {
        let is = |m: &Machine| {
            let joined = m.membership.as_ref().is_some_and(|joined| joined.id == id);
            m.data == Some(id) || m.etcd == Process::Up(id) || joined
        };
        self.machines.iter().any(is)
    }
}
