//! Shared helpers for tests that run real processes. The helpers never synchronize by sleeping:
//! every wait is for a condition and has a deadline.

#![allow(
    clippy::unwrap_used,
    reason = "test-only code, in which a panic is the way to report a failure"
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
pub mod extensions;
#[cfg(test)]
pub(crate) mod external_etcd;
#[cfg(test)]
pub(crate) mod joiner;
#[cfg(test)]
pub(crate) mod space;
#[cfg(test)]
pub(crate) mod tpm;

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use machine_plan::formats::digest::digest;
use rand::RngExt;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use serde_json::json;

/// Returns the Kubernetes version under test. It matches the Kubernetes binaries that the tests
/// run, which may be an older minor version.
pub fn kubernetes_version() -> String {
    let newest = machine_config::KubernetesVersion::NEWEST;
    std::env::var("KUBERNETES_VERSION").unwrap_or_else(|_| newest.to_string())
}

/// Asserts that a page under `docs/` has `text` between the marker comments of the named section.
/// With `UPDATE=1`, rewrites the section instead.
pub fn assert_docs_section(page: &str, section: &str, text: &str) {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let (path, begin) = (
        docs.join(page),
        format!("<!-- {section}: made by a test -->\n"),
    );
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(&begin).unwrap();
    let (found, after) = rest.split_once("<!-- end -->").unwrap();
    if found != text && std::env::var_os("UPDATE").is_some() {
        let page = format!("{before}{begin}{text}<!-- end -->{after}");
        return crate::durable::write_atomically(&path, page.as_bytes(), 0o644).unwrap();
    }
    assert_eq!(
        found, text,
        "the docs are out of date; run this test with UPDATE=1 to regenerate them"
    );
}

/// Returns an unused port on 127.0.0.1 that has not been returned to this process before.
///
/// The port is below `ip_local_port_range`, so the kernel cannot assign it to another socket before
/// the test binds it. It never starts with the digits of an etcd default port, because tests
/// replace those ports by string substitution.
pub fn free_port() -> u16 {
    static GIVEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let mut given = GIVEN.lock().unwrap();
    let mut free =
        |port: &u16| given.insert(*port) && TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let tries = std::iter::repeat_with(|| rand::rng().random_range(24_000..32_000));
    tries.take(1000).find(&mut free).unwrap()
}

/// A temporary directory that is removed when the test ends. If the test fails, the directory is
/// kept and its path is printed.
pub struct Scratch(Option<tempfile::TempDir>);

impl Scratch {
    #[expect(
        clippy::new_without_default,
        reason = "the constructor creates a directory"
    )]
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
            eprintln!(
                "kept the test directory for debugging: {}",
                folder.keep().display()
            );
        }
    }
}

/// A child process that is killed on drop.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts the command with stdout and stderr redirected to `log`.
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

    /// Panics with the last lines of the log if the process has exited.
    pub fn assert_running(&mut self) {
        if let Some(status) = self.child.try_wait().unwrap() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(15)..].join("\n");
            panic!("{} exited with {status}:\n{tail}", self.log.display());
        }
    }

    pub fn has_exited(&mut self) -> bool {
        self.result().is_some()
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn result(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Returns the process's stdout and stderr so far.
    pub fn log_text(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Kills the process and waits for it to exit.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends a signal. For `SIGSTOP`, waits until the process has stopped: its threads stop one at
    /// a time, and on a busy machine the last threads could otherwise still respond to requests.
    pub fn signal(&self, signal: Signal) {
        let id = i32::try_from(self.child.id()).unwrap();
        let id = Pid::from_raw(id).unwrap();
        kill_process(id, signal).unwrap();
        if signal == Signal::STOP {
            // `NOWAIT` leaves the exit status for a later `wait`.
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

/// Awaits `future`, and panics if it does not finish within `limit`.
pub async fn within<T>(limit: Duration, what: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(limit, future)
        .await
        .unwrap_or_else(|_| panic!("{what}: timed out after {} s", limit.as_secs()))
}

/// Polls until `condition` is true. Panics after 60 seconds.
pub async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    within(Duration::from_secs(60), what, polling).await;
}

/// Builds a release manifest with a `/usr` part, a kernel part, and the Kubernetes and etcd
/// versions under test.
pub fn manifest(version: &str, usr: &[u8], kernel: &[u8]) -> Vec<u8> {
    let part = |name: &str, content: &[u8], to| json!({ "name": name, "bytes": content.len(), "sha256": digest(content), "to": to });
    let id = "8484680c-9521-48c6-9c11-b0720656f69e";
    let manifest = json!({
        "format": 1, "product": "machined", "architecture": machine_config::Architecture::NATIVE, "version": version,
        "kubernetes": kubernetes_version(),
        "etcd": format!("v3.{}.1", machine_plan::upgrade::minor_versions::DEFAULT_EMBEDDED_ETCD_MINOR),
        "parts": [
            part("usr", usr, json!({ "partition": { "type": id, "name": "usr", "id": id } })),
            part("kernel.efi", kernel, json!({ "file": "EFI/machined/1.efi" })),
        ],
        "start": { "image": "EFI/machined/1.efi", "arguments": "quiet" },
    });
    manifest.to_string().into_bytes()
}
