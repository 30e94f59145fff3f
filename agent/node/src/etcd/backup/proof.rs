//! Verifies a snapshot by restoring it into a temporary etcd and reading from that. The temporary
//! etcd listens only on Unix sockets in a root-only directory, belongs to no cluster, and is killed
//! afterwards.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use tokio::process::{Child, Command};
use tokio::time::Instant;

use crate::durable;
use crate::etcd::cluster::scratch;
use crate::host::programs;

/// The timeout for each `etcdutl` command. It allows for several gigabytes on a slow, shared disk.
const RESTORES: Duration = Duration::from_secs(1200);

/// How long to wait for the temporary etcd to respond.
const ANSWERS: Duration = Duration::from_secs(600);
const RETRY: Duration = Duration::from_millis(200);

/// A placeholder peer URL on which nothing listens. The temporary etcd has no peers.
const NOWHERE: &str = "http://localhost:1";

/// The client socket, relative to etcd's working directory because socket paths are limited to 107
/// bytes. etcd 3.6 requires a port in the name.
const CLIENTS: &str = "clients.sock:0";
const LOG: &str = "log";

/// The facts that were read from a restored snapshot.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Proof {
    pub(super) revision: i64,
    pub(super) keys: i64,
    /// Whether the snapshot contains the key that every Kubernetes cluster has.
    pub(super) begun: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SnapshotStatus {
    revision: i64,
    total_key: i64,
}

/// Restores a snapshot below `scratch`, and checks that the restored key count matches `etcdutl
/// snapshot status`.
pub(super) async fn prove(
    at: &Path,
    copy: &Path,
    scratch: &Path,
    first_key: &str,
) -> anyhow::Result<Proof> {
    let etcdutl = at.join("etcdutl").display().to_string();
    let copy = copy.display().to_string();
    let told = ["snapshot", "status", &copy, "--write-out=json"];
    let told = programs::run(&etcdutl, &told, "", RESTORES).await?;
    let told: SnapshotStatus =
        serde_json::from_str(&told).context("cannot parse the output of etcdutl snapshot status")?;

    durable::make_directory(scratch, 0o700)
        .with_context(|| format!("cannot create {}", scratch.display()))?;
    let data = format!("--data-dir={}", scratch.join("data").display());
    let restore = [
        "snapshot",
        "restore",
        &copy,
        &data,
        "--name=proof",
        &format!("--initial-cluster=proof={NOWHERE}"),
        &format!("--initial-advertise-peer-urls={NOWHERE}"),
        "--initial-cluster-token=proof",
    ];
    programs::run(&etcdutl, &restore, "", RESTORES).await?;

    let mut etcd = start(&at.join("etcd"), scratch)?;
    let read = read(&mut etcd, scratch, told.revision, first_key).await;
    // Stop the temporary etcd whether or not the read succeeded.
    let _ = etcd.kill().await;
    let (keys, begun) = read?;
    // After a recovery, the snapshot counts one extra entry that only bumps the revision. That
    // entry has no key, so etcd never returns it.
    ensure!(
        (0..=1).contains(&(told.total_key - keys)),
        "the restored etcd has {keys} keys, but the snapshot's status reports {}",
        told.total_key
    );
    Ok(Proof {
        revision: told.revision,
        keys,
        begun,
    })
}

fn start(program: &Path, scratch: &Path) -> anyhow::Result<Child> {
    let log = std::fs::File::create(scratch.join(LOG)).context("cannot create the log file for the restored etcd")?;
    let child = Command::new(program)
        .current_dir(scratch)
        .args([
            "--name=proof",
            "--data-dir=data",
            &format!("--listen-client-urls=unix://{CLIENTS}"),
            &format!("--advertise-client-urls=unix://{CLIENTS}"),
            "--listen-peer-urls=unix://peers.sock:0",
            &format!("--initial-advertise-peer-urls={NOWHERE}"),
            &format!("--initial-cluster=proof={NOWHERE}"),
            "--log-level=warn",
        ])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .kill_on_drop(true)
        .spawn();
    child.with_context(|| format!("cannot start {}", program.display()))
}

async fn read(
    etcd: &mut Child,
    scratch: &Path,
    revision: i64,
    first_key: &str,
) -> anyhow::Result<(i64, bool)> {
    let until = Instant::now() + ANSWERS;
    loop {
        let answer = scratch::read(&scratch.join(CLIENTS), revision, first_key).await;
        let why = match answer {
            Ok(read) => return Ok(read),
            Err(why) => why,
        };
        if let Some(status) = etcd.try_wait().context("cannot check whether the restored etcd is still running")? {
            let log = std::fs::read_to_string(scratch.join(LOG)).unwrap_or_default();
            let last = log.lines().last().unwrap_or("nothing");
            bail!("the restored etcd exited ({status}); last log line: {last}");
        }
        if Instant::now() >= until {
            bail!(
                "the restored etcd did not respond within {} s: {why}",
                ANSWERS.as_secs()
            );
        }
        tokio::time::sleep(RETRY).await;
    }
}
