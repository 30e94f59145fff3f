//! Runs static pods as plain processes. Each pod's only container runs in the node's network and
//! file system, which is equivalent to host networking and host paths. Like real containers, the
//! processes outlive the kubelet. They are restarted as the kubelet would: first at once, then with
//! exponential backoff.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::{clock, image};

const LOGS: &str = "/var/log/pods";

/// The kubelet's restart backoff. It applies from the second restart on and doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// The termination grace period, in seconds, if the manifest sets none.
const DEFAULT_GRACE_SECONDS: u64 = 30;

/// The running pods, keyed by manifest path.
#[derive(Clone, Default)]
pub(crate) struct Pods(Arc<Mutex<BTreeMap<String, Running>>>);

struct Running {
    manifest: String,
    name: String,
    pid: Arc<Mutex<Option<Pid>>>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Pods {
    /// Starts and stops pods to match the manifests. A pod whose manifest changed is stopped now
    /// and started by a later call.
    pub(crate) fn reconcile(&self, wanted: &BTreeMap<String, String>) {
        let mut running = self.lock();
        running.retain(|_, pod| !pod.task.is_finished());
        for (path, pod) in running.iter() {
            if wanted.get(path) != Some(&pod.manifest) && !*pod.stop.borrow() {
                println!("node: stopping pod {}", pod.name);
                pod.stop.send_replace(true);
            }
        }
        for (path, manifest) in wanted {
            if running.contains_key(path) {
                continue;
            }
            match Pod::read(manifest) {
                Ok(pod) => {
                    println!("node: starting pod {}", pod.name);
                    let (stop, stop_requested) = watch::channel(false);
                    let (pid, name) = (Arc::default(), pod.name.clone());
                    let task = tokio::spawn(pod.run(Arc::clone(&pid), stop_requested));
                    let manifest = manifest.clone();
                    let pod = Running {
                        manifest,
                        name,
                        pid,
                        stop,
                        task,
                    };
                    running.insert(path.clone(), pod);
                }
                Err(error) => println!("node: cannot run {path}: {error:#}"),
            }
        }
    }

    pub(crate) fn signal(&self, name: &str, signal: Signal) {
        for pod in self.lock().values().filter(|pod| pod.name == name) {
            if let Some(pid) = *locked(&pod.pid) {
                // Ignore the error if the process has just exited.
                let _ = kill_process(pid, signal);
            }
        }
    }

    /// Stops all pods at once, each within its grace period.
    pub(crate) async fn stop_all(&self) {
        let all = std::mem::take(&mut *self.lock());
        for pod in all.values() {
            pod.stop.send_replace(true);
        }
        for pod in all.into_values() {
            let _ = pod.task.await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Running>> {
        locked(&self.0)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Pod {
    name: String,
    command: Vec<String>,
    folders: Vec<String>,
    logs: PathBuf,
    grace: Duration,
}

impl Pod {
    fn read(manifest: &str) -> anyhow::Result<Self> {
        let pod: Value = serde_saphyr::from_str(manifest)?;
        let text = |at: &str| pod.pointer(at).and_then(Value::as_str).unwrap_or_default();
        let host_network = pod.pointer("/spec/hostNetwork") == Some(&Value::Bool(true));
        ensure!(host_network, "only pods with hostNetwork are supported");
        let words = pod.pointer("/spec/containers/0/command");
        let words = words
            .and_then(Value::as_array)
            .context("the container has no command")?;
        let words = words.iter().filter_map(Value::as_str);
        let command = words.map(image::resolve);
        let mut folders = Vec::new();
        let volumes = pod.pointer("/spec/volumes").and_then(Value::as_array);
        for volume in volumes.into_iter().flatten() {
            let at = |at: &str| volume.pointer(at).and_then(Value::as_str);
            let path = at("/hostPath/path").context("only hostPath volumes are supported")?;
            match at("/hostPath/type") {
                Some("DirectoryOrCreate") => folders.push(path.to_owned()),
                _ => ensure!(Path::new(path).exists(), "{path} is missing"),
            }
        }
        let name = text("/metadata/name").to_owned();
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
        let (host, uid) = (host.trim(), text("/metadata/uid"));
        let folder = format!("kube-system_{name}-{host}_{uid}");
        let grace = pod.pointer("/spec/terminationGracePeriodSeconds");
        let grace = grace
            .and_then(Value::as_u64)
            .unwrap_or(DEFAULT_GRACE_SECONDS);
        Ok(Self {
            command: command.collect(),
            folders,
            logs: Path::new(LOGS).join(folder).join(&name),
            grace: Duration::from_secs(grace),
            name,
        })
    }

    async fn run(self, pid: Arc<Mutex<Option<Pid>>>, mut stop: watch::Receiver<bool>) {
        let (mut backoff, mut restarts) = (Duration::ZERO, 0_u32);
        loop {
            let started = Instant::now();
            match self.run_once(restarts, &pid, &mut stop).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => println!("node: cannot run pod {}: {error:#}", self.name),
            }
            if started.elapsed() > 2 * MAX_BACKOFF {
                backoff = Duration::ZERO;
            }
            tokio::select! {
                () = tokio::time::sleep(backoff) => {}
                _ = stop.wait_for(|stop| *stop) => return,
            }
            backoff = (2 * backoff).clamp(INITIAL_BACKOFF, MAX_BACKOFF);
            restarts += 1;
        }
    }

    // Runs the container once. Returns `true` if it was stopped on request, and `false` if it
    // exited.
    async fn run_once(
        &self,
        restarts: u32,
        pid: &Mutex<Option<Pid>>,
        stop: &mut watch::Receiver<bool>,
    ) -> anyhow::Result<bool> {
        for folder in &self.folders {
            std::fs::create_dir_all(folder)?;
        }
        std::fs::create_dir_all(&self.logs)?;
        let [program, arguments @ ..] = self.command.as_slice() else {
            anyhow::bail!("the container's command is empty");
        };
        let mut child = Command::from(clock::command(program))
            .args(arguments)
            .env_clear()
            // kubeadm's manifests name binaries without a path, and rely on the container image's
            // PATH.
            .env("PATH", "/opt/kubernetes:/usr/sbin:/usr/bin")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("start {program}"))?;
        clock::resume(child.id())?;
        *locked(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let log = self.logs.join(format!("{restarts}.log"));
        let log = File::options().create(true).append(true).open(log)?;
        if let (Some(out), Some(err)) = (child.stdout.take(), child.stderr.take()) {
            tokio::spawn(write_cri_log(out, "stdout", log.try_clone()?));
            tokio::spawn(write_cri_log(err, "stderr", log));
        }
        let stop_requested = tokio::select! {
            ended = child.wait() => {
                println!("node: pod {} ended: {}", self.name, ended?);
                false
            }
            _ = stop.wait_for(|stop| *stop) => true,
        };
        if stop_requested {
            if let Some(pid) = *locked(pid) {
                let _ = kill_process(pid, Signal::TERM);
            }
            if tokio::time::timeout(self.grace, child.wait())
                .await
                .is_err()
            {
                println!("node: killing pod {} after its grace period", self.name);
                child.kill().await?;
            }
        }
        *locked(pid) = None;
        Ok(stop_requested)
    }
}

/// Writes a stream to the log in the CRI format: timestamp, stream name, full or partial flag, and
/// text.
async fn write_cri_log(stream: impl AsyncRead + Unpin, name: &str, mut log: File) {
    let mut lines = BufReader::new(stream).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let _ = writeln!(log, "{} {name} F {line}", jiff::Timestamp::now());
    }
}
