//! Mocks containerd by running static pods as plain processes. Each pod's only container runs in the
//! node's network and file system, which is equivalent to host networking and host paths. Like real
//! containers, the processes outlive the kubelet, and only the kubelet restarts them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};

use crate::manifest::PodSpec;
use crate::{clock, image};

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The sandboxes that have not been stopped, keyed by pod UID.
#[derive(Clone, Default)]
pub(crate) struct Pods(Arc<Mutex<BTreeMap<String, Sandbox>>>);

/// A pod's sandbox with its latest container. The sandbox remains when the container exits.
#[derive(Clone)]
pub(crate) struct Sandbox {
    pub(crate) spec: Arc<PodSpec>,
    pub(crate) attempt: u32,
    pub(crate) started: SystemTime,
    /// The container's process, until the process exits.
    pub(crate) pid: Option<Pid>,
    pub(crate) exited: Option<Instant>,
    pub(crate) is_stopping: bool,
}

impl Pods {
    pub(crate) fn list(&self) -> Vec<Sandbox> {
        self.lock().values().cloned().collect()
    }

    pub(crate) fn get(&self, uid: &str) -> Option<Sandbox> {
        self.lock().get(uid).cloned()
    }

    /// Starts the pod's next container, and creates the sandbox if there is none.
    pub(crate) fn start(&self, spec: &Arc<PodSpec>) -> anyhow::Result<()> {
        let (attempt, log) = create_next_log(&spec.log_directory())?;
        let child = spawn(spec, log);
        let pid = child.as_ref().ok().and_then(Child::id);
        let sandbox = Sandbox {
            spec: Arc::clone(spec),
            attempt,
            started: SystemTime::now(),
            pid: pid.and_then(|id| Pid::from_raw(id.cast_signed())),
            exited: child.is_err().then(Instant::now),
            is_stopping: false,
        };
        self.lock().insert(spec.uid.clone(), sandbox);
        let (mut child, pods, spec) = (child?, self.clone(), Arc::clone(spec));
        tokio::spawn(async move {
            if let Ok(status) = child.wait().await {
                println!("node: pod {} ended: {status}", spec.name);
            }
            if let Some(sandbox) = pods.lock().get_mut(&spec.uid) {
                (sandbox.pid, sandbox.exited) = (None, Some(Instant::now()));
            }
        });
        Ok(())
    }

    /// Stops a pod's container and sandbox in the background, unless the pod is already stopping.
    pub(crate) fn request_stop(&self, uid: &str) {
        let mut all = self.lock();
        let Some(sandbox) = all.get_mut(uid).filter(|sandbox| !sandbox.is_stopping) else {
            return;
        };
        sandbox.is_stopping = true;
        println!("node: stopping pod {}", sandbox.spec.name);
        let (pods, spec) = (self.clone(), Arc::clone(&sandbox.spec));
        tokio::spawn(async move { pods.stop_sandbox(&spec.uid, spec.grace).await });
    }

    pub(crate) async fn stop_sandbox(&self, uid: &str, grace: Duration) {
        self.stop_container(uid, grace).await;
        self.lock().remove(uid);
    }

    /// Sends SIGTERM to a pod's container, sends SIGKILL after `grace`, and waits for the exit.
    pub(crate) async fn stop_container(&self, uid: &str, grace: Duration) {
        let current = || self.get(uid)?.pid;
        let Some(pid) = current() else { return };
        let exit = || async {
            while current() == Some(pid) {
                tokio::time::sleep(EXIT_POLL_INTERVAL).await;
            }
        };
        // Ignore the errors if the process has just exited.
        let _ = kill_process(pid, Signal::TERM);
        if tokio::time::timeout(grace, exit()).await.is_err() {
            println!("node: killing pod {uid} after its grace period");
            let _ = kill_process(pid, Signal::KILL);
            exit().await;
        }
    }

    pub(crate) fn signal(&self, name: &str, signal: Signal) {
        let named = self.list().into_iter().filter(|pod| pod.spec.name == name);
        for pid in named.filter_map(|pod| pod.pid) {
            // Ignore the error if the process has just exited.
            let _ = kill_process(pid, signal);
        }
    }

    /// Stops all pods at once, each within its grace period.
    pub(crate) async fn stop_all(&self) {
        for sandbox in self.list() {
            self.request_stop(&sandbox.spec.uid);
        }
        while !self.list().is_empty() {
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Sandbox>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Creates the log of a container's next attempt. As in kubelet's `calcRestartCountByLogDir`, the
/// numbers continue after a reboot.
fn create_next_log(directory: &Path) -> std::io::Result<(u32, File)> {
    std::fs::create_dir_all(directory)?;
    let files = std::fs::read_dir(directory)?.flatten();
    let attempts = files.filter_map(|file| file.path().file_stem()?.to_str()?.parse::<u32>().ok());
    let attempt = attempts.max().map_or(0, |last| last + 1);
    let path = directory.join(format!("{attempt}.log"));
    Ok((
        attempt,
        File::options().create(true).append(true).open(path)?,
    ))
}

fn spawn(spec: &PodSpec, log: File) -> anyhow::Result<Child> {
    let mut words = spec.command.iter().map(|word| image::resolve(word));
    let program = words.next().context("the container's command is empty")?;
    let mut child = Command::from(clock::command(&program))
        .args(words)
        .env_clear()
        .env("PATH", "/opt/kubernetes:/usr/sbin:/usr/bin")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("start {program}"))?;
    clock::resume(child.id())?;
    if let (Some(out), Some(err)) = (child.stdout.take(), child.stderr.take()) {
        tokio::spawn(write_cri_log(out, "stdout", log.try_clone()?));
        tokio::spawn(write_cri_log(err, "stderr", log));
    }
    Ok(child)
}

/// Writes a stream to the log in the CRI format: timestamp, stream name, full or partial flag, and
/// text.
async fn write_cri_log(stream: impl AsyncRead + Unpin, name: &str, mut log: File) {
    let mut lines = BufReader::new(stream).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        // Like containerd, write each line in one call.
        let line = format!("{} {name} F {line}\n", jiff::Timestamp::now());
        let _ = log.write_all(line.as_bytes());
    }
}
