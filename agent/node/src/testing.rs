//! What tests against real processes share. Nothing here sleeps to get in step:
//! waits are for something, and have a deadline.

#![allow(
    clippy::unwrap_used,
    missing_docs,
    reason = "for tests alone, which say what fails by failing"
)]

pub mod api_server;
pub mod backups;
pub mod cluster;
#[cfg(test)]
pub(crate) mod control_plane;
#[cfg(test)]
pub(crate) mod disk;
#[cfg(test)]
pub(crate) mod etcdutl;
#[cfg(test)]
pub(crate) mod external_etcd;
#[cfg(test)]
pub(crate) mod joiner;
#[cfg(test)]
pub(crate) mod space;

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use machine_plan::digest::digest;
use rand::RngExt;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::json;

/// The Kubernetes that the tests are about: that of the programs beside them, which may be an older minor.
pub fn kubernetes_version() -> String {
    let newest = machine_config::KubernetesVersion::NEWEST;
    std::env::var("KUBERNETES_VERSION").unwrap_or_else(|_| newest.to_string())
}

/// A page of the manual has this text, between two lines that say so.
pub fn stands_in_the_manual(page: &str, what: &str, text: &str) {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let (path, begin) = (
        docs.join(page),
        format!("<!-- {what}: made by a test -->\n"),
    );
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(&begin).unwrap();
    let (found, after) = rest.split_once("<!-- end -->").unwrap();
    if found != text && std::env::var_os("UPDATE").is_some() {
        let page = format!("{before}{begin}{text}<!-- end -->{after}");
        return crate::durable::replace(&path, page.as_bytes(), 0o644).unwrap();
    }
    assert_eq!(found, text, "UPDATE=1 writes it");
}

/// A port of 127.0.0.1 that nobody has. It is none that the kernel would give somebody else before it is used
/// (`ip_local_port_range` begins above), and none that this test was given before. None begins as etcd's own do, which are
/// replaced in texts.
pub fn free_port() -> u16 {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock().unwrap();
    let mut free =
        |port: &u16| given.insert(*port) && TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let tries = std::iter::repeat_with(|| rand::rng().random_range(24_000..32_000));
    tries.take(1000).find(&mut free).unwrap()
}

/// A folder that goes with the test, unless the test fails: then it stays and
/// its place is printed.
pub struct Scratch(Option<tempfile::TempDir>);

impl Scratch {
    #[expect(clippy::new_without_default, reason = "it makes a folder")]
    pub fn new() -> Self {
        let folder = tempfile::Builder::new().prefix("machined-test-").tempdir();
        Self(Some(folder.unwrap()))
    }

    pub fn path(&self) -> &Path {
        self.0.as_ref().unwrap().path()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Some(folder) = self.0.take()
            && std::thread::panicking()
        {
            eprintln!("kept for reading: {}", folder.keep().display());
        }
    }
}

/// A process that is gone when this is.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts it with its output in `log`.
    pub fn start(command: &mut Command, log: PathBuf) -> Self {
        let out = File::create(&log).unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(out.try_clone().unwrap())
            .stderr(out)
            .spawn()
            .unwrap_or_else(|e| panic!("cannot start {command:?}: {e}"));
        Self { child, log }
    }

    /// Fails the test with the log's end if it has stopped by itself.
    pub fn must_run(&mut self) {
        if let Some(status) = self.child.try_wait().unwrap() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(15)..].join("\n");
            panic!("{} ended with {status}:\n{tail}", self.log.display());
        }
    }

    /// Whether it has ended by itself.
    pub fn ended(&mut self) -> bool {
        self.result().is_some()
    }

    /// How it has ended by itself.
    pub fn result(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// What it has said so far.
    pub fn said(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Ends it at once.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends it a signal. One that stops it has done so before this returns: its threads are
    /// stopped one by one, and on a busy machine the last ones could still answer.
    pub fn signal(&self, signal: Signal) {
        let id = i32::try_from(self.child.id()).unwrap();
        let id = Pid::from_raw(id).unwrap();
        kill_process(id, signal).unwrap();
        if signal == Signal::STOP {
            // Its end is left for whoever waits for that.
            let either = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(id), either).unwrap();
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The result, or a failed test after this long.
pub async fn within<T>(limit: Duration, what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(limit, future)
        .await
        .unwrap_or_else(|_| panic!("{what}: not within {} s", limit.as_secs()))
}

/// Waits for what another process does in its own time.
pub async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let asked = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    within(Duration::from_secs(60), what, asked).await;
}

/// Of a release with these two parts, and the Kubernetes and etcd of the tests.
pub fn manifest(version: &str, usr: &[u8], kernel: &[u8]) -> Vec<u8> {
    let part = |name: &str, content: &[u8], to| json!({ "name": name, "bytes": content.len(), "sha256": digest(content), "to": to });
    let id = "8484680c-9521-48c6-9c11-b0720656f69e";
    let manifest = json!({
        "format": 1, "product": "machined", "architecture": "x86-64", "version": version,
        "kubernetes": kubernetes_version(),
        "etcd": format!("v3.{}.1", machine_plan::render::EMBEDDED_ETCD),
        "parts": [
            part("usr", usr, json!({ "partition": { "type": id, "name": "usr", "id": id } })),
            part("kernel.efi", kernel, json!({ "file": "EFI/machined/1.efi" })),
        ],
        "start": { "image": "EFI/machined/1.efi", "arguments": "quiet" },
    });
    manifest.to_string().into_bytes()
}
