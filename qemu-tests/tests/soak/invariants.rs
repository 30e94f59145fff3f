//! A workload, and the invariants that are checked every second.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::{ContainerCluster, until};
use serde_json::Value;

use crate::CONTROL_PLANES;

pub(crate) const WRITE_LOST: &str = "acknowledged writes are lost";
pub(crate) const QUORUM_BROKEN: &str = "etcd lost its quorum without a fault";
pub(crate) const BUDGET_BROKEN: &str = "the disruption budget was broken without a fault";
pub(crate) const SECOND_CLUSTER: &str = "a control plane serves a second cluster";

/// A step that was safe when it started may take effect this long after a fault has begun.
const GRACE_AFTER_FAULT: Duration = Duration::from_secs(60);

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const WORKLOAD_PODS: &str = "/api/v1/namespaces/default/pods?labelSelector=app=web\
    &fieldSelector=status.phase!=Failed,status.phase!=Succeeded";
const IDENTITY: &str = "/api/v1/namespaces/kube-system";

const WORKLOAD: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: main, image: 'localhost/machined/embedded:1', command: [/pause]}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
";

type ApiClient = Box<dyn Fn(&str, &[&str]) -> anyhow::Result<String> + Sync>;

#[derive(Default)]
struct Findings {
    acknowledged: BTreeSet<String>,
    violations: Vec<String>,
    faults_in_progress: usize,
    last_fault: Option<Instant>,
}

pub(crate) struct Monitor<'a> {
    cluster: &'a ContainerCluster<'a>,
    request: ApiClient,
    /// curl's option for each control plane's own API server.
    routes: Vec<String>,
    uid: Value,
    findings: Mutex<Findings>,
}

impl<'a> Monitor<'a> {
    /// Starts the pods that the disruption budget protects.
    pub(crate) fn new(cluster: &'a ContainerCluster<'a>) -> anyhow::Result<Self> {
        cluster.apply_objects(WORKLOAD)?;
        cluster.kube(&["rollout", "status", "deployment/web"])?;
        let list: Value =
            serde_json::from_str(&cluster.machinectl(&["cluster", "list", "-o", "json"])?)?;
        let machines = list[0]["machines"]
            .as_array()
            .context("no machines")?
            .iter();
        let routes =
            machines.filter_map(|one| Some(format!("::{}", one["kubernetesApi"].as_str()?)));
        let mut monitor = Self {
            cluster,
            request: Box::new(cluster.api_client()?),
            routes: routes.take(CONTROL_PLANES.len()).collect(),
            uid: Value::Null,
            findings: Mutex::default(),
        };
        monitor.uid = monitor.get(IDENTITY, &[])?["metadata"]["uid"].take();
        Ok(monitor)
    }

    /// Writes objects and checks the invariants while `work` runs.
    pub(crate) fn watch(&self, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let is_done = AtomicBool::new(false);
        let repeat = |seconds, step: &mut dyn FnMut()| {
            while !is_done.load(Ordering::SeqCst) {
                step();
                std::thread::sleep(Duration::from_secs(seconds));
            }
        };
        let report_loss = |violation, holds: &dyn Fn() -> Option<bool>| {
            let mut held = true;
            repeat(1, &mut || {
                let Some(now) = holds() else { return };
                if held && !now && !self.has_recent_fault() {
                    self.report(violation);
                }
                held = now;
            });
        };
        std::thread::scope(|scope| {
            scope.spawn(|| repeat(1, &mut || self.write()));
            scope.spawn(|| repeat(5, &mut || self.compare_identities()));
            scope.spawn(|| report_loss(QUORUM_BROKEN, &|| Some(self.count_etcd_members() >= 2)));
            scope.spawn(|| report_loss(BUDGET_BROKEN, &|| self.is_budget_met()));
            let result = work();
            is_done.store(true, Ordering::SeqCst);
            result
        })
    }

    /// Runs something that may cost the quorum or the budget.
    pub(crate) fn during_fault<T>(&self, fault: impl FnOnce() -> T) -> T {
        self.findings().faults_in_progress += 1;
        let result = fault();
        let mut findings = self.findings();
        findings.faults_in_progress -= 1;
        findings.last_fault = Some(Instant::now());
        result
    }

    /// Returns the names of the objects that have been acknowledged so far.
    pub(crate) fn acknowledged(&self) -> BTreeSet<String> {
        self.findings().acknowledged.clone()
    }

