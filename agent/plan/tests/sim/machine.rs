//! The model of one machine: its persistent state, its volatile state and its desired state.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use machine_config::ConfigBundle;
use machine_plan::etcd::maintenance_lock::ObservedLock;
use machine_plan::etcd::membership::{EtcdMember, EtcdMembershipRecord, MemberId};
use machine_plan::etcd::operation::{EtcdOperation, EtcdOperationKind};
use machine_plan::facts::HostFacts;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::desired::{DesiredState, objects_digest};
use machine_plan::reconcile::observed::ObservedFile;
use machine_plan::render::files::RenderedFile;
use machine_plan::render::{EtcdStartMode, etcd_manifest_or_env_file};

use crate::operations::Operations;

const DOCUMENT: &str =
    include_str!("../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
const ETCD_MACHINE_DOCUMENT: &str =
    include_str!("../../../config/tests/documents/accepted/etcd-machine.yaml");

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum BootstrapState {
    None,
    Requested,
    Done,
}

/// A machine's name, address and role, and the config generation that it has accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    pub(crate) name: u8,
    pub(crate) address: u8,
    pub(crate) generation: u8,
    /// Whether the machine has role `etcd`.
    pub(crate) dedicated_etcd: bool,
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
    pub(crate) seen: ObservedFile,
    pub(crate) initial_cluster: InitialCluster,
    /// The peer URL that etcd listens on. Empty for other manifests.
    pub(crate) listen_url: String,
}

impl Manifest {
    pub(crate) fn parse(file: &RenderedFile) -> Self {
        let seen = ObservedFile {
            digest: file.digest(),
            mode: file.mode,
        };
        let text = file.content.expose();
        let at = text.split("--listen-peer-urls=").nth(1).unwrap_or_default();
        let ends = |c: char| c.is_whitespace() || c == '"';
        let at = at.split(ends).next().unwrap_or_default().to_owned();
        if !text.contains("--initial-cluster-state=existing") {
            let initial_cluster = InitialCluster::New;
            return Self {
                seen,
                initial_cluster,
                listen_url: at,
            };
        }
        let word = text.split("--initial-cluster=").nth(1).expect("peers");
        let word = word.split_whitespace().next().unwrap_or_default();
        let urls = word.split(',').filter_map(|pair| pair.split_once('='));
        let mut urls: Vec<_> = urls.map(|(_, url)| url.trim().to_owned()).collect();
        urls.sort();
        let initial_cluster = InitialCluster::Existing(urls);
        Self {
            seen,
            initial_cluster,
            listen_url: at,
        }
    }
}

/// The actions that an agent has planned, and facts about the observation behind them.
#[derive(Clone)]
pub(crate) struct PlannedPass {
    pub(crate) actions: Vec<Action>,
    /// Whether everything was observed at the same moment.
    pub(crate) consistent: bool,
    /// Whether the member list query got a response.
    pub(crate) got_members: bool,
    /// Whether anything listens on the API server's port.
    pub(crate) api_listens: bool,
}

#[derive(Clone)]
pub(crate) struct Machine {
    pub(crate) identity: Identity,
    // Persistent state.
    pub(crate) bootstrap: BootstrapState,
    pub(crate) membership: Option<EtcdMembershipRecord>,
    /// The last operation on this machine's etcd member.
    pub(crate) etcd_operation: Option<EtcdOperation>,
    /// The member whose data is here.
    pub(crate) data: Option<MemberId>,
    // Volatile state, lost in a power cut.
    /// The manifest that etcd runs from.
    pub(crate) manifest: Option<Manifest>,
    /// The etcd unit's arguments file, which takes effect only when the unit is started.
    /// `unit_inputs` records the inputs of the last start.
    pub(crate) arguments: Option<Manifest>,
    pub(crate) unit_inputs: Option<String>,
    pub(crate) etcd: Process,
    /// The peer URL that the running etcd listens on.
    pub(crate) listen_url: String,
    /// The previous address, as long as the machine still has it.
    pub(crate) former_address: Option<u8>,
    pub(crate) api_manifest: Option<ObservedFile>,
    /// Ticks until the API server listens.
    pub(crate) api: Option<u8>,
    /// A counter that identifies the current boot.
    pub(crate) boot: u8,
    /// The member list and lock that were queried at the start of a reconcile pass.
    pub(crate) queried: Option<(Probe<Vec<EtcdMember>>, Probe<ObservedLock>)>,
    pub(crate) planned: Option<PlannedPass>,
    /// The request that was in flight when the agent was killed.
    pub(crate) in_flight: Option<Action>,
    /// The next step that the machine's status recommends.
    pub(crate) next_step: Option<String>,
    pub(crate) operations: Operations,
    // State that belongs to the simulation.
    /// Whether our own action made the machine unavailable and it has not been healthy since.
    pub(crate) disrupted: bool,
    pub(crate) power: bool,
    /// Machines in the same network partition can reach each other.
    pub(crate) partition: u8,
    pub(crate) slow: bool,
    pub(crate) now: i64,
    /// The number of etcd operations requested so far.
    pub(crate) etcd_operation_count: u8,
    /// How often the machine has been replaced. `moves` counts its address changes.
    pub(crate) replaced: u8,
    pub(crate) moves: u8,
    target: Option<Rc<Target>>,
}

