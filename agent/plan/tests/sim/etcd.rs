//! Models the behavior of etcd, the kubelet and the API server.

use machine_plan::maintenance_lock::{LockSeen, MaintenanceLock};
use machine_plan::membership::{Member, MemberId, quorum};
use machine_plan::observed::Probe;

use crate::machine::{InitialCluster, Process};
use crate::world::World;

/// The log index of a member that has caught up.
pub(crate) const LOG: u64 = 100;

/// The number of log entries that a member catches up per tick.
const PACE: u64 = 35;

/// The length of a tick in seconds.
const TICK: i64 = 15;

/// A member as the cluster records it, with its log index.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) member: Member,
    pub(crate) log: u64,
    /// Whether the member has ever had data. Its name is published only later, once the other
    /// members receive it.
    pub(crate) begun: bool,
}

/// The cluster that the majority of its voters agrees on.
#[derive(Clone, Default)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<Entry>,
    /// The number of clusters that were bootstrapped and have not been lost entirely.
    pub(crate) begun: u8,
    /// The number of member IDs assigned so far.
    pub(crate) ids: u64,
    /// The maintenance lock, if a machine holds it.
    pub(crate) maintenance_lock: Option<LockSeen>,
    /// The number of times the lock has been written.
    pub(crate) revision: i64,
}

impl Cluster {
    pub(crate) fn find(&self, id: MemberId) -> Option<&Entry> {
        self.members.iter().find(|e| e.member.id == id)
    }

    pub(crate) fn at(&self, peer_url: &str) -> Option<&Entry> {
        let here = |e: &&Entry| e.member.peer_urls[0] == peer_url;
        self.members.iter().find(here)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = MemberId> + '_ {
        let voters = self.members.iter().filter(|e| !e.member.learner);
        voters.map(|e| e.member.id)
    }

    pub(crate) fn votes(&self, id: MemberId) -> bool {
        self.voters().any(|voter| voter == id)
    }

    /// Changes a member's peer URL. Returns `false` if there is no such member.
    pub(crate) fn list_at(&mut self, id: MemberId, peer_url: &str) -> bool {
        let mut entries = self.members.iter_mut();
        let Some(entry) = entries.find(|e| e.member.id == id) else {
            return false;
        };
        entry.member.peer_urls = vec![peer_url.to_owned()];
        self.sort();
        true
    }

    // Member order has no meaning. Sorting reduces the number of distinct manifests to render.
    fn sort(&mut self) {
        self.members
            .sort_by(|a, b| a.member.peer_urls.cmp(&b.member.peer_urls));
    }

    pub(crate) fn learner(&self) -> Option<&Entry> {
        self.members.iter().find(|e| e.member.learner)
    }

    pub(crate) fn lock_holder(&self) -> Probe<LockSeen> {
        self.maintenance_lock
            .clone()
            .map_or(Probe::Absent, Probe::Seen)
    }

    /// Acquires the lock with a compare-and-swap against `over`, and returns whether the caller now
    /// holds it.
    pub(crate) fn acquire_lock(
        &mut self,
        maintenance_lock: &MaintenanceLock,
        over: Option<&LockSeen>,
    ) -> bool {
        let there = self.maintenance_lock.as_ref();
        if there.map(|seen| seen.revision) != over.map(|seen| seen.revision) {
            return there.is_some_and(|seen| seen.maintenance_lock == *maintenance_lock);
        }
        self.revision += 1;
        self.maintenance_lock = Some(LockSeen {
            maintenance_lock: maintenance_lock.clone(),
            revision: self.revision,
        });
        true
    }

    /// Adds a member that has not started yet.
    pub(crate) fn add(&mut self, peer_url: &str, learner: bool) -> &mut Entry {
        self.ids += 1;
        let member = Member {
            id: MemberId(self.ids),
            name: String::new(),
            peer_urls: vec![peer_url.to_owned()],
            learner,
            leader: false,
            applied: Probe::Absent,
        };
        let (log, begun) = (0, false);
        self.members.push(Entry { member, log, begun });
        self.sort();
        let here = |e: &&mut Entry| e.member.peer_urls[0] == peer_url;
        self.members.iter_mut().find(here).expect("just added")
    }
}

