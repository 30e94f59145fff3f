//! Tests minor version upgrades on booted machines. Machines with Kubernetes 1.35 and etcd 3.6
//! upgrade to a release that also bundles newer minor versions, and keep their current versions. A
//! rollout then upgrades them to 1.37 and 3.7.
//!
//! Pods must see the binaries of the machine's minor version, which is checked in kube-proxy's log.

use std::time::Duration;

use anyhow::ensure;
use qemu_tests::{
    Deadline, Image, LocalCluster, Requests, UPGRADED, Workshop, machinectl, release,
};

/// A cluster, and the names of its machines.
struct Crossing<'a> {
    cluster: LocalCluster<'a>,
    control_planes: &'static [&'static str],
    workers: &'static [&'static str],
}

impl<'a> Crossing<'a> {
    fn create(
        shop: &'a Workshop,
        control_planes: &'static [&'static str],
        workers: &'static [&'static str],
    ) -> anyhow::Result<Self> {
        let cluster = LocalCluster::new(shop.path(), "minors")?;
        let (image, oldest) = (Image::from_env()?, ["--kubernetes-version=v1.35"]);
        cluster.create_upgradable(&image, control_planes.len(), workers.len(), &oldest)?;
        Ok(Self {
            cluster,
            control_planes,
            workers,
        })
    }

    /// Starts a rollout and waits for it, for up to `seconds` per machine.
    fn rollout(&self, what: &[&str], seconds: u64) -> anyhow::Result<String> {
        let machines = u64::try_from(self.control_planes.len() + self.workers.len())?;
        let order = [&["rollout", "start"], what, &["--wait"]].concat();
        machinectl(self.cluster.home, &order, machines * seconds)
    }

    fn update(&self) -> anyhow::Result<()> {
        let done = self.rollout(&[&release("0.0.1")?], UPGRADED)?;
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
        self.runs("v1.35.", "3.6.")
    }

    fn raise(&self) -> anyhow::Result<()> {
        self.rollout(&["--etcd", "3.7"], UPGRADED)?;
        // A kubelet keeps its connection even if that API server's etcd is down. Its lease updates
        // must not have failed.
        for worker in self.workers {
            let log = self
                .cluster
                .machinectl(&["logs", "kubelet", "-n", worker])?;
            ensure!(!log.contains("Failed to update lease"), "{log}");
        }
        self.raise_kubernetes()
    }

    fn raise_kubernetes(&self) -> anyhow::Result<()> {
        self.rollout(&["--kubernetes", "v1.37"], 2 * UPGRADED)?;
        self.runs("v1.37.", "3.7.")
    }

    /// Checks the versions that the components themselves report, on every machine.
    fn runs(&self, kubernetes: &str, etcd: &str) -> anyhow::Result<()> {
        let ask = |at, words: &str| {
            let words: Vec<_> = words.split(' ').collect();
            self.cluster.kubectl(at, &words)
        };
        let log = |pod: &str| ask("cp1", &format!("logs -n kube-system {pod}"));
        for machine in self.control_planes {
            says(kubernetes, || ask(machine, "get --raw /version"))?;
            for program in ["kube-controller-manager", "kube-scheduler"] {
                says(kubernetes, || log(&format!("{program}-{machine}")))?;
            }
            let status = ["etcd", "status", "-n", machine, "-o", "json"];
            says(&format!("\"{etcd}"), || self.cluster.machinectl(&status))?;
        }
        for machine in self.control_planes.iter().chain(self.workers) {
            let kubelet =
                format!("get node {machine} -o jsonpath={{.status.nodeInfo.kubeletVersion}}");
            says(kubernetes, || ask("cp1", &kubelet))?;
            let proxy = format!(
                "get pods -n kube-system -l k8s-app=kube-proxy --field-selector spec.nodeName={machine} -o name"
            );
            says(kubernetes, || log(ask("cp1", &proxy)?.trim()))?;
        }
        Ok(())
    }
}

/// Polls until the output of `query` contains the version.
fn says(version: &str, ask: impl Fn() -> anyhow::Result<String>) -> anyhow::Result<()> {
    let deadline = Deadline::new(600, format!("the component to report version {version}"));
    while !ask().is_ok_and(|said| said.contains(version)) {
        deadline.left()?;
        std::thread::sleep(Duration::from_secs(5));
    }
    Ok(())
}

#[test]
fn an_update_keeps_the_minors_and_a_rollout_raises_them() -> anyhow::Result<()> {
    let shop = Workshop::new("minors")?;
    let crossing = Crossing::create(&shop, &["cp1"], &[])?;
    crossing.update()?;
    crossing.raise()?;
    drop(crossing);
    shop.done();
    Ok(())
}

#[test]
fn three_control_planes_and_a_worker_cross_them_and_no_request_is_lost() -> anyhow::Result<()> {
    let shop = Workshop::new("minors-ha")?;
    let crossing = Crossing::create(&shop, &["cp1", "cp2", "cp3"], &["w1"])?;
    let requests = Requests::begin(&crossing.cluster)?;
    requests.outlast(|| crossing.update())?;
    requests.outlast(|| crossing.raise())?;
    drop(crossing);
    shop.done();
    Ok(())
}

/// Runs only the Kubernetes upgrade from the previous test. The machines start on the release's
/// image, and new etcd members use its newest etcd version.
#[test]
fn four_machines_that_begin_on_the_release_are_raised_and_no_request_is_lost() -> anyhow::Result<()>
{
    let shop = Workshop::new("raising-ha")?;
    let crossing = Crossing::create(&shop, &["cp1", "cp2", "cp3"], &["w1"])?;
    let requests = Requests::begin(&crossing.cluster)?;
    crossing.runs("v1.35.", "3.7.")?;
    requests.outlast(|| crossing.raise_kubernetes())?;
    drop(crossing);
    shop.done();
    Ok(())
}