impl Machine {
    pub(crate) fn new(index: u8, dedicated_etcd: bool) -> Self {
        Self {
            identity: Identity {
                name: index,
                address: index,
                generation: 0,
                dedicated_etcd,
            },
            bootstrap: BootstrapState::None,
            membership: None,
            etcd_operation: None,
            data: None,
            manifest: None,
            arguments: None,
            unit_inputs: None,
            etcd: Process::Down,
            listen_url: String::new(),
            former_address: None,
            api_manifest: None,
            api: None,
            boot: 0,
            queried: None,
            planned: None,
            in_flight: None,
            next_step: None,
            operations: Operations::default(),
            disrupted: false,
            power: true,
            partition: 0,
            slow: false,
            now: 1_800_000_000,
            etcd_operation_count: 0,
            replaced: 0,
            moves: 0,
            target: None,
        }
    }

    /// Clears the volatile state, as a power cut does.
    pub(crate) fn stop(&mut self) {
        self.boot = self.boot.wrapping_add(1);
        self.manifest = None;
        self.arguments = None;
        self.unit_inputs = None;
        self.etcd = Process::Down;
        self.former_address = None;
        self.api_manifest = None;
        self.api = None;
        self.queried = None;
        self.planned = None;
        self.next_step = None;
        self.operations.power_cut();
    }

    /// Returns the machine's current desired state.
    pub(crate) fn target(&mut self) -> Rc<Target> {
        let (identity, joined) = (self.identity, self.membership.as_ref());
        let wish = self.target.take();
        let wish = wish
            .filter(|w| w.identity == identity && w.peers.as_ref() == peers(joined))
            .unwrap_or_else(|| Target::of(identity, joined));
        self.target = Some(Rc::clone(&wish));
        wish
    }

    pub(crate) fn name(&self) -> String {
        hostname(self.identity.name)
    }

    /// Whether the machine has the address in this peer URL.
    pub(crate) fn has_address(&self, peer_url: &str) -> bool {
        let own = [Some(self.identity.address), self.former_address];
        own.into_iter().flatten().any(|a| url(a) == peer_url)
    }

    /// Returns the kind of the pending etcd operation, if there is one.
    pub(crate) fn pending_etcd_operation(&self) -> Option<&EtcdOperationKind> {
        let order = self.etcd_operation.as_ref()?;
        (!order.done).then_some(&order.verb)
    }

    /// Whether the machine has this member's data and no pending operation will discard it.
    pub(crate) fn keeps_data_of(&self, id: MemberId) -> bool {
        self.data == Some(id)
            && self.pending_etcd_operation().is_none()
            && !self.operations.leaves()
    }

