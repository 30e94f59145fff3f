//! A test machine for the agent's real adapters, with its own hostname, network and directories,
//! and a systemd. Its namespaces are destroyed when the thread exits.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use machine_config::generate::{self, ClusterGenerationInput, NodeHostnameAndRole};
use machine_config::{KubernetesVersion, Role};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::observed::{ObservedState, PodRoute};
use machine_plan::reconcile::stage::Stage;
use machine_plan::reconcile::stages::plan_single_stage;
use machine_plan::reconcile::verdict::Verdict;
use nix::sched::{CloneFlags, unshare};

use super::disk::{self, Tree};
use crate::host::systemd::tests::bench::{Behaviour, Bench};
use crate::ledger::{ConfigEntry, Ledger};
use crate::network::routes;
use crate::node::operations::OperationStore;
use crate::testing::cluster;
use crate::testing::kubernetes_version;
use crate::{Node, facts};

/// The agent's state directory.
pub(super) const STATE: &str = "/var/lib/machined";

/// Sets up the machine's network. `VIRTUAL_IP` is in the same subnet.
const NETWORK_SETUP: &str = "set -e
ip link set lo up
ip link add here type veth peer name there
ip addr add 10.0.2.15/24 dev here
ip link set here up
ip link set there up";
const VIRTUAL_IP: &str = "10.0.2.100";

const MOUNT_SETUP: &str = "set -e
mount --make-rprivate /
for folder in /etc /run /var/lib; do mount -t tmpfs none $folder; done";

/// The units that the test's systemd knows.
static UNITS: [&str; 11] = [
    "systemd-modules-load.service",
    "systemd-sysctl.service",
    "systemd-networkd.service",
    "systemd-resolved.service",
    "systemd-timesyncd.service",
    "containerd.service",
    "kubelet.service",
    "haproxy.service",
    "keepalived.service",
    "machined-etcd-restore.service",
    "machined-firewall.service",
];

/// Runs a test in new mount, network and hostname namespaces.
pub(super) fn run_isolated<B, S>(
    bench: impl FnOnce() -> B + Send + 'static,
    test: impl FnOnce(Bench) -> S + Send + 'static,
) where
    B: Future<Output = Bench>,
    S: Future<Output = ()>,
{
    // The observation futures need a large stack in unoptimized builds.
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    let thread = thread.spawn(|| {
        let own = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS;
        unshare(own).expect("cannot create namespaces: run as root");
        sh(NETWORK_SETUP);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        runtime.block_on(async {
            // systemd needs the host's directories to start, so start it before mounting over them.
            let bench = bench().await;
            bench.write(&UNITS.map(|unit| (unit, Behaviour::Works)));
            sh(MOUNT_SETUP);
            test(bench).await;
        });
    });
    if let Err(why) = thread.unwrap().join() {
        std::panic::resume_unwind(why);
    }
}

// Runs a shell script in this thread's namespaces.
fn sh(script: &str) {
    let ran = Command::new("sh").args(["-c", script]).output().unwrap();
    assert!(
        ran.status.success(),
        "{}",
        String::from_utf8_lossy(&ran.stderr)
    );
}

/// Returns a control plane config.
pub(super) fn document() -> String {
    cluster::cluster().control_plane.clone()
}

/// Returns a control plane config with a virtual IP, which also enables the load balancer.
pub(super) fn with_virtual_ip() -> String {
    let secrets = generate::generate_secrets_yaml(std::time::SystemTime::now()).unwrap();
    let secrets = machine_config::parse_secrets_file(secrets.expose().as_bytes()).unwrap();
    let description = ClusterGenerationInput {
        name: "demo".to_owned(),
        endpoint: format!("{VIRTUAL_IP}:6443"),
        virtual_ip: Some(VIRTUAL_IP.to_owned()),
        kubernetes_version: kubernetes_version(),
        nodes: vec![NodeHostnameAndRole {
            hostname: "cp1".to_owned(),
            role: Role::ControlPlane,
        }],
        ..ClusterGenerationInput::default()
    };
    let documents =
        generate::generate_node_documents(&description, &secrets, std::time::SystemTime::now());
    documents.unwrap()[0].to_yaml_stream().expose().to_owned()
}

/// The names of the units that a stage manages.
pub(super) type Units = &'static [&'static str];

pub(super) fn units(stage: Stage) -> Units {
    match stage {
        Stage::Host => &UNITS[..5],
        Stage::Firewall => &["machined-firewall.service"],
        Stage::Runtime => &["containerd.service"],
        Stage::Kubelet => &["kubelet.service"],
        Stage::Endpoint => &["haproxy.service", "keepalived.service"],
        _ => &[],
    }
}

/// Kernel and systemd state, which outlives the agent's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SystemState {
    pub(super) hostname: String,
    pub(super) routes: Vec<PodRoute>,
    /// The units that are active or have failed, with their states.
    pub(super) units: Vec<(&'static str, String)>,
}

impl SystemState {
    /// Returns the state after a boot.
    pub(super) fn fresh() -> Self {
        Self {
            hostname: "localhost".to_owned(),
            routes: Vec::new(),
            units: Vec::new(),
        }
    }

    pub(super) async fn capture(bench: &Bench, unit_names: Units) -> Self {
        let Probe::Seen(mut routes) = routes::observe_pod_routes().await else {
            panic!("cannot read the routes")
        };
        routes.sort();
        let mut units = Vec::new();
        for unit in unit_names.iter().copied() {
            match bench.systemd.unit_state(unit).await {
                Probe::Seen(seen) if seen.active_state == "inactive" => {}
                Probe::Seen(seen) => units.push((unit, seen.active_state)),
                other => panic!("{unit}: {other:?}"),
            }
        }
        Self {
            hostname: facts::hostname(),
            routes,
            units,
        }
    }

