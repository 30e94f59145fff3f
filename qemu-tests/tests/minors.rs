//! Tests minor version upgrades on booted machines. Machines with Kubernetes 1.35 and etcd 3.6
//! upgrade to a release that also bundles newer minor versions, and keep their current versions. A
//! rollout then upgrades them to 1.37 and 3.7.
//!
//! `crossing.rs` has the scenarios with several control planes, on container machines.
//!
//! Pods must see the binaries of the machine's minor version, which is checked in kube-proxy's log.

use std::time::Duration;

use anyhow::ensure;
use qemu_tests::{Deadline, Image, LocalCluster, Stage, UPGRADE_TIMEOUT, machinectl, release};

/// A cluster, and the names of its machines.
struct MinorsCluster<'a> {
    cluster: &'a LocalCluster<'a>,
    control_planes: &'static [&'static str],
    workers: &'static [&'static str],
}

impl<'a> MinorsCluster<'a> {
    fn one_machine(cluster: &'a LocalCluster<'a>) -> Self {
        Self {
            cluster,
            control_planes: &["cp1"],
            workers: &[],
        }
    }

    fn with_one_worker(cluster: &'a LocalCluster<'a>) -> Self {
        Self {
            cluster,
            control_planes: &["cp1"],
            workers: &["w1"],
        }
    }

    fn create(&self) -> anyhow::Result<()> {
        let (image, oldest) = (Image::from_env()?, ["--kubernetes-version=v1.35"]);
        let (control_planes, workers) = (self.control_planes.len(), self.workers.len());
        self.cluster
            .create_upgradable(&image, control_planes, workers, &oldest)
    }

    /// Starts a rollout and waits for it, for up to `seconds` per machine.
    fn rollout(&self, options: &[&str], seconds: u64) -> anyhow::Result<String> {
        let machines = u64::try_from(self.control_planes.len() + self.workers.len())?;
        let args = [&["rollout", "start"], options, &["--wait"]].concat();
        machinectl(self.cluster.home, &args, machines * seconds)
    }

    fn upgrade_os(&self) -> anyhow::Result<()> {
        let done = self.rollout(&[&release("0.0.1")?], UPGRADE_TIMEOUT)?;
        ensure!(
            done.contains("machinectl rollout start --etcd 3.7 --kubernetes v1.37"),
            "{done}"
        );
        self.check_os_version()?;
        self.check_versions("v1.35.", "3.6.")
    }

    /// Checks that every machine runs the release's OS version.
    fn check_os_version(&self) -> anyhow::Result<()> {
        let versions = self.cluster.machinectl(&["status", "-o", "json"])?;
        let machines = self.control_planes.len() + self.workers.len();
        ensure!(
            versions.matches("\"running\": \"0.0.1\"").count() == machines,
            "{versions}"
        );
        Ok(())
    }

    fn upgrade_etcd(&self) -> anyhow::Result<()> {
        self.rollout(&["--etcd", "3.7"], UPGRADE_TIMEOUT).map(drop)
    }

    fn upgrade_kubernetes(&self) -> anyhow::Result<()> {
        self.rollout(&["--kubernetes", "v1.37"], 2 * UPGRADE_TIMEOUT)?;
        self.check_versions("v1.37.", "3.7.")
    }

    /// Checks the versions that the components themselves report, on every machine.
    fn check_versions(&self, kubernetes: &str, etcd: &str) -> anyhow::Result<()> {
        let query = |node, command: &str| {
            let command: Vec<_> = command.split(' ').collect();
            self.cluster.kubectl(node, &command)
        };
        let log = |pod: &str| query("cp1", &format!("logs -n kube-system {pod}"));
        for machine in self.control_planes {
            wait_for_version(kubernetes, || query(machine, "get --raw /version"))?;
            for component in ["kube-controller-manager", "kube-scheduler"] {
                wait_for_version(kubernetes, || log(&format!("{component}-{machine}")))?;
            }
            let status = ["etcd", "status", "-n", machine, "-o", "json"];
            wait_for_version(&format!("\"{etcd}"), || self.cluster.machinectl(&status))?;
        }
        for machine in self.control_planes.iter().chain(self.workers) {
            let kubelet =
                format!("get node {machine} -o jsonpath={{.status.nodeInfo.kubeletVersion}}");
            wait_for_version(kubernetes, || query("cp1", &kubelet))?;
            let proxy = format!(
                "get pods -n kube-system -l k8s-app=kube-proxy --field-selector spec.nodeName={machine} -o name"
            );
            wait_for_version(kubernetes, || log(query("cp1", &proxy)?.trim()))?;
        }
        Ok(())
    }
}

/// Polls until the output of `query` contains the version.
fn wait_for_version(
    version: &str,
    query: impl Fn() -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    let deadline = Deadline::new(600, format!("the component to report version {version}"));
    while !query().is_ok_and(|output| output.contains(version)) {
        deadline.left()?;
        std::thread::sleep(Duration::from_secs(5));
    }
    Ok(())
}

/// Upgrades the OS and Kubernetes of a control plane and a worker in one rollout, and counts their
/// reboots.
fn upgrade_os_and_kubernetes_together(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    let minors = MinorsCluster::with_one_worker(cluster);
    minors.create()?;
    let options = [&release("0.0.1")?, "--kubernetes", "v1.36"];
    minors.rollout(&options, 2 * UPGRADE_TIMEOUT)?;
    minors.check_os_version()?;
    minors.check_versions("v1.36.", "3.6.")?;
    for (machine, expected) in [("cp1", 2), ("w1", 1)] {
        let reboots = cluster.count_reboots(machine)?;
        ensure!(
            reboots == expected,
            "{machine} rebooted {reboots} times instead of {expected}"
        );
    }
    Ok(())
}

/// Upgrades clusters with one control plane. The tests run in the order of their names.
mod crossing {
    use super::*;

    static OS_AND_ETCD: Stage = Stage {
        name: "crossing-1",
        after: None,
        steps: |cluster| {
            let minors = MinorsCluster::one_machine(cluster);
            minors.create()?;
            minors.upgrade_os()?;
            minors.upgrade_etcd()
        },
    };
    static KUBERNETES: Stage = Stage {
        name: "crossing-2",
        after: Some(&OS_AND_ETCD),
        steps: |cluster| MinorsCluster::one_machine(cluster).upgrade_kubernetes(),
    };
    static WITH_WORKER: Stage = Stage {
        name: "crossing-worker",
        after: None,
        steps: upgrade_os_and_kubernetes_together,
    };

    #[test]
    fn stage_1_upgrades_the_os_and_then_etcd() -> anyhow::Result<()> {
        OS_AND_ETCD.run_and_save()
    }

    #[test]
    fn stage_2_upgrades_kubernetes() -> anyhow::Result<()> {
        KUBERNETES.run()
    }

    #[test]
    fn worker_reboots_once_for_the_os_and_the_kubelet() -> anyhow::Result<()> {
        WITH_WORKER.run()
    }
}
