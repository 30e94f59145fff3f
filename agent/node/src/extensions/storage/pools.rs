//! Imports, unlocks and mounts the machine's ZFS pools, and keeps their missing paths blocked.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use machine_config::types::is_pool_mount_path;
use machine_plan::extensions::storage::zfs::{ZfsPlan, ZfsRecord};
use machine_plan::extensions::storage::{StorageProblem, StorageReport};

use super::{COMMAND_TIMEOUT, guards, zfs};
use crate::durable;
use crate::extensions::records::{read_json, write_json};
use crate::host::programs;

const RECORD_FILE: &str = "/var/lib/machined/zfs.json";
const HOST_ID_FILE: &str = "/etc/hostid";
/// The file from which an earlier release takes its host ID after a rollback.
const ROLLBACK_HOST_ID_FILE: &str = "/var/lib/zfs/hostid";
/// The pools that this boot's only scan has found. A later scan would also find pools on pods' volumes.
const SCAN_FILE: &str = "/run/machined-extensions/zfs-scan.json";

/// kubelet is paused while this unit is active, which is for at most 35 s.
const PAUSE_UNIT: &str = "machined-kubelet-pause.service";
/// Leaves time to block the paths again before [`PAUSE_UNIT`] ends.
const PAUSED_MOUNT_TIMEOUT: Duration = Duration::from_secs(25);
/// The time for containerd to finish the requests that kubelet sent before its pause.
const REQUEST_DRAIN_TIME: Duration = Duration::from_secs(2);

const IMPORT_HINT: &str =
    "attach the pool's disks; to give the pool up, move it to machine.storage.zfs.ignoredPools";
const MOUNT_HINT: &str = "load the dataset's key, set its canmount to noauto, or correct \
                          mountPaths; then run machinectl service restart machined-storage";
const SUSPENDED_HINT: &str =
    "attach the pool's disks; then run zpool clear from a privileged pod, or reboot the machine";

#[derive(Default)]
pub(super) struct PoolMonitor {
    plan: ZfsPlan,
    record: ZfsRecord,
    /// Set if the stored record was damaged, so that the machine may not know of an absent pool.
    record_problem: Option<StorageProblem>,
    has_started: bool,
    /// The pools that have been imported since the monitor started. Only an operator removes such a pool.
    seen: BTreeSet<String>,
    /// The last error of each pool.
    errors: BTreeMap<String, String>,
    /// The paths that were missing at the previous check.
    missing: BTreeSet<String>,
    /// The paths of the last attempt to mount. The same attempt is not repeated, because it pauses kubelet.
    attempted: BTreeSet<String>,
    mount_error: Option<String>,
}

impl PoolMonitor {
    pub(super) fn new(mut plan: ZfsPlan) -> Self {
        for paths in plan.pools.values_mut() {
            *paths = paths.iter().filter_map(|path| guardable(path)).collect();
        }
        let (mut record, record_problem) = load_record(Path::new(RECORD_FILE));
        record.pools.retain(|name, _| !plan.ignored.contains(name));
        record
            .own_host_ids
            .extend(read_host_id(ROLLBACK_HOST_ID_FILE));
        Self {
            plan,
            record,
            record_problem,
            ..Self::default()
        }
    }

    pub(super) async fn check(&mut self) -> anyhow::Result<StorageReport> {
        let is_first = !self.has_started;
        // The ID stays until the next boot, because imported pools keep the ID of their import.
        if read_host_id(HOST_ID_FILE).is_none() {
            write_host_id(HOST_ID_FILE, self.plan.host_id)?;
        }
        let has_imported = self.import_pools().await;
        self.has_started = true;
        let mut mountable = BTreeSet::new();
        for (pool, state) in zfs::imported_pools() {
            if state != "SUSPENDED" && !self.plan.ignored.contains(&pool) {
                match self.unlock_and_record(&pool).await {
                    Ok(paths) => mountable.extend(paths),
                    Err(error) => self.note_error(&pool, &error),
                }
            }
        }
        self.save();
        // An operator's `zfs create` or `zfs destroy` leaves a dataset unmounted for a moment.
        let is_urgent = is_first || has_imported;
        let missing = self.missing_paths(|_| true)?;
        mountable
            .retain(|path| missing.contains(path) && (is_urgent || self.missing.contains(path)));
        if has_imported || (!mountable.is_empty() && mountable != self.attempted) {
            let mounted = self.mount_datasets(mountable).await;
            self.mount_error = mounted.err().map(|error| format!("{error:#}"));
        }
        self.guard_and_report(is_urgent)
    }

    fn note_error(&mut self, pool: &str, error: &anyhow::Error) {
        self.errors.insert(pool.to_owned(), format!("{error:#}"));
    }

