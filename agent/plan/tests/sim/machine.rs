//! The model of one machine: its persistent state, its volatile state and its desired state.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use machine_config::Bundle;
use machine_plan::action::Action;
use machine_plan::desired::{Desired, objects_digest};
use machine_plan::facts::HostFacts;
use machine_plan::files::RenderedFile;
use machine_plan::maintenance_lock::LockSeen;
use machine_plan::membership::{Member, MemberId, Membership};
use machine_plan::observed::{FileSeen, Probe};
use machine_plan::order::{EtcdOrder, EtcdVerb};
use machine_plan::render::{EtcdWish, etcd_file};

use crate::orders::Orders;

const DOCUMENT: &str =
    include_str!("../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
const OF_ETCD: &str = include_str!("../../../config/tests/documents/accepted/etcd-machine.yaml");

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Order {
    None,
    Ordered,
    Done,
}

/// A machine's name, address and role, and the config generation that it has accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    pub(crate) name: u8,
    pub(crate) address: u8,
    pub(crate) generation: u8,
    /// Whether the machine has role `etcd`.
    pub(crate) apart: bool,
}

/// The state of the etcd process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Process {
    Down,
    /// Starts after this many more ticks.
    Starting(u8),
    /// Runs as this member, even if its data directory has been emptied since.
    Up(MemberId),
}

/// The initial cluster setting in an etcd manifest.
#[derive(Clone)]
pub(crate) enum InitialCluster {
    New,
    /// Joins a cluster with these peer URLs, sorted.
    Existing(Vec<String>),
}

/// A static pod manifest, or the arguments file of the etcd unit.
#[derive(Clone)]
pub(crate) struct Manifest {
    pub(crate) seen: FileSeen,
    pub(crate) told: InitialCluster,
    /// The peer URL that etcd listens on. Empty for other manifests.
    pub(crate) at: String,
}

impl Manifest {
    pub(crate) fn of(file: &RenderedFile) -> Self {
        let seen = FileSeen {
            digest: file.digest(),
            mode: file.mode,
        };
        let text = file.content.expose();
        let at = text.split("--listen-peer-urls=").nth(1).unwrap_or_default();
        let ends = |c: char| c.is_whitespace() || c == '"';
        let at = at.split(ends).next().unwrap_or_default().to_owned();
        if !text.contains("--initial-cluster-state=existing") {
            let told = InitialCluster::New;
            return Self { seen, told, at };
        }
        let word = text.split("--initial-cluster=").nth(1).expect("peers");
        let word = word.split_whitespace().next().unwrap_or_default();
        let urls = word.split(',').filter_map(|pair| pair.split_once('='));
        let mut urls: Vec<_> = urls.map(|(_, url)| url.trim().to_owned()).collect();
        urls.sort();
        let told = InitialCluster::Existing(urls);
        Self { seen, told, at }
    }
}

/// The actions that an agent has planned, and facts about the observation behind them.
#[derive(Clone)]
pub(crate) struct Seen {
    pub(crate) actions: Vec<Action>,
    /// Whether everything was observed at the same moment.
    pub(crate) whole: bool,
    /// Whether the member list query got a response.
    pub(crate) answered: bool,
    /// Whether anything listens on the API server's port.
    pub(crate) listens: bool,
}

#[derive(Clone)]
pub(crate) struct Machine {
    pub(crate) identity: Identity,
    // Persistent state.
    pub(crate) order: Order,
    pub(crate) membership: Option<Membership>,
    /// The last operation on this machine's etcd member.
    pub(crate) etcd_order: Option<EtcdOrder>,
    /// The member whose data is here.
    pub(crate) data: Option<MemberId>,
    // Volatile state, lost in a power cut.
    /// The manifest that etcd runs from.
    pub(crate) manifest: Option<Manifest>,
    /// The etcd unit's arguments file, which takes effect only when the unit is started.
    /// `unit_inputs` records the inputs of the last start.
    pub(crate) arguments: Option<Manifest>,
    pub(crate) note: Option<String>,
    pub(crate) etcd: Process,
    /// The peer URL that the running etcd listens on.
    pub(crate) listens: String,
    /// The previous address, as long as the machine still has it.
    pub(crate) former: Option<u8>,
    pub(crate) api_manifest: Option<FileSeen>,
    /// Ticks until the API server listens.
    pub(crate) api: Option<u8>,
    /// A counter that identifies the current boot.
    pub(crate) boot: u8,
    /// The member list and lock that were queried at the start of a reconcile pass.
    pub(crate) asked: Option<(Probe<Vec<Member>>, Probe<LockSeen>)>,
    pub(crate) seen: Option<Seen>,
    /// The request that was in flight when the agent was killed.
    pub(crate) underway: Option<Action>,
    /// The next step that the machine's status recommends.
    pub(crate) next_step: Option<String>,
    pub(crate) orders: Orders,
    // State that belongs to the simulation.
    /// Whether our own action made the machine unavailable and it has not been healthy since.
    pub(crate) away: bool,
    pub(crate) power: bool,
    /// Machines in the same network partition can reach each other.
    pub(crate) side: u8,
    pub(crate) slow: bool,
    pub(crate) now: i64,
    /// The number of etcd operations requested so far.
    pub(crate) etcd_orders: u8,
    /// How often the machine has been replaced. `moves` counts its address changes.
    pub(crate) replaced: u8,
    pub(crate) moves: u8,
    wish: Option<Rc<Wish>>,
}

