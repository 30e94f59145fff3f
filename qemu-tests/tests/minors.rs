//! Tests minor version upgrades on booted machines. Machines with Kubernetes 1.35 and etcd 3.6
//! upgrade to a release that also bundles newer minor versions, and keep their current versions. A
//! rollout then upgrades them to 1.37 and 3.7.
//!
//! Pods must see the binaries of the machine's minor version, which is checked in kube-proxy's log.

use std::time::Duration;

use anyhow::ensure;
use qemu_tests::{
    ApiRequests, Deadline, Image, LocalCluster, TestDir, UPGRADE_TIMEOUT, machinectl, release,
};

/// A cluster, and the names of its machines.
struct MinorsCluster<'a> {
    cluster: LocalCluster<'a>,
    control_planes: &'static [&'static str],
    workers: &'static [&'static str],
}

impl<'a> MinorsCluster<'a> {
    fn create(
        test_dir: &'a TestDir,
        control_planes: &'static [&'static str],
        workers: &'static [&'static str],
    ) -> anyhow::Result<Self> {
        let cluster = LocalCluster::new(test_dir.path(), "minors")?;
        let (image, oldest) = (Image::from_env()?, ["--kubernetes-version=v1.35"]);
        cluster.create_upgradable(&image, control_planes.len(), workers.len(), &oldest)?;
        Ok(Self {
            cluster,
            control_planes,
            workers,
        })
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
        let versions = self.cluster.machinectl(&["status", "-o", "json"])?;
        let machines = self.control_planes.len() + self.workers.len();
        ensure!(
            versions.matches("\"running\": \"0.0.1\"").count() == machines,
            "{versions}"
        );
        self.check_versions("v1.35.", "3.6.")
    }

    fn upgrade_etcd_and_kubernetes(&self) -> anyhow::Result<()> {
        self.rollout(&["--etcd", "3.7"], UPGRADE_TIMEOUT)?;
        // A kubelet keeps its connection even if that API server's etcd is down. Its lease updates
        // must not have failed.
        for worker in self.workers {
            let log = self
                .cluster
                .machinectl(&["logs", "kubelet", "-n", worker])?;
            ensure!(!log.contains("Failed to update lease"), "{log}");
        }
        self.upgrade_kubernetes()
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

#[test]
fn an_update_keeps_kubernetes_and_etcd_versions_and_a_rollout_upgrades_them() -> anyhow::Result<()>
{
    let test_dir = TestDir::new("minors")?;
    let minors = MinorsCluster::create(&test_dir, &["cp1"], &[])?;
    minors.upgrade_os()?;
    minors.upgrade_etcd_and_kubernetes()?;
    drop(minors);
    test_dir.done();
    Ok(())
}

#[test]
fn three_control_planes_upgrade_kubernetes_and_etcd_without_failed_requests() -> anyhow::Result<()>
{
    let test_dir = TestDir::new("minors-ha")?;
    let minors = MinorsCluster::create(&test_dir, &["cp1", "cp2", "cp3"], &["w1"])?;
    let requests = ApiRequests::start(&minors.cluster)?;
    requests.expect_no_failures_during(|| minors.upgrade_os())?;
    requests.expect_no_failures_during(|| minors.upgrade_etcd_and_kubernetes())?;
    drop(minors);
    test_dir.done();
    Ok(())
}

/// Runs only the Kubernetes upgrade from the previous test. The machines start on the release's
/// image, and new etcd members use its newest etcd version.
#[test]
fn nodes_that_begin_on_the_release_upgrade_kubernetes_without_failed_requests() -> anyhow::Result<()>
{
    let test_dir = TestDir::new("raising-ha")?;
    let minors = MinorsCluster::create(&test_dir, &["cp1", "cp2", "cp3"], &["w1"])?;
    let requests = ApiRequests::start(&minors.cluster)?;
    minors.check_versions("v1.35.", "3.7.")?;
    requests.expect_no_failures_during(|| minors.upgrade_kubernetes())?;
    drop(minors);
    test_dir.done();
    Ok(())
}