    /// Returns whether a pool has been imported.
    async fn import_pools(&mut self) -> bool {
        let mut wanted = self.plan.expected_pools(&self.record);
        if !self.has_started {
            match scan_once().await {
                Ok(found) => wanted.extend(found),
                Err(error) => tracing::warn!("cannot scan for ZFS pools: {error:#}"),
            }
        }
        let (imported, mut has_imported) = (zfs::imported_pools(), false);
        wanted.retain(|pool| !imported.contains_key(pool) && !self.plan.ignored.contains(pool));
        for pool in wanted {
            if self.seen.contains(&pool) {
                let why = "it was exported or destroyed; machinectl service restart machined-storage imports it again";
                self.errors.insert(pool, why.to_owned());
                continue;
            }
            let result = zfs::import(&pool, |owner| {
                self.plan.may_force(&self.record, &pool, owner)
            })
            .await;
            match result {
                Ok(()) => {
                    has_imported = true;
                    self.record.pools.entry(pool).or_default();
                    self.save();
                }
                Err(error) => self.note_error(&pool, &error),
            }
        }
        has_imported
    }

    /// Loads a pool's keys and records its mount points. Returns the mount points of unlocked datasets.
    async fn unlock_and_record(&mut self, pool: &str) -> anyhow::Result<Vec<String>> {
        let mut datasets = zfs::list_datasets(pool).await?;
        self.seen.insert(pool.to_owned());
        self.errors.remove(pool);
        let mut has_unlocked = false;
        for dataset in datasets
            .iter()
            .filter(|one| one.is_locked && one.has_key_location)
        {
            match zfs::load_key(&dataset.name).await {
                Ok(()) => has_unlocked = true,
                Err(error) => self.note_error(
                    pool,
                    &error.context(format!("cannot load the key of {}", dataset.name)),
                ),
            }
        }
        if has_unlocked {
            datasets = zfs::list_datasets(pool).await?;
        }
        let (mut all, mut unlocked) = (BTreeSet::new(), Vec::new());
        for dataset in datasets {
            let Some(path) = dataset.mount_point.as_deref().and_then(guardable) else {
                continue;
            };
            all.insert(path.clone());
            if dataset.is_locked {
                let why = format!("the key of {} is not loaded", dataset.name);
                self.errors.entry(pool.to_owned()).or_insert(why);
            } else {
                unlocked.push(path);
            }
        }
        self.record.pools.insert(pool.to_owned(), all);
        Ok(unlocked)
    }

    /// A full state partition must not keep the pools from being mounted, so failures are only logged.
    fn save(&self) {
        let save = || {
            let path = Path::new(RECORD_FILE);
            if read_json::<ZfsRecord>(path).as_ref() != Some(&self.record) {
                write_json(path, &self.record)?;
            }
            // Until a pool has the new ID, a rollback needs the old ID. The record above keeps that ID.
            let stored = read_host_id(ROLLBACK_HOST_ID_FILE);
            if let Some(id) = read_host_id(HOST_ID_FILE)
                && stored != Some(id)
                && (stored.is_none() || !zfs::imported_pools().is_empty())
            {
                write_host_id(ROLLBACK_HOST_ID_FILE, id)?;
            }
            anyhow::Ok(())
        };
        if let Err(error) = save() {
            tracing::warn!("cannot record the machine's ZFS pools: {error:#}");
        }
    }

    fn missing_paths(
        &self,
        is_selected: impl Fn(&str) -> bool,
    ) -> anyhow::Result<BTreeSet<String>> {
        let (mounts, mut paths) = (guards::read_mounts()?, BTreeSet::new());
        for pool in self.plan.expected_pools(&self.record) {
            if is_selected(&pool) {
                paths.extend(self.plan.missing_paths(&self.record, &pool, &mounts));
            }
        }
        Ok(paths)
    }

    /// ZFS cannot mount over a guard. kubelet is paused meanwhile, so that it cannot start a pod on the
    /// bare directory. Containers keep running.
    async fn mount_datasets(&mut self, paths: BTreeSet<String>) -> anyhow::Result<()> {
        if systemctl("is-active", "kubelet.service").await.is_err() {
            return self.replace_guards(paths, COMMAND_TIMEOUT).await;
        }
        let mut result = systemctl("restart", PAUSE_UNIT).await;
        if result.is_ok() {
            tokio::time::sleep(REQUEST_DRAIN_TIME).await;
            result = self.replace_guards(paths, PAUSED_MOUNT_TIMEOUT).await;
        }
        if let Err(error) = systemctl("stop", PAUSE_UNIT).await {
            tracing::warn!("{error:#}; kubelet resumes at the unit's time limit");
        }
        result
    }

