//! High availability tests with three control planes and a worker, created by one command.
//!
//! The first test creates the cluster and saves a snapshot of it, and each other test starts from
//! that snapshot. The tests have their own recipe, `just e2e ha`, because four emulated machines need
//! hours on two CPUs.

use std::ops::Deref;

use anyhow::{Context, ensure};
use qemu_tests::{ApiRequests, Image, LocalCluster, Stage, apply, release, until};

const CONTROL_PLANES: [&str; 3] = ["cp1", "cp2", "cp3"];
/// The IP address of cp2.
const CP2_ADDRESS: &str = "198.51.100.12";

static CREATED: Stage = Stage {
    name: "ha-create",
    after: None,
    steps: |cluster| {
        let cluster = Cluster(cluster);
        cluster.create_with_power_cut(&Image::from_env()?)?;
        cluster.wait_for_ready_nodes()?;
        cluster.expect_three_voters("cp1")?;
        cluster.start_stateful_pod()
    },
};

/// Runs `steps` on a copy of the created cluster.
fn on_created_cluster(
    name: &'static str,
    steps: fn(&LocalCluster<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let after = Some(&CREATED);
    Stage { name, after, steps }.run()
}

#[test]
fn ha_cluster_forms_despite_a_power_cut_in_a_join() -> anyhow::Result<()> {
    CREATED.run_and_save()
}

#[test]
fn ha_cluster_survives_the_loss_of_a_machine() -> anyhow::Result<()> {
    on_created_cluster("ha-loss", |cluster| {
        let cluster = Cluster(cluster);
        cluster.keeps_stateful_pod_during(|| cluster.replace_virtual_ip_holder())
    })
}

#[test]
fn ha_reboots_lose_no_api_requests() -> anyhow::Result<()> {
    on_created_cluster("ha-reboots", |cluster| {
        Cluster(cluster).keeps_stateful_pod_during(|| {
            let control_planes = CONTROL_PLANES.join(",");
            ApiRequests::start(cluster)?.expect_no_failures_during(|| {
                cluster.machinectl(&["reboot", "-n", &control_planes, "--timeout", "1h"])
            })?;
            Ok("cp1")
        })
    })
}

#[test]
fn ha_cluster_recovers_from_quorum_loss() -> anyhow::Result<()> {
    on_created_cluster("ha-quorum", |cluster| {
        let cluster = Cluster(cluster);
        cluster.keeps_stateful_pod_during(|| {
            cluster.recover_from_quorum_loss()?;
            cluster.wait_for_ready_nodes()?;
            Ok("cp1")
        })
    })
}

#[test]
fn ha_upgrade_loses_no_api_requests() -> anyhow::Result<()> {
    on_created_cluster("ha-upgrade", |cluster| {
        let requests = ApiRequests::start(cluster)?;
        let release = release("0.0.1")?;
        let control_planes = CONTROL_PLANES.join(",");
        let upgrade = [
            "upgrade",
            &release,
            "-n",
            &control_planes,
            "--timeout",
            "1h",
        ];
        let upgraded = requests.expect_no_failures_during(|| cluster.machinectl(&upgrade))?;
        ensure!(
            upgraded.matches("healthy on version 0.0.1").count() == 3,
            "{upgraded}"
        );
        Ok(())
    })
}

/// A StatefulSet with one pod, which runs on the worker.
const STATEFUL_SET: &str = r#"
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: keeps}
spec:
  serviceName: keeps
  selector: {matchLabels: {app: keeps}}
  template:
    metadata: {labels: {app: keeps}}
    spec:
      containers: [{name: main, image: "localhost/machined/embedded:1", imagePullPolicy: Never,
        command: [/usr/bin/sleep, "1000000"],
        volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}]}]
      volumes: [{name: usr, hostPath: {path: /usr}}]
"#;

/// The cluster, with the steps of the failover, reboot and recovery tests.
struct Cluster<'a>(&'a LocalCluster<'a>);

impl<'a> Deref for Cluster<'a> {
    type Target = LocalCluster<'a>;

    fn deref(&self) -> &Self::Target {
        self.0
    }
}

