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
const ETCDUTL_TIMEOUT: Duration = Duration::from_secs(1200);

/// How long to wait for the temporary etcd to respond.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A placeholder peer URL on which nothing listens. The temporary etcd has no peers.
const UNUSED_PEER_URL: &str = "http://localhost:1";

/// The client socket, relative to etcd's working directory because socket paths are limited to 107
/// bytes. etcd 3.6 requires a port in the name.
const CLIENT_SOCKET: &str = "clients.sock:0";
const LOG_FILE: &str = "log";

/// The facts that were read from a restored snapshot.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RestoredSnapshotInfo {
    pub(super) revision: i64,
    pub(super) keys: i64,
    /// Whether the snapshot contains the key that every Kubernetes cluster has.
    pub(super) has_cluster_data: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SnapshotStatus {
    revision: i64,
    total_key: i64,
}

/// Restores a snapshot below `scratch`, and checks that the restored key count matches `etcdutl
/// snapshot status`.
pub(super) async fn verify_snapshot(
    binary_dir: &Path,
    snapshot: &Path,
    scratch: &Path,
    first_key: &str,
) -> anyhow::Result<RestoredSnapshotInfo> {
    let etcdutl = binary_dir.join("etcdutl").display().to_string();
    let snapshot = snapshot.display().to_string();
    let status = ["snapshot", "status", &snapshot, "--write-out=json"];
    let status = programs::run(&etcdutl, &status, "", ETCDUTL_TIMEOUT).await?;
    let status: SnapshotStatus = serde_json::from_str(&status)
        .context("cannot parse the output of etcdutl snapshot status")?;

    durable::make_directory(scratch, 0o700).with_context(|| {
        format!(
            "cannot create {} for the test restore of the etcd snapshot",
            scratch.display()
        )
    })?;
    let data = format!("--data-dir={}", scratch.join("data").display());
    let restore = [
        "snapshot",
        "restore",
        &snapshot,
        &data,
        "--name=proof",
        &format!("--initial-cluster=proof={UNUSED_PEER_URL}"),
        &format!("--initial-advertise-peer-urls={UNUSED_PEER_URL}"),
        "--initial-cluster-token=proof",
    ];
    programs::run(&etcdutl, &restore, "", ETCDUTL_TIMEOUT).await?;

    let mut etcd = start_temporary_etcd(&binary_dir.join("etcd"), scratch)?;
    let read = read_when_ready(&mut etcd, scratch, status.revision, first_key).await;
    // Stop the temporary etcd whether or not the read succeeded.
    let _ = etcd.kill().await;
    let (keys, has_cluster_data) = read?;
    // After a recovery, the snapshot counts one extra entry that only bumps the revision. That
    // entry has no key, so etcd never returns it.
    ensure!(
        (0..=1).contains(&(status.total_key - keys)),
        "after a test restore, the restored etcd has {keys} keys, but the snapshot's status reports {}",
        status.total_key
    );
    Ok(RestoredSnapshotInfo {
        revision: status.revision,
        keys,
        has_cluster_data,
    })
}

fn start_temporary_etcd(program: &Path, scratch: &Path) -> anyhow::Result<Child> {
    let log = std::fs::File::create(scratch.join(LOG_FILE))
        .context("cannot create the log file for the temporary etcd that verifies the snapshot")?;
    let child = Command::new(program)
        .current_dir(scratch)
        .args([
            "--name=proof",
            "--data-dir=data",
            &format!("--listen-client-urls=unix://{CLIENT_SOCKET}"),
            &format!("--advertise-client-urls=unix://{CLIENT_SOCKET}"),
            "--listen-peer-urls=unix://peers.sock:0",
            &format!("--initial-advertise-peer-urls={UNUSED_PEER_URL}"),
            &format!("--initial-cluster=proof={UNUSED_PEER_URL}"),
            "--log-level=warn",
        ])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .kill_on_drop(true)
        .spawn();
    child.with_context(|| format!("cannot start {}", program.display()))
}

async fn read_when_ready(
    etcd: &mut Child,
    scratch: &Path,
    revision: i64,
    first_key: &str,
) -> anyhow::Result<(i64, bool)> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        let response = scratch::count_keys_and_check_key_exists(
            &scratch.join(CLIENT_SOCKET),
            revision,
            first_key,
        )
        .await;
        let why = match response {
            Ok(read) => return Ok(read),
            Err(why) => why,
        };
        if let Some(status) = etcd.try_wait().context(
            "cannot check whether the temporary etcd that verifies the snapshot is still running",
        )? {
            let log = std::fs::read_to_string(scratch.join(LOG_FILE)).unwrap_or_default();
            let last = log.lines().last().unwrap_or("nothing");
            bail!(
                "the temporary etcd that verifies the snapshot exited ({status}); last log line: {last}"
            );
        }
        if Instant::now() >= deadline {
            bail!(
                "the temporary etcd that verifies the snapshot did not respond within {} s: {why}",
                STARTUP_TIMEOUT.as_secs()
            );
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
