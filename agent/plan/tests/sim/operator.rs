//! The simulated operator, who sends requests subject to the machine API's checks and follows the
//! next step in a machine's status.

use machine_plan::action::Action;
use machine_plan::maintenance_lock::{self, MaintenanceLock, Purpose, Stand, may_be_missed};
use machine_plan::membership::{Member, MemberId, discard_refused, removal_refused};
use machine_plan::observed::Probe;
use machine_plan::order::{EtcdOrder, EtcdVerb};

use crate::faults::Lost;
use crate::machine::{Machine, Order, Process, hostname, url};
use crate::schedule::{MOST, Verb};
use crate::world::World;

impl World {
    /// Requests a bootstrap. As in the machine API, the request is refused if the machine has etcd
    /// data or a membership, or if the cluster responds. The operator never requests two bootstraps
    /// at once, nor one while a cluster exists.
    pub(crate) fn bootstrap(&mut self, at: usize) {
        let machine = &self.machines[at];
        let free = machine.data.is_none() && machine.membership.is_none();
        let ordered = self.machines.iter().any(|m| m.order == Order::Ordered);
        let refused = !free || machine.order != Order::None || self.endpoint(at);
        if machine.power && !refused && !ordered && self.cluster.begun == 0 {
            self.machines[at].order = Order::Ordered;
        }
    }

    /// Sends `machinectl etcd remove` to this machine.
    pub(crate) fn remove(&mut self, at: usize, id: MemberId, force: bool) {
        let mut others = 0..self.machines.len();
        let heard = others.any(|other| self.reach(at, other) && self.answers(other));
        if !self.machines[at].power || !heard {
            return;
        }
        let members = self.listed(at);
        let Some(member) = members.iter().find(|m| m.id == id) else {
            return;
        };
        // Force a removal only if all other voters have and keep their data. Otherwise the combined
        // losses could cost the quorum.
        let held = |other| other == id || self.machines.iter().any(|m| m.holds(other));
        let discards = !self.cluster.voters().all(held);
        let maintenance_lock = self
            .cluster
            .maintenance_lock
            .as_ref()
            .map(|seen| &seen.maintenance_lock);
        let leaves = maintenance_lock::removal_refused(&members, id, maintenance_lock).is_some();
        // The lock is overridden by force if no machine has the leave operation any more, because
        // it was lost with the ledger.
        let ordered = self
            .machines
            .iter()
            .any(|m| m.ordered().is_some() || m.orders.leaves());
        let leaves = leaves && ordered;
        // Do not force a removal while a voter has not learned of its promotion. It must query the
        // other members, which could then be gone.
        let unheard = |m: &Machine| {
            let votes = m.data.is_some_and(|id| self.cluster.votes(id));
            votes && m.membership.as_ref().is_some_and(|joined| !joined.voter)
        };
        let unheard = self.machines.iter().any(unheard);
        let missed = removal_refused(&self.without_ghosts(&members), id).is_some();
        let refused =
            leaves || missed || member.answers() && (!force || discards || unheard || ordered);
        if removal_refused(&members, id).is_some() || refused {
            return;
        }
        self.told(|| format!("    the operator removes member {id}"));
        let quorate = self.quorate(at);
        let done = self.take_out(at, id);
        if quorate && !(done && self.quorate(at)) {
            self.broken("our own action lost quorum", || {
                format!("m{at} removes member {id} on request")
            });
        }
        // An operator who forcibly removes the first member before it has recorded its ID also
        // wipes that machine.
        let forgotten = |m: &Machine| m.data == Some(id) && m.membership.is_none();
        if let Some(of) = self.machines.iter().position(forgotten) {
            self.lose(of, Lost::All);
        }
    }