impl World {
    pub(crate) fn reach(&self, from: usize, to: usize) -> bool {
        from == to || self.machines[from].side == self.machines[to].side
    }

    /// Whether the machine's member listens at its listed peer URL, so that other members can dial
    /// it.
    pub(crate) fn found(&self, at: usize) -> bool {
        let machine = &self.machines[at];
        let Process::Up(id) = machine.etcd else {
            return false;
        };
        let listed = self.cluster.find(id);
        let url = listed.map_or("", |e| &e.member.peer_urls[0]);
        machine.listens == url && machine.has(url)
    }

    /// Whether two members can exchange messages. At least one must be at its listed address.
    fn linked(&self, from: usize, to: usize) -> bool {
        self.reach(from, to) && (from == to || self.found(from) || self.found(to))
    }

    /// Returns the machine on which this member's process runs.
    pub(crate) fn runner(&self, id: MemberId) -> Option<usize> {
        let runs = Process::Up(id);
        self.machines.iter().position(|m| m.etcd == runs)
    }

    /// Returns the machine on which this member serves clients. A member serves only after it has
    /// published its name.
    pub(crate) fn server(&self, id: MemberId) -> Option<usize> {
        let entry = self.cluster.find(id)?;
        self.runner(id).filter(|_| !entry.member.name.is_empty())
    }

    /// Counts the members in `ids` that are running and linked to machine `from`.
    pub(crate) fn running(&self, from: usize, ids: impl Iterator<Item = MemberId>) -> usize {
        let runs = |id: &MemberId| self.runner(*id).is_some_and(|at| self.linked(from, at));
        ids.filter(runs).count()
    }

    /// Whether the reachable voters form a quorum.
    pub(crate) fn quorate(&self, from: usize) -> bool {
        let voters = self.cluster.voters().count();
        voters > 0 && self.running(from, self.cluster.voters()) >= quorum(voters)
    }

    /// Whether the remaining voters would form a quorum after this member is removed.
    pub(crate) fn outlives(&self, from: usize, id: MemberId) -> bool {
        let rest = || self.cluster.voters().filter(move |other| *other != id);
        let count = rest().count();
        count > 0 && self.running(from, rest()) >= quorum(count)
    }

    /// Whether the machine runs a voter that has quorum.
    pub(crate) fn answers(&self, at: usize) -> bool {
        let Process::Up(id) = self.machines[at].etcd else {
            return false;
        };
        self.cluster.votes(id) && self.quorate(at)
    }

    /// Returns all members, and for each whether it responds to machine `from`.
    pub(crate) fn listed(&self, from: usize) -> Vec<Member> {
        let member = |entry: &Entry| {
            let at = self.server(entry.member.id);
            Member {
                applied: match at
                    .filter(|at| from == *at || self.found(*at) && self.reach(from, *at))
                {
                    Some(_) => Probe::Seen(entry.log),
                    None => Probe::Unreadable(String::new()),
                },
                ..entry.member.clone()
            }
        };
        self.cluster.members.iter().map(member).collect()
    }

    /// Whether the machine's etcd responds and its API server, if it has one, is listening.
    pub(crate) fn api_ready(&self, at: usize) -> bool {
        let machine = &self.machines[at];
        (machine.api == Some(0) || machine.identity.apart) && self.answers(at)
    }

    /// Whether the cluster endpoint reaches a ready API server.
    pub(crate) fn endpoint(&self, from: usize) -> bool {
        let ready = |at: &usize| self.reach(from, *at) && self.api_ready(*at);
        (0..self.machines.len()).any(|at| ready(&at))
    }