    /// Forgets the writes after a backup, which a restore gives up.
    pub(crate) fn restore_acknowledged(&self, names: BTreeSet<String>) {
        self.findings().acknowledged = names;
    }

    /// Fails if an invariant has been broken so far, or if an acknowledged object is missing now.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let acknowledged = self.acknowledged();
        until(120, "the list of written objects", || {
            let list = self.get(CONFIG_MAPS, &[])?;
            let items = list["items"].as_array().context("no items")?.iter();
            let stored: BTreeSet<_> = items
                .filter_map(|one| one["metadata"]["name"].as_str())
                .collect();
            let lost = acknowledged
                .iter()
                .filter(|name| !stored.contains(name.as_str()))
                .count();
            if lost > 0 {
                self.report(&format!("{lost} of {} {WRITE_LOST}", acknowledged.len()));
            }
            Ok(true)
        })?;
        let violations = &self.findings().violations;
        ensure!(violations.is_empty(), "{}", violations.join("\n"));
        eprintln!("soak: all {} acknowledged writes exist", acknowledged.len());
        Ok(())
    }

    fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn report(&self, violation: &str) {
        let line = format!("{}: {violation}", jiff::Timestamp::now());
        eprintln!("soak: {line}");
        self.findings().violations.push(line);
    }

    fn has_recent_fault(&self) -> bool {
        let findings = self.findings();
        findings.faults_in_progress > 0
            || findings
                .last_fault
                .is_some_and(|at| at.elapsed() < GRACE_AFTER_FAULT)
    }

    fn get(&self, path: &str, options: &[&str]) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&(self.request)(
            path,
            &[options, &["-m", "5"]].concat(),
        )?)?)
    }

    fn write(&self) {
        let body = r#"{"metadata": {"generateName": "row-"}}"#;
        match self.get(CONFIG_MAPS, &["--json", body]) {
            Ok(object) => self
                .findings()
                .acknowledged
                .extend(object["metadata"]["name"].as_str().map(str::to_owned)),
            // A rotation has retired the credentials. The client reads their files for each request.
            Err(error)
                if ["401", "certificate"]
                    .iter()
                    .any(|text| error.to_string().contains(text)) =>
            {
                let renewed = self.cluster.renew_kubeconfig("cp1");
                let _ = renewed.and_then(|()| self.cluster.api_client());
            }
            Err(_) => {}
        }
    }

    fn compare_identities(&self) {
        for route in &self.routes {
            let found = self.get(IDENTITY, &["--connect-to", route]);
            if found.is_ok_and(|namespace| namespace["metadata"]["uid"] != self.uid) {
                self.report(SECOND_CLUSTER);
            }
        }
    }

    /// Counts the machines on which etcd listens for its peers, on port 2380.
    fn count_etcd_members(&self) -> usize {
        let listens = |machine: &&str| {
            let pid = self
                .cluster
                .pid_in(&format!("{machine}.container/init.pid"));
            let sockets =
                pid.and_then(|pid| Ok(std::fs::read_to_string(format!("/proc/{pid}/net/tcp"))?));
            sockets.is_ok_and(|sockets| sockets.contains(":094C 00000000:0000 0A"))
        };
        CONTROL_PLANES.into_iter().filter(listens).count()
    }

    /// Whether a protected pod is available. `None` if the API does not respond.
    fn is_budget_met(&self) -> Option<bool> {
        Some(self.pod_availability().ok()?.contains(&true))
    }

    /// Waits until both pods of the workload are available, and no other pod of the workload is left.
    pub(crate) fn wait_for_workload(&self) -> anyhow::Result<()> {
        until(300, "the workload to recover", || {
            let pods = self.pod_availability()?;
            ensure!(pods == [true, true], "the pods' availability is {pods:?}");
            Ok(true)
        })
    }

    /// Returns for each unfinished pod of the workload whether the pod is ready and not being deleted.
    fn pod_availability(&self) -> anyhow::Result<Vec<bool>> {
        let pods = self.get(WORKLOAD_PODS, &[])?;
        let is_available = |pod: &Value| {
            pod["metadata"]["deletionTimestamp"].is_null()
                && pod["status"]["containerStatuses"][0]["ready"] == true
        };
        Ok(pods["items"]
            .as_array()
            .context("no items")?
            .iter()
            .map(is_available)
            .collect())
    }
}
