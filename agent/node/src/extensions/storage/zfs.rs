//! Runs the ZFS commands, and reads the state of the pools from the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{bail, ensure};
use machine_plan::extensions::storage::zfs::{
    DATASET_COLUMNS, Dataset, parse_datasets, parse_importable_pools, parse_last_owner,
};

use super::{COMMAND_TIMEOUT, capture};
use crate::host::programs;

const IMPORT_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the state of each imported pool. Unlike `zpool list`, this does not wait for a failed disk.
pub(super) fn imported_pools() -> BTreeMap<String, String> {
    let entries = std::fs::read_dir("/proc/spl/kstat/zfs")
        .into_iter()
        .flatten()
        .flatten();
    let pools = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let state = std::fs::read_to_string(entry.path().join("state")).ok()?;
        // A scan briefly opens pools under a name that starts with `$`.
        (!name.starts_with('$')).then(|| (name, state.trim().to_owned()))
    });
    pools.collect()
}

pub(super) async fn scan() -> anyhow::Result<BTreeSet<String>> {
    let output = capture("zpool", &["import"], IMPORT_TIMEOUT).await?;
    Ok(parse_importable_pools(&String::from_utf8_lossy(
        &output.stdout,
    )))
}

/// Imports a pool without mounting it. `may_force` decides about a pool with another host ID.
pub(super) async fn import(pool: &str, may_force: impl Fn(u32) -> bool) -> anyhow::Result<()> {
    let mut arguments = vec!["import", "-N", "-o", "cachefile=none", pool];
    let mut output = capture("zpool", &arguments, IMPORT_TIMEOUT).await?;
    let owner = parse_last_owner(&String::from_utf8_lossy(&output.stderr));
    if let Some(owner) = owner {
        if !may_force(owner) {
            bail!(
                "host {owner:08x} has not exported the pool; if that host no longer uses it, set \
                 forceImportFrom: \"{owner:08x}\" for the pool in machine.storage.zfs.pools"
            );
        }
        tracing::info!("taking over pool {pool} from host ID {owner:08x}");
        arguments.insert(1, "-f");
        output = capture("zpool", &arguments, IMPORT_TIMEOUT).await?;
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{}",
        stderr.lines().next().unwrap_or("zpool import failed")
    );
    tracing::info!("imported pool {pool}");
    Ok(())
}

pub(super) async fn list_datasets(pool: &str) -> anyhow::Result<Vec<Dataset>> {
    let arguments = [
        "list",
        "-H",
        "-r",
        "-t",
        "filesystem,volume",
        "-o",
        DATASET_COLUMNS,
        pool,
    ];
    Ok(parse_datasets(
        &programs::run("zfs", &arguments, "", COMMAND_TIMEOUT).await?,
    ))
}

pub(super) async fn load_key(dataset: &str) -> anyhow::Result<()> {
    programs::run("zfs", &["load-key", dataset], "", COMMAND_TIMEOUT)
        .await
        .map(drop)
}

pub(super) async fn mount_all(timeout: Duration) -> anyhow::Result<()> {
    programs::run("zfs", &["mount", "-a"], "", timeout)
        .await
        .map(drop)
}
