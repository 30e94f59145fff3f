//! Three machines with the real planner, ledger and etcd. Only kubelet is mocked: it starts and
//! restarts etcd on each machine that has a manifest.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use machine_config::Role;
use machine_config::generate::{self, ClusterGenerationInput, NodeHostnameAndRole};
use rustix::process::Signal;
use tokio::task::JoinHandle;

use crate::etcd::cluster::{ETCD_PKI_DIR, EtcdClient};
use crate::etcd::data::EtcdDataDir;
use crate::ledger::Ledger;
use crate::testing::control_plane::{Ports, etcd_tool, reroot, write_pki};
use crate::testing::{Process, Scratch, kubernetes_version};

pub(super) use super::machine::EtcdMachine;

/// How long all members may take to join on a busy test host.
pub(super) const CLUSTER_TIMEOUT: Duration = Duration::from_secs(180);

/// Returns a second address for the machine with this index.
pub(super) fn alternate_address(index: u8) -> IpAddr {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 90 + index, high, low).into()
}

pub(super) fn spawn_agent(machine: &Arc<EtcdMachine>) -> JoinHandle<()> {
    let machine = Arc::clone(machine);
    tokio::spawn(async move {
        loop {
            let pause = if machine.reconcile_once().await {
                1000
            } else {
                100
            };
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    })
}

pub(super) struct Machines {
    pub(super) machines: Vec<Arc<EtcdMachine>>,
    pub(super) agents: Vec<JoinHandle<()>>,
    pub(super) etcds: Vec<Option<Process>>,
    /// The manifest from which each etcd process was started.
    running_manifests: Vec<String>,
    /// Which machines are powered off.
    pub(super) powered_off: [bool; 3],
}

impl Machines {
    pub(super) fn new() -> Self {
        Self::with_cluster_config("")
    }

    /// Creates the machines with extra lines in the `cluster` section of their config.
    pub(super) fn with_cluster_config(extra: &str) -> Self {
        let [_, _, high, low] = std::process::id().to_be_bytes();
        let address = |index: u8| IpAddr::from(Ipv4Addr::new(127, 80 + index, high, low));
        let names = ["cp1", "cp2", "cp3"];
        let node = |name: &str| NodeHostnameAndRole {
            hostname: name.to_owned(),
            role: Role::ControlPlane,
        };
        let secrets = generate::generate_secrets_yaml(SystemTime::now()).unwrap();
        let secrets = machine_config::parse_secrets_file(secrets.expose().as_bytes()).unwrap();
        let description = ClusterGenerationInput {
            name: "demo".to_owned(),
            endpoint: "192.0.2.1:6443".to_owned(),
            kubernetes_version: kubernetes_version(),
            nodes: names.map(node).into(),
            ..ClusterGenerationInput::default()
        };
        let documents =
            generate::generate_node_documents(&description, &secrets, SystemTime::now()).unwrap();
        let machine = |(index, document): (u8, &generate::NodeConfigAndSecrets)| {
            let scratch = Scratch::new();
            let own = format!("kubernetesVersion: {}\n", kubernetes_version());
            let text = document
                .to_yaml_stream()
                .expose()
                .replace(&own, &format!("{own}{extra}"));
            let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
            let others = (0..3)
                .filter(|other| *other != index)
                .map(address)
                .collect();
            let machine = EtcdMachine {
                name: names[usize::from(index)].to_owned(),
                addresses: Mutex::new((address(index), None)),
                others: Mutex::new(others),
                ledger: Ledger::open(
                    &scratch.path().join("ledger"),
                    crate::boot::ledger_clock_fn(),
                )
                .unwrap(),
                cluster: EtcdClient::new(reroot(scratch.path(), ETCD_PKI_DIR)),
                ports: Ports::free(),
                data: EtcdDataDir::at_path(reroot(scratch.path(), "/var/lib/etcd")),
                last_status: Mutex::default(),
                bundle,
                scratch,
            };
            write_pki(machine.scratch.path(), &machine.desired(), &machine.bundle);
            Arc::new(machine)
        };
        let machines: Vec<_> = (0..).zip(&documents).map(machine).collect();
        Self {
            agents: machines.iter().map(spawn_agent).collect(),
            etcds: machines.iter().map(|_| None).collect(),
            running_manifests: machines.iter().map(|_| String::new()).collect(),
            powered_off: [false; 3],
            machines,
        }
    }

    /// Starts, stops and restarts the etcd processes as kubelet would.
    pub(super) fn tick(&mut self) {
        for (index, (machine, etcd)) in self.machines.iter().zip(&mut self.etcds).enumerate() {
            if self.powered_off[index] {
                *etcd = None;
                continue;
            }
            let wanted = std::fs::read_to_string(machine.manifest()).ok();
            if let Some(running) = etcd
                && wanted.as_ref() != Some(&self.running_manifests[index])
                && !running.has_exited()
            {
                running.signal(Signal::TERM);
            }
            let ended = etcd.as_mut().is_none_or(|etcd| etcd.has_exited());
            if let Some(wanted) = wanted.filter(|_| ended) {
                *etcd = Some(machine.start());
                self.running_manifests[index] = wanted;
            }
        }
    }

    pub(super) fn kill_agent(&mut self, index: usize) {
        self.agents[index].abort();
        self.agents[index] = spawn_agent(&self.machines[index]);
    }

    /// Cuts the machine's power.
    pub(super) async fn power_off(&mut self, index: usize) {
        self.agents[index].abort();
        let _ = (&mut self.agents[index]).await;
        drop(self.etcds[index].take());
        self.powered_off[index] = true;
    }

    /// Powers the machine on. Its manifest does not survive the power cut.
    pub(super) fn power_on(&mut self, index: usize) {
        let _ = std::fs::remove_file(self.machines[index].manifest());
        self.powered_off[index] = false;
        self.machines[index].last_status.lock().unwrap().clear();
        self.agents[index] = spawn_agent(&self.machines[index]);
    }

    pub(super) async fn until(&mut self, what: &str, mut done: impl AsyncFnMut(&mut Self) -> bool) {
        let started = Instant::now();
        while !done(self).await {
            self.tick();
            assert!(
                started.elapsed() < CLUSTER_TIMEOUT,
                "{what}: timed out after {} s",
                CLUSTER_TIMEOUT.as_secs()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Runs the upstream `etcdctl` against the machine with index `at`.
    pub(super) fn etcdctl(&self, at: usize, arguments: &[&str]) -> String {
        let machine = &self.machines[at];
        // etcdctl retries for 5 s if nothing listens. That would block the agents, which are tasks
        // on the waiting thread.
        if std::net::TcpStream::connect((machine.address(), 2379)).is_err() {
            return String::new();
        }
        let pki = |name: &str| machine.path(&format!("{}/{name}", ETCD_PKI_DIR));
        let ran = Command::new(etcd_tool("etcdctl"))
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints=https://{}:2379", machine.address()))
            .arg(format!("--cacert={}", pki("ca.crt")))
            .arg(format!("--cert={}", pki("healthcheck-client.crt")))
            .arg(format!("--key={}", pki("healthcheck-client.key")))
            .arg("--command-timeout=5s")
            .args(arguments)
            .output()
            .expect("etcdctl is missing: .ci/setup tests installs it");
        String::from_utf8_lossy(&ran.stdout).into_owned()
    }

    /// Returns the name, ID and learner flag of every started member.
    pub(super) fn started_members(&self, at: usize) -> Vec<(String, String, bool)> {
        let text = self.etcdctl(at, &["member", "list"]);
        let rows = text
            .lines()
            .map(|line| line.split(", ").collect::<Vec<_>>());
        let started = rows.filter(|row| row.len() == 6 && row[1] == "started");
        started
            .map(|row| (row[2].to_owned(), row[0].to_owned(), row[5] == "true"))
            .collect()
    }

    /// Returns the peer URLs of all members.
    pub(super) fn peer_urls(&self, at: usize) -> BTreeSet<String> {
        let text = self.etcdctl(at, &["member", "list"]);
        let urls = text.lines().filter_map(|line| line.split(", ").nth(3));
        urls.map(str::to_owned).collect()
    }

    pub(super) fn voters(&self, at: usize) -> usize {
        let listed = self.started_members(at);
        listed.iter().filter(|(_, _, learner)| !learner).count()
    }

    pub(super) async fn until_three_voters(&mut self) {
        let all = async |this: &mut Self| {
            let listed = this.started_members(0);
            listed.len() == 3 && listed.iter().all(|(_, _, learner)| !learner)
        };
        self.until("three voters", all).await;
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for agent in &self.agents {
            agent.abort();
        }
    }
}
