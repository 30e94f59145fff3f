//! Power cuts, and the periods in which requests may fail.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::scenario::Scenario;

impl Scenario {
    /// Runs a step during which requests may fail, and waits until the cluster works again.
    pub fn with_fault(
        &mut self,
        step: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let started = Instant::now();
        step(self)?;
        self.cluster.until_kubectl("get --raw /readyz")?;
        self.wait_for_workload()?;
        self.faults.push(started..Instant::now());
        Ok(())
    }

    /// Returns how much of a period lies outside the faults.
    pub fn time_outside_faults(&self, period: Range<Instant>) -> Duration {
        let overlap = |fault: &Range<Instant>| {
            let end = fault.end.min(period.end);
            end.saturating_duration_since(fault.start.max(period.start))
        };
        (period.end - period.start).saturating_sub(self.faults.iter().map(overlap).sum())
    }

    /// Cuts the power of the workstation and of a machine when machinectl prints `text`. Then powers
    /// the machine on again.
    pub fn cut_power_during(&mut self, args: &str, text: &str, name: &str) -> anyhow::Result<()> {
        let (code, output) = self.machinectl_until(args, |line| line.contains(text))?;
        ensure!(code.is_none(), "no power cut at {text:?}:\n{output}");
        self.with_fault(|test| {
            test.cluster.cut_power(name)?;
            test.cluster.power_on(&[name])
        })
    }

    /// Runs a command that only reads the cluster, while its only control plane has no power. The
    /// command must report that, and write no file.
    pub fn cut_power_around(&mut self, args: &str, name: &str) -> anyhow::Result<()> {
        self.with_fault(|test| {
            let files = "find . -type f -exec cksum {} +";
            let before = test.sh(files)?;
            // A power cut can empty the files that Flannel has written but not synced.
            test.on(name, "truncate -s0 /var/lib/cni/flannel/*")?;
            test.cluster.cut_power(name)?;
            let (code, output) = test.machinectl_until(args, |_| false)?;
            let is_reported = code != Some(0) || output.contains("cannot");
            test.check(is_reported, format!("{args} ignored the power cut"));
            test.check(test.sh(files)? == before, format!("{args} wrote a file"));
            test.cluster.power_on(&[name])
        })
    }

    /// Waits until all pods are ready, or have completed.
    pub fn wait_for_pods(&mut self) -> anyhow::Result<()> {
        qemu_tests::until(300, "all pods to be ready", || {
            let workloads = self.get("-A daemonsets,deployments,statefulsets")?;
            for object in workloads["items"].as_array().into_iter().flatten() {
                let status = &object["status"];
                let (ready, wanted) = match object["kind"].as_str() {
                    Some("DaemonSet") => {
                        (&status["numberReady"], &status["desiredNumberScheduled"])
                    }
                    _ => (&status["readyReplicas"], &object["spec"]["replicas"]),
                };
                let name = &object["metadata"]["name"];
                ensure!(ready == wanted && wanted != 0, "{name}: {status}");
            }
            Ok(true)
        })
    }

    /// Waits until the workload's client on every running Node can write.
    pub fn wait_for_workload(&mut self) -> anyhow::Result<()> {
        if self.workload.is_none() {
            return Ok(());
        }
        let nodes = self.cluster.until_kubectl("get nodes -o name")?;
        let names = nodes.lines().filter_map(|line| line.strip_prefix("node/"));
        let is_on = |name: &&str| self.cluster.node_ref(name).is_ok_and(|node| node.is_on());
        let names: Vec<_> = names.filter(is_on).collect();
        let mut workload = self.workload.iter_mut();
        workload.try_for_each(|workload| workload.wait_for_writes(&names))
    }
}
