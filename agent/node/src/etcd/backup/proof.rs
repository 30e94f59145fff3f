//! Whether a copy is any good: restored into an etcd of its own, which nobody else knows, and read there. It listens on
//! sockets in a folder of root's alone, is in nobody's list of members, and ends with the proof.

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

/// How long a program may take over one: for gigabytes on a slow disk that others use.
const RESTORES: Duration = Duration::from_secs(1200);

/// How long the etcd may take until it answers.
const ANSWERS: Duration = Duration::from_secs(600);
const RETRY: Duration = Duration::from_millis(200);

/// Where nobody listens: it has no peers.
const NOWHERE: &str = "http://localhost:1";

/// The files' names in its folder, which it is started in: a socket's path has 107 bytes at most. etcd 3.6 wants a port in it.
const CLIENTS: &str = "clients.sock:0";
const LOG: &str = "log";

/// What was read.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Proof {
    pub(super) revision: i64,
    pub(super) keys: i64,
    /// Whether the key is there that every cluster has.
    pub(super) begun: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SnapshotStatus {
    revision: i64,
    total_key: i64,
}

/// Restores a copy below `scratch`, and compares what it has with what the copy says of itself.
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
        serde_json::from_str(&told).context("understand etcdutl snapshot status")?;

    durable::make_directory(scratch, 0o700)
        .with_context(|| format!("make {}", scratch.display()))?;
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
    // Whatever it has said: it is not left running.
    let _ = etcd.kill().await;
    let (keys, begun) = read?;
    // A recovery raises the revision by an entry without a key, which etcd gives to nobody and the copy counts.
    ensure!(
        (0..=1).contains(&(told.total_key - keys)),
        "restored, it has {keys} keys, and says that there are {}",
        told.total_key
    );
    Ok(Proof {
        revision: told.revision,
        keys,
        begun,
    })
}

fn start(program: &Path, scratch: &Path) -> anyhow::Result<Child> {
    let log = std::fs::File::create(scratch.join(LOG)).context("make a log")?;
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
    child.with_context(|| format!("start {}", program.display()))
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
        if let Some(status) = etcd.try_wait().context("hear of the restored etcd")? {
            let log = std::fs::read_to_string(scratch.join(LOG)).unwrap_or_default();
            let last = log.lines().last().unwrap_or("nothing");
            bail!("the restored etcd ended ({status}): it said {last}");
        }
        if Instant::now() >= until {
            bail!(
                "the restored etcd does not answer within {} s: {why}",
                ANSWERS.as_secs()
            );
        }
        tokio::time::sleep(RETRY).await;
    }
}