    /// Puts the machine into this state.
    pub(super) async fn restore(&self, bench: &Bench, unit_names: Units) {
        facts::set_hostname(&self.hostname).unwrap();
        let now = Self::capture(bench, unit_names).await;
        routes::update_pod_routes(&self.routes, &[]).await.unwrap();
        let other = now.routes.iter().filter(|r| !self.routes.contains(r));
        let other: Vec<_> = other.cloned().collect();
        routes::update_pod_routes(&[], &other).await.unwrap();
        for unit in unit_names.iter().copied() {
            let state = |all: &Self| all.units.iter().find(|u| u.0 == unit).map(|u| u.1.clone());
            let (actual, wanted) = (state(&now), state(self));
            match wanted.as_deref() {
                _ if actual == wanted => {}
                // Starting the unit clears a failed state.
                None => {
                    bench.systemd.start(unit).await.unwrap();
                    bench.systemd.stop(unit).await.unwrap();
                }
                Some("active") => bench.systemd.start(unit).await.unwrap(),
                Some(_) => {
                    bench.systemd.start(unit).await.unwrap();
                    fail(bench, unit).await;
                }
            }
        }
    }
}

/// Crashes a running unit and waits until it has failed.
pub(super) async fn fail(bench: &Bench, unit: &str) {
    bench.crash(unit).await;
    let failed = async {
        while bench
            .systemd
            .unit_state(unit)
            .await
            .seen()
            .unwrap()
            .active_state
            != "failed"
        {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    crate::testing::within(std::time::Duration::from_secs(30), unit, failed).await;
}

/// One run of the agent.
pub(super) struct Agent {
    pub(super) node: Node,
    pub(super) ledger: Arc<Ledger>,
    pub(super) entry: Arc<ConfigEntry>,
}

/// Adds mocked responses from other components to an observation.
pub(super) type MockObservations = fn(&DesiredState, &mut ObservedState);

impl Agent {
    pub(super) fn start(bench: &Bench) -> Self {
        let ledger = Arc::into_inner(cluster::ledger(Path::new(STATE))).unwrap();
        let version: KubernetesVersion = kubernetes_version().parse().unwrap();
        // An agent that knows its versions queries those of the other control planes. Nothing
        // responds at the virtual IP, so each observation would wait for a timeout.
        let is_alone = ledger
            .active_config()
            .unwrap()
            .bundle
            .config
            .virtual_ip()
            .is_none();
        let ledger = Arc::new(ledger.with_running_image_versions(is_alone.then(|| version.into())));
        Self {
            node: Node::new(
                bench.systemd.clone(),
                Arc::clone(&ledger),
                Arc::default(),
                OperationStore::new(
                    Path::new(crate::paths::PER_BOOT_NOTES_DIR),
                    &Path::new(STATE).join("ledger"),
                    Arc::new(|_, _| {}),
                ),
            ),
            entry: ledger.active_config().unwrap(),
            ledger,
        }
    }

    /// Observes the machine and returns the stage's verdict.
    pub(super) async fn stage_verdict(&self, stage: Stage, mock: MockObservations) -> Verdict {
        let facts = self.node.collect_host_facts(&self.entry);
        let bundle = &self.entry.bundle;
        let secrets = bundle.secrets.as_ref().unwrap();
        let joined = self.ledger.etcd_membership().unwrap();
        let desired = DesiredState::new(&bundle.config, secrets, &facts, None, joined.as_ref());
        let mut observed = Box::pin(self.node.observe(&self.entry, &desired, &facts)).await;
        mock(&desired, &mut observed);
        let now = crate::time::now_ms() / 1000;
        plan_single_stage(stage, &desired, &observed, now).unwrap()
    }

    pub(super) async fn plan(&self, stage: Stage, mock: MockObservations) -> Vec<Action> {
        match self.stage_verdict(stage, mock).await {
            Verdict::Act { actions } => actions,
            _ => Vec::new(),
        }
    }

    pub(super) async fn execute(&self, action: &Action) {
        let done = self.node.execute(&self.entry, action).await;
        done.unwrap_or_else(|e| panic!("{action}: {e}"));
    }

    /// Executes actions until the stage plans no more, and returns its final verdict.
    pub(super) async fn settle(&self, stage: Stage, mock: MockObservations) -> Verdict {
        for _ in 0..20 {
            match self.stage_verdict(stage, mock).await {
                Verdict::Act { actions } => {
                    for action in &actions {
                        self.execute(action).await;
                    }
                }
                other => return other,
            }
        }
        panic!("stage {stage:?} never settles");
    }
}

/// A snapshot of the machine's disk, kernel and systemd state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MachineSnapshot {
    pub(super) disk: Tree,
    pub(super) system: SystemState,
}

impl MachineSnapshot {
    pub(super) async fn capture(bench: &Bench, unit_names: Units) -> Self {
        Self {
            disk: disk::read(&disk::roots()),
            system: SystemState::capture(bench, unit_names).await,
        }
    }

    pub(super) async fn restore(&self, bench: &Bench, unit_names: Units) {
        // Restore the files last, because starting a unit may change them.
        self.system.restore(bench, unit_names).await;
        disk::restore(&disk::roots(), &self.disk);
    }
}
