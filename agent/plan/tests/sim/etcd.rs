//! Models the behavior of etcd, the kubelet and the API server.

use machine_plan::etcd::maintenance_lock::{MaintenanceLock, ObservedLock};
use machine_plan::etcd::membership::{EtcdMember, MemberId, quorum};
use machine_plan::health::probe::Probe;

use crate::machine::{InitialCluster, Process};
use crate::world::World;

/// The log index of a member that has caught up.
pub(crate) const LOG: u64 = 100;

/// The number of log entries that a member catches up per tick.
const ENTRIES_PER_TICK: u64 = 35;

/// The length of a tick in seconds.
const TICK: i64 = 15;

/// A member as the cluster records it, with its log index.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) member: EtcdMember,
    pub(crate) log: u64,
    /// Whether the member has ever had data. Its name is published only later, once the other
    /// members receive it.
    pub(crate) has_started: bool,
}

/// The cluster that the majority of its voters agrees on.
#[derive(Clone, Default)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<Entry>,
    /// The number of clusters that were bootstrapped and have not been lost entirely.
    pub(crate) bootstrapped: u8,
    /// The number of member IDs assigned so far.
    pub(crate) ids: u64,
    /// The maintenance lock, if a machine holds it.
    pub(crate) maintenance_lock: Option<ObservedLock>,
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

    pub(crate) fn is_voter(&self, id: MemberId) -> bool {
        self.voters().any(|voter| voter == id)
    }

    /// Changes a member's peer URL. Returns `false` if there is no such member.
    pub(crate) fn set_peer_url(&mut self, id: MemberId, peer_url: &str) -> bool {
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

    pub(crate) fn lock_holder(&self) -> Probe<ObservedLock> {
        self.maintenance_lock
            .clone()
            .map_or(Probe::Absent, Probe::Seen)
    }

    /// Acquires the lock with a compare-and-swap against `over`, and returns whether the caller now
    /// holds it.
    pub(crate) fn acquire_lock(
        &mut self,
        maintenance_lock: &MaintenanceLock,
        over: Option<&ObservedLock>,
    ) -> bool {
        let current = self.maintenance_lock.as_ref();
        if current.map(|seen| seen.revision) != over.map(|seen| seen.revision) {
            return current.is_some_and(|seen| seen.maintenance_lock == *maintenance_lock);
        }
        self.revision += 1;
        self.maintenance_lock = Some(ObservedLock {
            maintenance_lock: maintenance_lock.clone(),
            revision: self.revision,
        });
        true
    }

    /// Adds a member that has not started yet.
    pub(crate) fn add(&mut self, peer_url: &str, learner: bool) -> &mut Entry {
        self.ids += 1;
        let member = EtcdMember {
            id: MemberId(self.ids),
            name: String::new(),
            peer_urls: vec![peer_url.to_owned()],
            learner,
            leader: false,
            applied: Probe::Absent,
        };
        let (log, has_started) = (0, false);
        self.members.push(Entry {
            member,
            log,
            has_started,
        });
        self.sort();
        let here = |e: &&mut Entry| e.member.peer_urls[0] == peer_url;
        self.members.iter_mut().find(here).expect("just added")
    }
}

impl World {
    pub(crate) fn can_reach(&self, from: usize, to: usize) -> bool {
        from == to || self.machines[from].partition == self.machines[to].partition
    }

    /// Whether the machine's member listens at its listed peer URL, so that other members can dial
    /// it.
    pub(crate) fn is_at_listed_address(&self, at: usize) -> bool {
        let machine = &self.machines[at];
        let Process::Up(id) = machine.etcd else {
            return false;
        };
        let listed = self.cluster.find(id);
        let url = listed.map_or("", |e| &e.member.peer_urls[0]);
        machine.listen_url == url && machine.has_address(url)
    }

    /// Whether two members can exchange messages. At least one must be at its listed address.
    fn linked(&self, from: usize, to: usize) -> bool {
        self.can_reach(from, to)
            && (from == to || self.is_at_listed_address(from) || self.is_at_listed_address(to))
    }

    /// Returns the machine on which this member's process runs.
    pub(crate) fn machine_running(&self, id: MemberId) -> Option<usize> {
        let runs = Process::Up(id);
        self.machines.iter().position(|m| m.etcd == runs)
    }

    /// Returns the machine on which this member serves clients. A member serves only after it has
    /// published its name.
    pub(crate) fn machine_serving(&self, id: MemberId) -> Option<usize> {
        let entry = self.cluster.find(id)?;
        self.machine_running(id)
            .filter(|_| !entry.member.name.is_empty())
    }

    /// Counts the members in `ids` that are running and linked to machine `from`.
    pub(crate) fn count_running(&self, from: usize, ids: impl Iterator<Item = MemberId>) -> usize {
        let runs = |id: &MemberId| {
            self.machine_running(*id)
                .is_some_and(|at| self.linked(from, at))
        };
        ids.filter(runs).count()
    }

    /// Whether the reachable voters form a quorum.
    pub(crate) fn has_quorum(&self, from: usize) -> bool {
        let voters = self.cluster.voters().count();
        voters > 0 && self.count_running(from, self.cluster.voters()) >= quorum(voters)
    }

    /// Whether the remaining voters would form a quorum after this member is removed.
    pub(crate) fn has_quorum_without(&self, from: usize, id: MemberId) -> bool {
        let rest = || self.cluster.voters().filter(move |other| *other != id);
        let count = rest().count();
        count > 0 && self.count_running(from, rest()) >= quorum(count)
    }

    /// Whether the machine runs a voter that has quorum.
    pub(crate) fn etcd_responds(&self, at: usize) -> bool {
        let Process::Up(id) = self.machines[at].etcd else {
            return false;
        };
        self.cluster.is_voter(id) && self.has_quorum(at)
    }