impl Machine {
    pub(crate) fn new(index: u8, apart: bool) -> Self {
        Self {
            identity: Identity {
                name: index,
                address: index,
                generation: 0,
                apart,
            },
            order: Order::None,
            membership: None,
            etcd_order: None,
            data: None,
            manifest: None,
            arguments: None,
            note: None,
            etcd: Process::Down,
            listens: String::new(),
            former: None,
            api_manifest: None,
            api: None,
            boot: 0,
            asked: None,
            seen: None,
            underway: None,
            next_step: None,
            orders: Orders::default(),
            away: false,
            power: true,
            side: 0,
            slow: false,
            now: 1_800_000_000,
            etcd_orders: 0,
            replaced: 0,
            moves: 0,
            wish: None,
        }
    }

    /// Clears the volatile state, as a power cut does.
    pub(crate) fn stop(&mut self) {
        self.boot = self.boot.wrapping_add(1);
        self.manifest = None;
        self.arguments = None;
        self.note = None;
        self.etcd = Process::Down;
        self.former = None;
        self.api_manifest = None;
        self.api = None;
        self.asked = None;
        self.seen = None;
        self.next_step = None;
        self.orders.power_goes();
    }

    /// Returns the machine's current desired state.
    pub(crate) fn wish(&mut self) -> Rc<Wish> {
        let (identity, joined) = (self.identity, self.membership.as_ref());
        let wish = self.wish.take();
        let wish = wish
            .filter(|w| w.identity == identity && w.peers.as_ref() == peers(joined))
            .unwrap_or_else(|| Wish::of(identity, joined));
        self.wish = Some(Rc::clone(&wish));
        wish
    }

    pub(crate) fn name(&self) -> String {
        hostname(self.identity.name)
    }

    /// Whether the machine has the address in this peer URL.
    pub(crate) fn has(&self, peer_url: &str) -> bool {
        let own = [Some(self.identity.address), self.former];
        own.into_iter().flatten().any(|a| url(a) == peer_url)
    }

    /// Returns the kind of the pending etcd operation, if there is one.
    pub(crate) fn ordered(&self) -> Option<&EtcdVerb> {
        let order = self.etcd_order.as_ref()?;
        (!order.done).then_some(&order.verb)
    }

    /// Whether the machine has this member's data and no pending operation will discard it.
    pub(crate) fn holds(&self, id: MemberId) -> bool {
        self.data == Some(id) && self.ordered().is_none() && !self.orders.leaves()
    }

    /// Returns the number of ticks that a process needs to start.
    pub(crate) fn start(&self) -> u8 {
        if self.slow { 4 } else { 0 }
    }
}

pub(crate) fn hostname(name: u8) -> String {
    format!("cp{name}")
}

/// Returns the peer URL for this address.
pub(crate) fn url(address: u8) -> String {
    format!("https://192.0.2.{}:2380", address + 1)
}

type Peers = Vec<(String, String)>;

fn peers(joined: Option<&Membership>) -> Option<&Peers> {
    joined.map(|joined| &joined.initial_cluster)
}

/// A machine's desired state, cached by identity and initial peers. A test below checks that it
/// depends on nothing else.
pub(crate) struct Wish {
    identity: Identity,
    peers: Option<Peers>,
    pub(crate) desired: Desired,
    /// The path of the etcd manifest.
    pub(crate) path: String,
    /// The path of the API server manifest. Empty if the machine has no API server.
    pub(crate) api_path: String,
    /// Digest of the API server's manifest.
    pub(crate) api: Option<String>,
    /// Digest of the Kubernetes objects that the machine applies.
    pub(crate) objects: String,
    /// Digests of the manifests that count as up to date once etcd has started.
    pub(crate) begun: Vec<String>,
}

type Wishes = BTreeMap<(Identity, Option<Peers>), Rc<Wish>>;

thread_local! {
    static WISHES: RefCell<Wishes> = const { RefCell::new(BTreeMap::new()) };
    static BASES: RefCell<BTreeMap<Identity, Rc<Base>>> = const { RefCell::new(BTreeMap::new()) };
}