impl Cluster<'_> {
    /// Creates the cluster, and cuts the power of cp2 as soon as cp2 is an etcd member.
    fn create_with_power_cut(&self, image: &Image) -> anyhow::Result<()> {
        std::thread::scope(|scope| {
            let created = scope.spawn(|| self.create_upgradable(image, 3, 1, &[]));
            until(3600, "cp2 to be an etcd member", || {
                let members = self.members("cp1");
                let joins = members.map(|list| list.lines().any(|line| line.contains(CP2_ADDRESS)));
                Ok(created.is_finished() || joins?)
            })?;
            ensure!(
                !created.is_finished(),
                "`cluster create` finished before cp2 was seen joining"
            );
            self.machinectl(&["cluster", "stop", self.name(), "cp2"])?;
            self.machinectl(&["cluster", "start", self.name(), "cp2"])?;
            created
                .join()
                .map_err(|_| anyhow::anyhow!("create panicked"))?
        })
    }

    fn wait_for_ready_nodes(&self) -> anyhow::Result<()> {
        let wait = [
            "wait",
            "--for=condition=Ready",
            "node",
            "--all",
            "--timeout=600s",
        ];
        self.kubectl("cp1", &wait).map(drop)
    }

    fn start_stateful_pod(&self) -> anyhow::Result<()> {
        apply(self.home, &self.kubeconfig(), "keeps.yaml", STATEFUL_SET)?;
        let rollout = ["rollout", "status", "statefulset/keeps", "--timeout=600s"];
        self.kubectl("cp1", &rollout).map(drop)
    }

    /// Fails if `disrupt` recreates or restarts the stateful pod. `disrupt` returns the control
    /// plane to query afterwards.
    fn keeps_stateful_pod_during(
        &self,
        disrupt: impl FnOnce() -> anyhow::Result<&'static str>,
    ) -> anyhow::Result<()> {
        let pod_identity = self.stateful_pod_identity("cp1")?;
        let control_plane = disrupt()?;
        ensure!(
            self.stateful_pod_identity(control_plane)? == pod_identity,
            "the stateful pod was recreated or restarted"
        );
        Ok(())
    }

    fn members(&self, node: &str) -> anyhow::Result<String> {
        self.machinectl(&["etcd", "members", "-n", node])
    }

    /// Returns the sorted names of the voting etcd members.
    fn voters(&self, node: &str) -> anyhow::Result<Vec<String>> {
        let members = self.members(node)?;
        let rows = members
            .lines()
            .map(|line| line.split_whitespace().collect());
        let voters = rows.filter(|row: &Vec<_>| row.get(2) == Some(&"yes"));
        let mut voters: Vec<_> = voters.map(|row| row[0].to_owned()).collect();
        voters.sort();
        Ok(voters)
    }

    fn expect_three_voters(&self, node: &str) -> anyhow::Result<()> {
        ensure!(
            self.voters(node)? == CONTROL_PLANES,
            "etcd does not have three voters"
        );
        Ok(())
    }

    /// Returns the stateful pod's UID and restart count, which change if it is recreated or
    /// restarted.
    fn stateful_pod_identity(&self, node: &str) -> anyhow::Result<String> {
        let columns = "jsonpath={.metadata.uid} {.status.containerStatuses[0].restartCount}";
        self.kubectl(node, &["get", "pod", "keeps-0", "-o", columns])
    }

    /// Returns the machine that holds the virtual IP, according to its keepalived log.
    fn virtual_ip_holder(&self, among: &[&'static str]) -> anyhow::Result<Option<&'static str>> {
        for machine in among {
            let log = self.machinectl(&["logs", "keepalived.service", "-n", machine])?;
            let entered = log.lines().rev().find(|line| line.contains("Entering "));
            if entered.is_some_and(|line| line.contains("MASTER")) {
                return Ok(Some(machine));
            }
        }
        Ok(None)
    }

    /// Cuts the power of the virtual IP's holder. Another machine must take over the address, and
    /// the worker must keep renewing its lease. A machine with the same name and an empty disk then
    /// replaces the lost machine. Returns a control plane that was up the whole time.
    fn replace_virtual_ip_holder(&self) -> anyhow::Result<&'static str> {
        let lost = self
            .virtual_ip_holder(&CONTROL_PLANES)?
            .context("no machine holds the virtual IP")?;
        let rest: Vec<_> = CONTROL_PLANES.into_iter().filter(|m| *m != lost).collect();
        let before = self.members(rest[0])?;
        self.machinectl(&["cluster", "stop", self.name(), lost])?;
        until(600, "another machine to hold the virtual IP", || {
            Ok(self.virtual_ip_holder(&rest)?.is_some())
        })?;
        let lease = [
            "get",
            "lease",
            "w1",
            "-n",
            "kube-node-lease",
            "-o",
            "jsonpath={.spec.renewTime}",
        ];
        let mut renewed = None;
        until(600, "the worker to renew its lease", || {
            let now = self.kubectl(rest[0], &lease)?;
            Ok(renewed.get_or_insert_with(|| now.clone()) != &now)
        })?;
        self.machinectl(&["cluster", "start", self.name(), lost, "--wipe"])?;
        self.expect_three_voters(rest[0])?;
        let id = |members: &str| {
            let row = members.lines().find(|line| line.starts_with(lost));
            row.and_then(|row| row.split_whitespace().nth(1))
                .map(str::to_owned)
        };
        let after = self.members(rest[0])?;
        ensure!(
            id(&before) != id(&after),
            "{lost} still has its old member ID: {after}"
        );
        Ok(rest[0])
    }

    /// Loses two of the three control planes permanently, and recovers etcd from the third.
    fn recover_from_quorum_loss(&self) -> anyhow::Result<()> {
        for machine in ["cp2", "cp3"] {
            self.machinectl(&["cluster", "stop", self.name(), machine])?;
        }
        self.machinectl(&["etcd", "recover", "--from-data", "-n", "cp1"])?;
        self.machinectl(&["status", "--wait", "-n", "cp1", "--timeout", "1h"])?;
        ensure!(
            self.voters("cp1")? == ["cp1"],
            "the lost machines are still etcd voters"
        );
        for machine in ["cp2", "cp3"] {
            self.machinectl(&["cluster", "start", self.name(), machine, "--wipe"])?;
        }
        self.expect_three_voters("cp1")
    }
}