    // Marks members without data as unreachable. A voter without its directory responds until it
    // exits, but an operator who knows of the loss does not count on it.
    pub(crate) fn without_ghosts(&self, members: &[Member]) -> Vec<Member> {
        let has = |id| self.machines.iter().any(|m| m.data == Some(id));
        let seen = |member: &Member| {
            if has(member.id) {
                member.clone()
            } else {
                Member {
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
        let listed = if !discard && self.answers(at) {
            Some(self.listed(at))
        } else {
            self.elsewhere(at)
        };
        let Some(members) = listed else {
            return;
        };
        let is = |id: MemberId, at: &String| Some(id) == joined || *at == url;
        let own = members.iter().find(|m| is(m.id, &m.peer_urls[0]));
        let open = self
            .machines
            .iter()
            .any(|m| m.ordered().is_some() || m.orders.leaves());
        let discards = Some(&EtcdVerb::Discard);
        let discards = self.machines.iter().any(|m| m.ordered() == discards);
        let refused = match own {
            Some(own) if discard => {
                let dear = discard_refused(&self.without_ghosts(&members), own.id).is_some();
                dear || open || !self.may_go_down(at, Purpose::Leave)
            }
            Some(own) => removal_refused(&members, own.id).is_some(),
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
        let counted = self.without_ghosts(&members);
        let missed = own.is_some_and(|own| removal_refused(&counted, own.id).is_some());
        // No member leaves during a discard either, because the combined losses could cost the
        // quorum.
        if refused || discards || missed || (discard && open) {
            return;
        }
        let verb = if discard {
            EtcdVerb::Discard
        } else {
            EtcdVerb::Leave
        };
        let machine = &mut self.machines[at];
        machine.etcd_orders += 1;
        machine.etcd_order = Some(EtcdOrder {
            version: EtcdOrder::VERSION,
            id: format!("{}-{}", verb.word(), machine.etcd_orders),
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
            self.broken("etcd data is set aside while etcd is running", || {
                format!("m{at}: {id}")
            });
        }
        let machine = &mut self.machines[at];
        machine.membership = None;
        machine.data = None;
    }

    // Acquires the maintenance lock if needed. A member that is not responding is already
    // unavailable, so it may always go down.
    pub(crate) fn may_go_down(&mut self, at: usize, how: Purpose) -> bool {
        let Process::Up(id) = self.machines[at].etcd else {
            return true;
        };
        if !self.answers(at) {
            return true;
        }
        let (members, seen) = (self.listed(at), self.cluster.lock_holder());
        let over = match may_be_missed(id, &members, &seen) {
            Ok(Stand::NotNeeded) => return true,
            Ok(Stand::Ours(seen)) => Some(seen),
            Ok(Stand::Free(left)) => left,
            _ => return false,
        };
        let machine = &self.machines[at];
        let maintenance_lock = MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: machine.name(),
            member: id,
            purpose: maintenance_lock::purpose(how, id, over),
            boot: machine.boot.to_string(),
            since: machine.now,
            order: None,
        };
        self.told(|| format!("    m{at} holds the maintenance lock {how}"));
        self.cluster.acquire_lock(&maintenance_lock, over)
    }

    /// Applies a different config.
    pub(crate) fn apply(&mut self, at: usize) {
        let identity = &mut self.machines[at].identity;
        identity.generation = 1 - identity.generation;
    }

    /// Applies a config with a new address. If `keeps_old` is set, the old address stays for now.
    ///
    /// As the documentation advises, only one machine moves at a time. Nothing happens while a
    /// member is not at its listed address, while a peer URL update is in flight, or while a
    /// voter's data is lost or about to be discarded.
    pub(crate) fn moves(&mut self, at: usize, keeps: bool) {
        let astray = |m: &Machine| {
            let underway = matches!(m.underway, Some(Action::UpdateMember { .. }));
            // A machine that is off or still starting has not finished its move either.
            let there = matches!(m.etcd, Process::Up(_)) && m.listens == url(m.identity.address);
            let moved = m.moves > 0 && !there;
            underway || moved || self.is_astray(m)
        };
        let held = |id| self.machines.iter().any(|m| m.holds(id));
        if !self.cluster.voters().all(held) {
            return;
        }
        // A learner without a stored membership could neither be found nor find any other member.
        let machine = &self.machines[at];
        let learns = machine.data.is_some_and(|id| !self.cluster.votes(id));
        let forgot = learns && machine.membership.is_none();
        if forgot || machine.moves >= 2 || self.machines.iter().any(astray) {
            return;
        }
        let machine = &mut self.machines[at];
        machine.moves += 1;
        machine.former = keeps.then_some(machine.identity.address);
        let fresh =
            u8::try_from(at).unwrap_or_default() + MOST * (machine.replaced + machine.moves);
        machine.identity.address = fresh;
    }

    /// Follows the next step in this machine's status, if the condition in that advice holds.
    pub(crate) fn obey(&mut self, at: usize) {
        let Some(next) = self.machines[at].next_step.take() else {
            return;
        };
        self.told(|| format!("    m{at} recommends: {next}"));
        let removed = next.split("machinectl etcd remove ").nth(1);
        match removed.map(str::parse::<MemberId>) {
            Some(Ok(id)) if !self.lives(id) => self.remove(at, id, false),
            Some(Ok(_)) => {}
            Some(Err(_)) => self.remove_the_gone(at),
            None if next.contains("machinectl bootstrap") => self.bootstrap(at),
            None if next.contains("machinectl etcd leave --discard") => self.leave(at, true),
            None if next.contains("machinectl etcd join") => self.machines[at].etcd_order = None,
            None if next.contains("a different hostname") => self.rename(at),
            None if next.contains("reboot") => self.order(at, Verb::Reboot),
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
        let names = (0..4).map(|again| own + MOST * again);
        if let Some(name) = names.into_iter().find(free) {
            self.machines[at].identity.name = name;
        }
    }

    /// Removes one member whose machine no longer exists, if there is such a member.
    pub(crate) fn remove_the_gone(&mut self, at: usize) {
        let gone = |id: &MemberId| {
            let member = &self.cluster.find(*id).expect("listed").member;
            let same = |m: &Machine| {
                let url = crate::agent::peer_url(m);
                m.data.is_none() && (member.peer_urls[0] == url || m.name() == member.name)
            };
            !self.lives(*id) && !self.machines.iter().any(same)
        };
        let ids = self.cluster.members.iter().map(|e| e.member.id);
        if let Some(id) = ids.into_iter().find(gone) {
            self.remove(at, id, false);
        }
    }

    /// Whether any machine is, or is about to become, this member.
    fn lives(&self, id: MemberId) -> bool {
        let is = |m: &Machine| {
            let joined = m.membership.as_ref().is_some_and(|joined| joined.id == id);
            m.data == Some(id) || m.etcd == Process::Up(id) || joined
        };
        self.machines.iter().any(is)
    }
}