    async fn replace_guards(
        &mut self,
        paths: BTreeSet<String>,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        self.attempted = paths;
        let imported = zfs::imported_pools();
        guards::block_only(&self.missing_paths(|pool| !imported.contains_key(pool))?)?;
        let mounted = zfs::mount_all(timeout).await;
        self.guard_and_report(true)?;
        if self.attempted.is_disjoint(&self.missing) {
            self.attempted.clear();
        }
        mounted.inspect_err(|error| tracing::warn!("{error:#}"))
    }

    /// Blocks the missing paths. Unless `is_urgent`, a path must have been missing at the previous check too.
    pub(super) fn guard_and_report(&mut self, is_urgent: bool) -> anyhow::Result<StorageReport> {
        let (missing, imported) = (self.missing_paths(|_| true)?, zfs::imported_pools());
        let mut blocked = missing.clone();
        blocked.retain(|path| is_urgent || self.missing.contains(path) || guards::is_blocked(path));
        self.missing = missing;
        let mut problems = guards::block_only(&blocked)?;
        problems.extend(self.record_problem.clone());
        let expected = self.plan.expected_pools(&self.record);
        let pools: BTreeSet<_> = expected.iter().chain(self.errors.keys()).collect();
        for pool in pools {
            let own = self.missing_paths(|name| name == pool.as_str())?;
            let (object, error) = (format!("ZFS pool {pool}"), self.errors.get(pool));
            let state = imported.get(pool).map(String::as_str);
            let (message, hint) = match (state, own.intersection(&blocked).next()) {
                (None, _) => {
                    let why = error.map_or(
                        "waiting for the zfs extension and the import",
                        String::as_str,
                    );
                    (format!("the pool is not imported: {why}"), IMPORT_HINT)
                }
                (Some("SUSPENDED"), _) => (
                    "ZFS has suspended the pool after I/O errors".to_owned(),
                    SUSPENDED_HINT,
                ),
                (_, Some(path)) => {
                    let why = error
                        .or(self.mount_error.as_ref())
                        .map_or("the pool has no mounted dataset there", String::as_str);
                    (format!("{path} is not mounted: {why}"), MOUNT_HINT)
                }
                (_, None) => {
                    let hint = "check the pool and its keys with zfs list from a privileged pod";
                    problems.extend(error.map(|why| StorageProblem::warning(&object, why, hint)));
                    continue;
                }
            };
            problems.push(StorageProblem {
                is_missing: expected.contains(pool),
                ..StorageProblem::warning(&object, &message, hint)
            });
        }
        // In the first boot after an upgrade, the machine has no record of the pools that it had.
        let mut known = expected.iter().chain(self.errors.keys());
        let has_all_pools = self.has_started && known.all(|pool| imported.contains_key(pool));
        Ok(StorageReport {
            problems,
            has_all_pools,
        })
    }
}

fn load_record(path: &Path) -> (ZfsRecord, Option<StorageProblem>) {
    let record = read_json(path);
    let problem = (record.is_none() && path.exists()).then(|| {
        StorageProblem::warning(
            "ZFS pools",
            "the record of this machine's pools was damaged, so an absent pool may go unnoticed",
            "list the pools in machine.storage.zfs.pools; then run machinectl service restart \
             machined-storage",
        )
    });
    (record.unwrap_or_default(), problem)
}

/// Resolves a mount point, unless blocking it would break the OS.
fn guardable(path: &str) -> Option<String> {
    let path = guards::resolve(path);
    is_pool_mount_path(&path).then_some(path)
}

async fn scan_once() -> anyhow::Result<BTreeSet<String>> {
    if let Some(found) = read_json(Path::new(SCAN_FILE)) {
        return Ok(found);
    }
    let found = zfs::scan().await?;
    write_json(Path::new(SCAN_FILE), &found)?;
    Ok(found)
}

async fn systemctl(verb: &str, unit: &str) -> anyhow::Result<()> {
    programs::run("systemctl", &[verb, unit], "", PAUSED_MOUNT_TIMEOUT)
        .await
        .map(drop)
        .with_context(|| format!("systemctl {verb} {unit} failed"))
}

fn read_host_id(path: &str) -> Option<u32> {
    Some(u32::from_ne_bytes(
        std::fs::read(path).ok()?.try_into().ok()?,
    ))
}

fn write_host_id(path: &str, id: u32) -> anyhow::Result<()> {
    let file = Path::new(path);
    durable::make_directories(file.parent().unwrap_or(file))
        .and_then(|()| durable::write_atomically(file, &id.to_ne_bytes(), 0o644))
        .with_context(|| format!("cannot write the ZFS host ID to {path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_record_is_reported_and_a_missing_record_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("zfs.json");
        assert!(load_record(&path).1.is_none());
        write_json(&path, &ZfsRecord::default()).unwrap();
        assert!(load_record(&path).1.is_none());
        durable::write_atomically(&path, b"{\"pools", 0o600).unwrap();
        assert!(load_record(&path).1.unwrap().message.contains("damaged"));
    }
}