    /// Returns all members, and for each whether it responds to machine `from`.
    pub(crate) fn member_list(&self, from: usize) -> Vec<EtcdMember> {
        let member = |entry: &Entry| {
            let at = self.machine_serving(entry.member.id);
            EtcdMember {
                applied: match at.filter(|at| {
                    from == *at || self.is_at_listed_address(*at) && self.can_reach(from, *at)
                }) {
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
        (machine.api == Some(0) || machine.identity.dedicated_etcd) && self.etcd_responds(at)
    }

    /// Whether the cluster endpoint reaches a ready API server.
    pub(crate) fn endpoint_responds(&self, from: usize) -> bool {
        let ready = |at: &usize| self.can_reach(from, *at) && self.api_ready(*at);
        (0..self.machines.len()).any(|at| ready(&at))
    }

    /// Advances the machine by one tick: the kubelet starts pods that have a manifest, and etcd
    /// starts or catches up.
    pub(crate) fn tick(&mut self, at: usize) {
        self.machines[at].now += TICK;
        self.advance_reinstall(at);
        let machine = &mut self.machines[at];
        if !machine.power {
            return;
        }
        if let Some(open) = &mut machine.operations.pending {
            open.idle += std::time::Duration::from_secs(TICK.unsigned_abs());
        }
        if machine.api_manifest.is_some() {
            let start = machine.startup_ticks();
            machine.api = Some(machine.api.map_or(start, |left| left.saturating_sub(1)));
        } else {
            machine.api = None;
        }
        if machine.manifest.is_none() {
            machine.etcd = Process::Down;
            return;
        }
        match machine.etcd {
            Process::Down => machine.etcd = Process::Starting(machine.startup_ticks()),
            Process::Starting(0) => self.start_etcd(at),
            Process::Starting(left) => machine.etcd = Process::Starting(left - 1),
            Process::Up(id) => self.advance_member(at, id),
        }
    }

    fn start_etcd(&mut self, at: usize) {
        let machine = &self.machines[at];
        let manifest = machine
            .manifest
            .as_ref()
            .expect("etcd starts only if it has a manifest");
        let listens = manifest.listen_url.clone();
        let started_as = match (machine.data, &manifest.initial_cluster) {
            // etcd cannot listen on an address that the machine no longer has.
            _ if !machine.has_address(&listens) => None,
            // A removed member exits every time it is started.
            (Some(id), _) => self.cluster.find(id).map(|_| id),
            (None, InitialCluster::New) => Some(self.bootstrap_cluster(at, &listens)),
            (None, InitialCluster::Existing(peers)) => {
                let peers = peers.clone();
                self.start_new_member(at, &listens, &peers)
            }
        };
        let machine = &mut self.machines[at];
        // Without data, the machine starts as a new member. Its former member is permanently gone
        // because of the data loss, not because of our action.
        machine.disrupted &= machine.data.is_some();
        machine.listen_url = listens;
        machine.etcd = match started_as {
            Some(id) => Process::Up(id),
            None => Process::Starting(machine.startup_ticks()),
        };
        machine.data = machine.data.or(started_as);
    }

    fn bootstrap_cluster(&mut self, at: usize, url: &str) -> MemberId {
        let name = self.machines[at].name();
        self.cluster.bootstrapped += 1;
        if self.cluster.bootstrapped > 1 {
            self.record_violation("a second cluster was bootstrapped", || format!("on m{at}"));
            return MemberId(0);
        }
        self.log(|| format!("    m{at}: bootstraps a new cluster"));
        self.cluster.members.clear();
        let first = self.cluster.add(url, false);
        first.member.name = name;
        first.log = LOG;
        first.has_started = true;
        first.member.id
    }

    // A new member fetches the member list from a peer, and starts only if the list equals its
    // initial cluster.
    fn start_new_member(&mut self, at: usize, url: &str, peers: &[String]) -> Option<MemberId> {
        let is_initial_peer = |id: MemberId| {
            let known = self.cluster.find(id);
            known.is_some_and(|e| {
                e.member.peer_urls[0] != url && peers.contains(&e.member.peer_urls[0])
            })
        };
        let runs_initial_peer =
            |m: &crate::machine::Machine| matches!(m.etcd, Process::Up(id) if is_initial_peer(id));
        let mut others = 0..self.machines.len();
        let near = |o: &usize| *o != at && self.can_reach(at, *o) && self.is_at_listed_address(*o);
        let peer_responds = others.any(|o| near(&o) && runs_initial_peer(&self.machines[o]));
        // Both lists are sorted.
        let listed_urls = self.cluster.members.iter().map(|e| &e.member.peer_urls[0]);
        if !peer_responds || !self.has_quorum(at) || !listed_urls.eq(peers) {
            return None;
        }
        let entries = self.cluster.members.iter_mut();
        let own = entries.into_iter().find(|e| e.member.peer_urls[0] == url)?;
        let (id, before) = (own.member.id, own.has_started);
        own.has_started = true;
        own.log = 1;
        self.log(|| format!("    m{at}: starts as member {id}"));
        if before {
            self.record_violation("a member ID is used twice", || {
                format!("m{at} starts without data as member {id}, which has run before")
            });
        }
        Some(id)
    }

    fn advance_member(&mut self, at: usize, id: MemberId) {
        if !self.has_quorum(at) {
            return;
        }
        let name = self.machines[at].name();
        let mut entries = self.cluster.members.iter_mut();
        let Some(entry) = entries.find(|e| e.member.id == id) else {
            self.machines[at].etcd = Process::Down;
            return;
        };
        if entry.member.name == name {
            entry.log = LOG.min(entry.log + ENTRIES_PER_TICK)
        } else {
            entry.member.name = name
        }
    }
}