impl Wish {
    fn of(identity: Identity, joined: Option<&Membership>) -> Rc<Self> {
        let key = (identity, peers(joined).cloned());
        if let Some(known) = WISHES.with_borrow(|all| all.get(&key).cloned()) {
            return known;
        }
        let desired = desired(identity, joined);
        let path = |file: &Option<RenderedFile>| {
            let path = file.as_ref().map(|file| file.path.clone());
            path.unwrap_or_default()
        };
        let wish = Rc::new(Self {
            identity,
            peers: key.1.clone(),
            path: path(&desired.etcd.start),
            api_path: path(&desired.api_server),
            api: desired.api_server.as_ref().map(RenderedFile::digest),
            objects: objects_digest(&desired.objects.wanted),
            begun: desired
                .etcd
                .begun
                .iter()
                .chain(&desired.etcd.start)
                .map(RenderedFile::digest)
                .collect(),
            desired,
        });
        WISHES.with_borrow_mut(|all| all.insert(key, Rc::clone(&wish)));
        wish
    }
}

/// A machine's desired state before it has joined, with the inputs that produced it.
struct Base {
    bundle: Bundle,
    facts: HostFacts,
    desired: Desired,
}

fn base(identity: Identity) -> Rc<Base> {
    if let Some(known) = BASES.with_borrow(|all| all.get(&identity).cloned()) {
        return known;
    }
    let name = hostname(identity.name);
    let text = DOCUMENT.replace("hostname: w1", &format!("hostname: {name}"));
    let version = "  kubernetesVersion: v1.37.0\n";
    let beat = 100 + u16::from(identity.generation);
    let argument = format!("{{ name: heartbeat-interval, value: {beat} }}");
    let run_as = ["pod", "unit"][usize::from(identity.address % 2)];
    let with =
        format!("{version}  etcd:\n    runAs: {run_as}\n    extraArgs:\n      - {argument}\n");
    let argument = format!("{{ name: max-requests-inflight, value: {beat} }}");
    let with = format!("{with}  apiServer:\n    extraArgs:\n      - {argument}\n");
    let text = if identity.apart {
        of_etcd(&name, beat)
    } else {
        text.replace(version, &with)
    };
    let bundle = machine_config::read(text.as_bytes());
    let bundle = bundle.expect("the config is valid");
    let address = format!("192.0.2.{}", identity.address + 1);
    let facts = HostFacts::at(address.parse().expect("the address is valid"));
    let base = Rc::new(Base {
        desired: whole(&bundle, &facts, None),
        bundle,
        facts,
    });
    BASES.with_borrow_mut(|all| all.insert(identity, Rc::clone(&base)));
    base
}

// Only the adapter reads the member list in the config, and the operator is assumed to keep it
// correct.
fn of_etcd(name: &str, beat: u16) -> String {
    let text = OF_ETCD.replace("hostname: etcd1", &format!("hostname: {name}"));
    let argument = "{ name: quota-backend-bytes, value: 4294967296 }";
    let beat = format!("{{ name: heartbeat-interval, value: {beat} }}");
    assert!(text.contains(argument) && text.contains(name));
    text.replace(argument, &beat)
}

fn whole(bundle: &Bundle, facts: &HostFacts, joined: Option<&Membership>) -> Desired {
    let secrets = bundle.secrets.as_ref().expect("secrets");
    let mut desired = Desired::new(&bundle.config, secrets, facts, None, joined);
    // The simulated stages do not use these, except for the digest of the objects.
    desired.objects.wanted.clear();
    desired.authorities.clear();
    desired.leaves.clear();
    desired.host.clear();
    desired.names.clear();
    desired
}

// A faster equivalent of `render_desired`. It relies on the membership affecting only one file,
// which a test below checks.
fn desired(identity: Identity, joined: Option<&Membership>) -> Desired {
    let base = base(identity);
    let mut desired = base.desired.clone();
    if let Some(joined) = joined {
        let initial_cluster = joined.initial_cluster.clone();
        let wish = EtcdWish::Join { initial_cluster };
        desired.etcd.start = Some(etcd_file(&base.bundle.config, &base.facts, &wish));
    }
    desired
}

#[test]
fn of_a_membership_only_the_peers_decide_and_only_about_one_manifest() {
    let kinds = [(1, false, false), (2, true, false), (3, true, true)];
    for (id, voter, apart) in kinds {
        let identity = Machine::new(0, apart).identity;
        let base = base(identity);
        let joined = Membership {
            version: Membership::VERSION,
            id: MemberId(id),
            initial_cluster: vec![("cp0".to_owned(), "https://192.0.2.1:2380".to_owned())],
            voter,
            boot: None,
        };
        let made = desired(identity, Some(&joined));
        assert_eq!(made, whole(&base.bundle, &base.facts, Some(&joined)));
        assert_ne!(made, base.desired);
    }
}
