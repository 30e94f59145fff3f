//! Mocks the part of `kubelet.service` that manages static pods.
//!
//! Like the real kubelet, the mock deletes no pod until it has listed its pods from an API server
//! (`deletePod`), and starts no pod while another of that name is undeleted (`allowStaticPodStart`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::containers::Pods;
use crate::manifest::PodSpec;
use crate::units::{KUBELET, Units};

const MANIFESTS: &str = "/etc/kubernetes/manifests";

const HEALTHZ: &str = "127.0.0.1:10248";

/// The real kubelet uses inotify, but polling four small files is cheap enough.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The kubelet's restart backoff. It applies from the second restart on and doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(300);

pub(crate) async fn run(units: Units, pods: Pods) -> anyhow::Result<()> {
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    let mut kubelet = Kubelet::default();
    loop {
        ticker.tick().await;
        let Some(invocation) = units.kubelet_invocation() else {
            continue;
        };
        if kubelet.invocation != invocation {
            kubelet = Kubelet {
                invocation,
                ..Kubelet::default()
            };
        }
        kubelet.read_manifests()?;
        if units.has_kubelet_listed_pods(invocation) {
            kubelet.delete_unwanted_pods(&pods);
        }
        kubelet.start_wanted_pods(&pods);
    }
}

/// The state that a kubelet loses when it restarts.
#[derive(Default)]
struct Kubelet {
    invocation: u32,
    manifests: BTreeMap<String, String>,
    wanted: Vec<Arc<PodSpec>>,
    /// The one pod of each name that may run.
    workers: BTreeMap<String, PodWorker>,
}

#[derive(Default)]
struct PodWorker {
    uid: String,
    backoff: Duration,
    last_start: Option<Instant>,
    last_error: String,
}

impl Kubelet {
    fn read_manifests(&mut self) -> std::io::Result<()> {
        let manifests = manifests()?;
        if manifests != self.manifests {
            self.wanted.clear();
            for (path, text) in &manifests {
                match PodSpec::parse(text) {
                    Ok(spec) => self.wanted.push(Arc::new(spec)),
                    Err(error) => println!("node: cannot run {path}: {error:#}"),
                }
            }
            self.manifests = manifests;
        }
        Ok(())
    }

    fn delete_unwanted_pods(&mut self, pods: &Pods) {
        let is_wanted = |uid: &str| self.wanted.iter().any(|spec| spec.uid == uid);
        for sandbox in pods.list().iter().filter(|one| !is_wanted(&one.spec.uid)) {
            pods.request_stop(&sandbox.spec.uid);
        }
        self.workers
            .retain(|_, worker| is_wanted(&worker.uid) || pods.get(&worker.uid).is_some());
    }

    fn start_wanted_pods(&mut self, pods: &Pods) {
        for spec in &self.wanted {
            let worker = self.workers.entry(spec.name.clone());
            let worker = worker.or_insert_with(|| PodWorker {
                uid: spec.uid.clone(),
                ..PodWorker::default()
            });
            if worker.uid == spec.uid
                && let Err(error) = worker.start_if_due(spec, pods)
                && worker.last_error != error.to_string()
            {
                println!("node: cannot run pod {}: {error:#}", spec.name);
                worker.last_error = error.to_string();
            }
        }
    }
}

impl PodWorker {
    fn start_if_due(&mut self, spec: &Arc<PodSpec>, pods: &Pods) -> anyhow::Result<()> {
        if let Some(sandbox) = pods.get(&spec.uid) {
            let Some(exited) = sandbox.exited.filter(|_| !sandbox.is_stopping) else {
                return Ok(());
            };
            if self
                .last_start
                .is_some_and(|start| exited - start > 2 * MAX_BACKOFF)
            {
                self.backoff = Duration::ZERO;
            }
            if exited.elapsed() < self.backoff {
                return Ok(());
            }
            self.backoff = (2 * self.backoff).clamp(INITIAL_BACKOFF, MAX_BACKOFF);
        }
        spec.prepare_volumes()?;
        println!("node: starting pod {}", spec.name);
        self.last_start = Some(Instant::now());
        pods.start(spec)
    }
}

/// Serves the kubelet's health endpoint, which kubeadm checks.
pub(crate) async fn healthz(units: Units) -> anyhow::Result<()> {
    let listener = TcpListener::bind(HEALTHZ).await?;
    loop {
        let (mut stream, _) = listener.accept().await?;
        if units.is_active(KUBELET) {
            let _ = tokio::time::timeout(POLL_INTERVAL, stream.read(&mut [0; 1024])).await;
            let _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nok").await;
        }
    }
}

fn manifests() -> std::io::Result<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(MANIFESTS)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with('.') {
            continue;
        }
        // Skip a manifest that was removed after the directory was listed.
        if let Ok(text) = std::fs::read_to_string(&path) {
            found.insert(path.display().to_string(), text);
        }
    }
    Ok(found)
}
