//! Tests minor version upgrades on booted machines. Machines with Kubernetes 1.35 and etcd 3.6
//! upgrade to a release that also bundles newer minor versions, and keep their current versions. A
//! rollout then upgrades them to 1.37 and 3.7.
//!
//! Each scenario takes an hour or more without KVM, so each of its stages is a test.
//!
//! Pods must see the binaries of the machine's minor version, which is checked in kube-proxy's log.

use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::{
    ApiRequests, Deadline, Image, LocalCluster, Stage, UPGRADE_TIMEOUT, machinectl, release,
};

/// The pause between queries of a rollout's status, which are expensive on an emulated machine.
const ROLLOUT_POLL_INTERVAL: Duration = Duration::from_secs(30);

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

    fn highly_available(cluster: &'a LocalCluster<'a>) -> Self {
        Self {
            cluster,
            control_planes: &["cp1", "cp2", "cp3"],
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
        self.check_os_upgrade(&done)
    }

    /// `done` is the output of the command that waited for the OS rollout.
    fn check_os_upgrade(&self, done: &str) -> anyhow::Result<()> {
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
        self.rollout(&["--etcd", "3.7"], UPGRADE_TIMEOUT)?;
        // A kubelet keeps its connection even if that API server's etcd is down. Its lease updates
        // must not have failed.
        for worker in self.workers {
            let log = self
                .cluster
                .machinectl(&["logs", "kubelet", "-n", worker])?;
            ensure!(!log.contains("Failed to update lease"), "{log}");
        }
        Ok(())
    }

    /// Waits until the running rollout has reached `step`, and pauses it.
    fn pause_rollout_at(&self, step: &str) -> anyhow::Result<()> {
        self.wait_for_rollout(&format!("reach the step {step}"), |rollout| {
            let mut steps = rollout["steps"].as_array().into_iter().flatten();
            let position = steps.position(|name| name == step);
            let position = position.with_context(|| format!("no step {step} in {rollout}"))?;
            Ok(rollout["step"].as_u64() > Some(u64::try_from(position)?))
        })?;
        self.pause_rollout()
    }

    /// Waits until at least `count` machines have started the rollout's current step.
    fn wait_for_started_machines(&self, count: usize) -> anyhow::Result<()> {
        self.wait_for_rollout(&format!("start on {count} machines"), |rollout| {
            Ok(count_machines(rollout, &["upgrading", "proving", "done"]) >= count)
        })
    }

    /// Waits until `count` machines have started their upgrade, and pauses the rollout. Checks that
    /// exactly these machines finish their upgrade.
    fn pause_rollout_after_machines(&self, count: usize) -> anyhow::Result<()> {
        self.wait_for_started_machines(count)?;
        self.pause_rollout()?;
        self.wait_for_rollout("report its status", |rollout| {
            ensure!(count_machines(rollout, &["done"]) == count, "{rollout}");
            Ok(true)
        })
    }

    /// Pauses the rollout, and waits until no machine is being upgraded. Otherwise a machine's
    /// timeout could expire while the cluster is saved.
    fn pause_rollout(&self) -> anyhow::Result<()> {
        self.cluster.machinectl(&["rollout", "pause"])?;
        self.wait_for_rollout("pause", |rollout| {
            let busy = count_machines(rollout, &["upgrading", "proving"]);
            Ok(rollout["state"] == "paused" && busy == 0)
        })
    }

    /// Resumes the paused rollout, waits until it is done, and returns its final status.
    fn finish_rollout(&self) -> anyhow::Result<String> {
        self.cluster.machinectl(&["rollout", "resume"])?;
        let wait = ["rollout", "status", "--wait"];
        machinectl(self.cluster.home, &wait, 3 * UPGRADE_TIMEOUT)
    }

    /// Polls the rollout's status until `condition` holds. Fails if the rollout stops.
    fn wait_for_rollout(
        &self,
        goal: &str,
        condition: impl Fn(&serde_json::Value) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let deadline = Deadline::new(3 * UPGRADE_TIMEOUT, format!("the rollout to {goal}"));
        loop {
            // The query may fail while the machine that it reaches restarts a component.
            let status = self
                .cluster
                .machinectl(&["rollout", "status", "-o", "json"]);
            if let Ok(status) = &status {
                let rollout: serde_json::Value = serde_json::from_str(status)?;
                ensure!(rollout["state"] != "stopped", "{rollout}");
                if condition(&rollout)? {
                    return Ok(());
                }
            }
            deadline.left().with_context(|| format!("{status:?}"))?;
            std::thread::sleep(ROLLOUT_POLL_INTERVAL);
        }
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

/// Counts the machines in a rollout's status that are in one of `states`.
fn count_machines(rollout: &serde_json::Value, states: &[&str]) -> usize {
    let machines = rollout["machines"].as_array().into_iter().flatten();
    machines
        .filter(|machine| states.iter().any(|state| machine["state"] == *state))
        .count()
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

/// Runs `steps` on three control planes and a worker, and fails if an API request fails meanwhile.
fn without_failed_requests(
    cluster: &LocalCluster<'_>,
    steps: impl FnOnce(&MinorsCluster<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let minors = MinorsCluster::highly_available(cluster);
    ApiRequests::start(cluster)?.expect_no_failures_during(|| steps(&minors))
}

/// Starts the OS rollout, and pauses it after the first machine.
fn start_os_rollout(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    without_failed_requests(cluster, |minors| {
        cluster.machinectl(&["rollout", "start", &release("0.0.1")?])?;
        minors.pause_rollout_after_machines(1)
    })
}

/// Resumes the OS rollout, and pauses it after the second machine.
fn continue_os_rollout(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    without_failed_requests(cluster, |minors| {
        cluster.machinectl(&["rollout", "resume"])?;
        minors.pause_rollout_after_machines(2)
    })
}

fn finish_os_rollout(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    without_failed_requests(cluster, |minors| {
        minors.check_os_upgrade(&minors.finish_rollout()?)
    })
}

/// Starts a rollout from Kubernetes 1.35 to 1.37, and pauses it when the control planes run 1.36.
fn start_kubernetes_rollout(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    without_failed_requests(cluster, |minors| {
        cluster.machinectl(&["rollout", "start", "--kubernetes", "v1.37"])?;
        minors.pause_rollout_at("kube-apiserver v1.37")
    })
}

/// Resumes the Kubernetes rollout, and pauses it when it has reached `step`.
fn continue_kubernetes_rollout(cluster: &LocalCluster<'_>, step: &str) -> anyhow::Result<()> {
    without_failed_requests(cluster, |minors| {
        cluster.machinectl(&["rollout", "resume"])?;
        minors.pause_rollout_at(step)
    })
}

/// Resumes the Kubernetes rollout, and pauses it after one more kubelet. The previous stage may have
/// upgraded a kubelet before its pause took effect.
fn upgrade_next_kubelet(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    without_failed_requests(cluster, |minors| {
        let status = cluster.machinectl(&["rollout", "status", "-o", "json"])?;
        let upgraded = count_machines(&serde_json::from_str(&status)?, &["done"]);
        cluster.machinectl(&["rollout", "resume"])?;
        minors.wait_for_started_machines(upgraded + 1)?;
        minors.pause_rollout()
    })
}

fn finish_kubernetes_rollout(cluster: &LocalCluster<'_>) -> anyhow::Result<()> {
    without_failed_requests(cluster, |minors| {
        minors.finish_rollout()?;
        minors.check_versions("v1.37.", "3.7.")
    })
}

/// Defines stages 5 to 7 of a suite, which upgrade Kubernetes on the cluster from stage `$previous`.
macro_rules! kubernetes_stages {
    ($suite:literal, $previous:ident) => {
        static CONTROL_PLANES_1_36: Stage = Stage {
            name: concat!($suite, "-5"),
            after: Some(&$previous),
            steps: start_kubernetes_rollout,
        };
        static API_SERVERS_1_37: Stage = Stage {
            name: concat!($suite, "-6a"),
            after: Some(&CONTROL_PLANES_1_36),
            steps: |cluster| continue_kubernetes_rollout(cluster, "controllers v1.37"),
        };
        static CONTROL_PLANES_1_37: Stage = Stage {
            name: concat!($suite, "-6b"),
            after: Some(&API_SERVERS_1_37),
            steps: |cluster| continue_kubernetes_rollout(cluster, "kubelet v1.37"),
        };
        static ONE_KUBELET: Stage = Stage {
            name: concat!($suite, "-7a"),
            after: Some(&CONTROL_PLANES_1_37),
            steps: upgrade_next_kubelet,
        };
        static KUBELETS: Stage = Stage {
            name: concat!($suite, "-7b"),
            after: Some(&ONE_KUBELET),
            steps: finish_kubernetes_rollout,
        };

        #[test]
        fn stage_5_upgrades_the_control_planes_to_1_36() -> anyhow::Result<()> {
            CONTROL_PLANES_1_36.run_and_save()
        }

        #[test]
        fn stage_6a_upgrades_the_api_servers_to_1_37() -> anyhow::Result<()> {
            API_SERVERS_1_37.run_and_save()
        }

        #[test]
        fn stage_6b_upgrades_the_controllers_to_1_37() -> anyhow::Result<()> {
            CONTROL_PLANES_1_37.run_and_save()
        }

        #[test]
        fn stage_7a_upgrades_one_kubelet() -> anyhow::Result<()> {
            ONE_KUBELET.run_and_save()
        }

        #[test]
        fn stage_7b_upgrades_the_other_kubelets() -> anyhow::Result<()> {
            KUBELETS.run()
        }
    };
}

/// Upgrades the OS, etcd and Kubernetes on four machines, without a failed request. The tests run
/// in the order of their names.
mod crossing_ha {
    use super::*;

    static CREATE: Stage = Stage {
        name: "crossing-ha-1",
        after: None,
        steps: |cluster| MinorsCluster::highly_available(cluster).create(),
    };
    static OS_STARTED: Stage = Stage {
        name: "crossing-ha-2",
        after: Some(&CREATE),
        steps: start_os_rollout,
    };
    static OS_CONTINUED: Stage = Stage {
        name: "crossing-ha-3a",
        after: Some(&OS_STARTED),
        steps: continue_os_rollout,
    };
    static OS: Stage = Stage {
        name: "crossing-ha-3b",
        after: Some(&OS_CONTINUED),
        steps: finish_os_rollout,
    };
    static ETCD: Stage = Stage {
        name: "crossing-ha-4",
        after: Some(&OS),
        steps: |cluster| without_failed_requests(cluster, |minors| minors.upgrade_etcd()),
    };

    #[test]
    fn stage_1_creates_the_cluster() -> anyhow::Result<()> {
        CREATE.run_and_save()
    }

    #[test]
    fn stage_2_starts_the_os_upgrade() -> anyhow::Result<()> {
        OS_STARTED.run_and_save()
    }

    #[test]
    fn stage_3a_continues_the_os_upgrade() -> anyhow::Result<()> {
        OS_CONTINUED.run_and_save()
    }

    #[test]
    fn stage_3b_finishes_the_os_upgrade() -> anyhow::Result<()> {
        OS.run_and_save()
    }

    #[test]
    fn stage_4_upgrades_etcd() -> anyhow::Result<()> {
        ETCD.run_and_save()
    }

    kubernetes_stages!("crossing-ha", ETCD);
}

/// Like `crossing_ha`, but without stages 2 to 4. The machines start on the release's image, and new
/// etcd members use its newest etcd version.
mod raising_ha {
    use super::*;

    static CREATE: Stage = Stage {
        name: "raising-ha-1",
        after: None,
        steps: |cluster| {
            let minors = MinorsCluster::highly_available(cluster);
            minors.create()?;
            minors.check_versions("v1.35.", "3.7.")
        },
    };

    #[test]
    fn stage_1_creates_the_cluster() -> anyhow::Result<()> {
        CREATE.run_and_save()
    }

    kubernetes_stages!("raising-ha", CREATE);
}