    /// Advances the machine by one tick: the kubelet starts pods that have a manifest, and etcd
    /// starts or catches up.
    pub(crate) fn tick(&mut self, at: usize) {
        self.machines[at].now += TICK;
        self.renews(at);
        let machine = &mut self.machines[at];
        if !machine.power {
            return;
        }
        if let Some(open) = &mut machine.orders.open {
            open.idle += std::time::Duration::from_secs(TICK.unsigned_abs());
        }
        if machine.api_manifest.is_some() {
            let start = machine.start();
            machine.api = Some(machine.api.map_or(start, |left| left.saturating_sub(1)));
        } else {
            machine.api = None;
        }
        if machine.manifest.is_none() {
            machine.etcd = Process::Down;
            return;
        }
        match machine.etcd {
            Process::Down => machine.etcd = Process::Starting(machine.start()),
            Process::Starting(0) => self.start(at),
            Process::Starting(left) => machine.etcd = Process::Starting(left - 1),
            Process::Up(id) => self.go_on(at, id),
        }
    }

    fn start(&mut self, at: usize) {
        let machine = &self.machines[at];
        let manifest = machine.manifest.as_ref().expect("etcd starts only if it has a manifest");
        let listens = manifest.at.clone();
        let began = match (machine.data, &manifest.told) {
            // etcd cannot listen on an address that the machine no longer has.
            _ if !machine.has(&listens) => None,
            // A removed member exits every time it is started.
            (Some(id), _) => self.cluster.find(id).map(|_| id),
            (None, InitialCluster::New) => Some(self.begin_cluster(at, &listens)),
            (None, InitialCluster::Existing(peers)) => {
                let peers = peers.clone();
                self.begin_member(at, &listens, &peers)
            }
        };
        let machine = &mut self.machines[at];
        // Without data, the machine starts as a new member. Its former member is permanently gone
        // because of the data loss, not because of our action.
        machine.away &= machine.data.is_some();
        machine.listens = listens;
        machine.etcd = match began {
            Some(id) => Process::Up(id),
            None => Process::Starting(machine.start()),
        };
        machine.data = machine.data.or(began);
    }

    fn begin_cluster(&mut self, at: usize, url: &str) -> MemberId {
        let name = self.machines[at].name();
        self.cluster.begun += 1;
        if self.cluster.begun > 1 {
            self.broken("a second cluster was bootstrapped", || format!("on m{at}"));
            return MemberId(0);
        }
        self.told(|| format!("    m{at}: bootstraps a new cluster"));
        self.cluster.members.clear();
        let first = self.cluster.add(url, false);
        first.member.name = name;
        first.log = LOG;
        first.begun = true;
        first.member.id
    }

    // A new member fetches the member list from a peer, and starts only if the list equals its
    // initial cluster.
    fn begin_member(&mut self, at: usize, url: &str, peers: &[String]) -> Option<MemberId> {
        let told = |id: MemberId| {
            let known = self.cluster.find(id);
            known.is_some_and(|e| {
                e.member.peer_urls[0] != url && peers.contains(&e.member.peer_urls[0])
            })
        };
        let asked = |m: &crate::machine::Machine| matches!(m.etcd, Process::Up(id) if told(id));
        let mut others = 0..self.machines.len();
        let near = |o: &usize| *o != at && self.reach(at, *o) && self.found(*o);
        let heard = others.any(|o| near(&o) && asked(&self.machines[o]));
        // Both lists are sorted.
        let are = self.cluster.members.iter().map(|e| &e.member.peer_urls[0]);
        if !heard || !self.quorate(at) || !are.eq(peers) {
            return None;
        }
        let entries = self.cluster.members.iter_mut();
        let own = entries.into_iter().find(|e| e.member.peer_urls[0] == url)?;
        let (id, before) = (own.member.id, own.begun);
        own.begun = true;
        own.log = 1;
        self.told(|| format!("    m{at}: starts as member {id}"));
        if before {
            self.broken("a member ID is used twice", || {
                format!("m{at} starts without data as member {id}, which has run before")
            });
        }
        Some(id)
    }

    fn go_on(&mut self, at: usize, id: MemberId) {
        if !self.quorate(at) {
            return;
        }
        let name = self.machines[at].name();
        let mut entries = self.cluster.members.iter_mut();
        let Some(entry) = entries.find(|e| e.member.id == id) else {
            self.machines[at].etcd = Process::Down;
            return;
        };
        if entry.member.name == name {
            entry.log = LOG.min(entry.log + PACE)
        } else {
            entry.member.name = name
        }
    }
}