    /// Returns the number of ticks that a process needs to start.
    pub(crate) fn startup_ticks(&self) -> u8 {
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

fn peers(joined: Option<&EtcdMembershipRecord>) -> Option<&Peers> {
    joined.map(|joined| &joined.initial_cluster)
}

/// A machine's desired state, cached by identity and initial peers. A test below checks that it
/// depends on nothing else.
pub(crate) struct Target {
    identity: Identity,
    peers: Option<Peers>,
    pub(crate) desired: DesiredState,
    /// The path of the etcd manifest.
    pub(crate) path: String,
    /// The path of the API server manifest. Empty if the machine has no API server.
    pub(crate) api_path: String,
    /// Digest of the API server's manifest.
    pub(crate) api: Option<String>,
    /// Digest of the Kubernetes objects that the machine applies.
    pub(crate) objects: String,
    /// Digests of the manifests that count as up to date once etcd has started.
    pub(crate) valid_digests: Vec<String>,
}

type TargetCache = BTreeMap<(Identity, Option<Peers>), Rc<Target>>;

thread_local! {
    static WISHES: RefCell<TargetCache> = const { RefCell::new(BTreeMap::new()) };
    static BASES: RefCell<BTreeMap<Identity, Rc<Base>>> = const { RefCell::new(BTreeMap::new()) };
}

impl Target {
    fn of(identity: Identity, joined: Option<&EtcdMembershipRecord>) -> Rc<Self> {
        let key = (identity, peers(joined).cloned());
        if let Some(known) = WISHES.with_borrow(|all| all.get(&key).cloned()) {
            return known;
        }
        let desired = desired(identity, joined);
        let path = |file: &Option<RenderedFile>| {
            let path = file.as_ref().map(|file| file.path.clone());
            path.unwrap_or_default()
        };
        let target = Rc::new(Self {
            identity,
            peers: key.1.clone(),
            path: path(&desired.etcd.start),
            api_path: path(&desired.api_server),
            api: desired.api_server.as_ref().map(RenderedFile::digest),
            objects: objects_digest(&desired.objects.wanted),
            valid_digests: desired
                .etcd
                .begun
                .iter()
                .chain(&desired.etcd.start)
                .map(RenderedFile::digest)
                .collect(),
            desired,
        });
        WISHES.with_borrow_mut(|all| all.insert(key, Rc::clone(&target)));
        target
    }
}

/// A machine's desired state before it has joined, with the inputs that produced it.
struct Base {
    bundle: ConfigBundle,
    facts: HostFacts,
    desired: DesiredState,
}

fn base(identity: Identity) -> Rc<Base> {
    if let Some(known) = BASES.with_borrow(|all| all.get(&identity).cloned()) {
        return known;
    }
    let name = hostname(identity.name);
    let text = DOCUMENT.replace("hostname: w1", &format!("hostname: {name}"));
    let version = "  kubernetesVersion: v1.37.0\n";
    let heartbeat = 100 + u16::from(identity.generation);
    let argument = format!("{{ name: heartbeat-interval, value: {heartbeat} }}");
    let run_as = ["pod", "unit"][usize::from(identity.address % 2)];
    let with =
        format!("{version}  etcd:\n    runAs: {run_as}\n    extraArgs:\n      - {argument}\n");
    let argument = format!("{{ name: max-requests-inflight, value: {heartbeat} }}");
    let with = format!("{with}  apiServer:\n    extraArgs:\n      - {argument}\n");
    let text = if identity.dedicated_etcd {
        etcd_machine_config(&name, heartbeat)
    } else {
        text.replace(version, &with)
    };
    let bundle = machine_config::parse_and_validate(text.as_bytes());
    let bundle = bundle.expect("the config is valid");
    let address = format!("192.0.2.{}", identity.address + 1);
    let facts = HostFacts::with_node_ip(address.parse().expect("the address is valid"));
    let base = Rc::new(Base {
        desired: render_desired(&bundle, &facts, None),
        bundle,
        facts,
    });
    BASES.with_borrow_mut(|all| all.insert(identity, Rc::clone(&base)));
    base
}

// Only the adapter reads the member list in the config, and the operator is assumed to keep it
// correct.
fn etcd_machine_config(name: &str, heartbeat: u16) -> String {
    let text = ETCD_MACHINE_DOCUMENT.replace("hostname: etcd1", &format!("hostname: {name}"));
    let argument = "{ name: quota-backend-bytes, value: 4294967296 }";
    let heartbeat = format!("{{ name: heartbeat-interval, value: {heartbeat} }}");
    assert!(text.contains(argument) && text.contains(name));
    text.replace(argument, &heartbeat)
}

fn render_desired(
    bundle: &ConfigBundle,
    facts: &HostFacts,
    joined: Option<&EtcdMembershipRecord>,
) -> DesiredState {
    let secrets = bundle.secrets.as_ref().expect("secrets");
    let mut desired = DesiredState::new(&bundle.config, secrets, facts, None, joined);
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
fn desired(identity: Identity, joined: Option<&EtcdMembershipRecord>) -> DesiredState {
    let base = base(identity);
    let mut desired = base.desired.clone();
    if let Some(joined) = joined {
        let initial_cluster = joined.initial_cluster.clone();
        let target = EtcdStartMode::Join { initial_cluster };
        desired.etcd.start = Some(etcd_manifest_or_env_file(
            &base.bundle.config,
            &base.facts,
            &target,
        ));
    }
    desired
}

#[test]
fn cached_desired_state_with_patched_etcd_manifest_equals_full_render_after_joining() {
    let kinds = [(1, false, false), (2, true, false), (3, true, true)];
    for (id, voter, dedicated_etcd) in kinds {
        let identity = Machine::new(0, dedicated_etcd).identity;
        let base = base(identity);
        let joined = EtcdMembershipRecord {
            version: EtcdMembershipRecord::VERSION,
            id: MemberId(id),
            initial_cluster: vec![("cp0".to_owned(), "https://192.0.2.1:2380".to_owned())],
            voter,
            boot: None,
        };
        let made = desired(identity, Some(&joined));
        assert_eq!(
            made,
            render_desired(&base.bundle, &base.facts, Some(&joined))
        );
        assert_ne!(made, base.desired);
    }
}
