//! Manages etcd's data directory during a recovery: restores data next to the current data, swaps
//! it in, and sets the old data aside. Each step is an atomic rename.

use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use machine_plan::observed::{Probe, Restored};
use machine_plan::order::RecoverySource;
use machine_plan::render::ETCD_DATA;
use machine_plan::snapshot::{DataVersions, Encrypted, data_versions, encrypted};
use rustix::fs::{FlockOperation, flock};

use crate::NodeError;
use crate::durable;
use crate::ledger::{Ledger, LedgerError};

/// The subdirectory in which etcd keeps its data.
const MEMBER: &str = "member";

/// The name prefix of data that an operation has set aside. The operation's ID follows it.
const ASIDE: &str = "member.before-";

/// The minimum amount by which a recovery increases etcd's revision.
const BUMP: i64 = 1_000_000_000;

/// The prefix of the IDs of recovery operations.
const RECOVERY: &str = "recover-";

/// etcd's data directory on this machine.
#[derive(Debug, Clone)]
pub struct Data(PathBuf);

impl Default for Data {
    fn default() -> Self {
        Self::at(ETCD_DATA)
    }
}

impl Data {
    /// Uses the directory at the given path instead of the default location.
    pub fn at(folder: impl Into<PathBuf>) -> Self {
        Self(folder.into())
    }

    /// Checks whether an etcd process has the database open. etcd holds a file lock on it until it
    /// has completely shut down.
    pub fn runs(&self) -> Probe<()> {
        let file = match std::fs::File::open(self.database()) {
            Ok(file) => file,
            Err(e) if e.kind() == ErrorKind::NotFound => return Probe::Absent,
            Err(e) => return Probe::Unreadable(e.to_string()),
        };
        // The lock is released when the file is closed.
        match flock(&file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => Probe::Absent,
            Err(rustix::io::Errno::WOULDBLOCK) => Probe::Seen(()),
            Err(e) => Probe::Unreadable(e.to_string()),
        }
    }

    /// Returns how far the given recovery operation has restored its data.
    pub fn restored(&self, order: &str) -> Restored {
        let whole = self.whole(order);
        match (whole.join(MEMBER).exists(), whole.exists()) {
            (true, _) => Restored::Whole,
            // The restored data has been moved out of this directory into place.
            (false, true) => Restored::InPlace,
            (false, false) => Restored::Nothing,
        }
    }

    /// Returns the IDs of the operations that have set data aside, oldest first.
    pub fn aside(&self) -> Vec<String> {
        let entries = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let orders = names.filter_map(|name| Some(name.strip_prefix(ASIDE)?.to_owned()));
        let mut orders: Vec<_> = orders
            .filter(|order| database(&self.kept(order)).exists())
            .collect();
        orders.sort_by_key(|order| {
            let number = order.rsplit('-').next().unwrap_or_default();
            number.parse::<u64>().unwrap_or_default()
        });
        orders
    }

    /// Reads the encrypted Secrets from the data that the given operation set aside.
    pub fn encrypted(&self, order: &str) -> Result<Vec<Encrypted>, String> {
        encrypted(reader(&database(&self.kept(order)))?)
    }

    /// Returns when the database was last written, or `None` if there is none or etcd is using it.
    pub fn idle_since(&self) -> Option<SystemTime> {
        let modified = self.database().metadata().ok()?.modified().ok()?;
        (self.runs() == Probe::Absent).then_some(modified)
    }

    /// Reads which versions wrote the database. This blocks while it scans the whole file.
    pub fn versions(&self) -> Result<DataVersions, String> {
        data_versions(reader(&self.database())?)
    }

    /// Removes the leftovers of an earlier attempt, and returns the environment file for the unit
    /// that restores the data.
    pub fn prepare(
        &self,
        order: &str,
        from: &RecoverySource,
        name: &str,
        peer_url: &str,
        ledger: &Ledger,
    ) -> Result<String, NodeError> {
        let part = self.part(order);
        match durable::remove_all(&part) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(failed("remove", &part, e)),
            _ => {}
        }
        let (source, hash) = match from {
            RecoverySource::Snapshot { sha256 } => (ledger.etcd_snapshot(sha256), ""),
            // Unlike a snapshot, a live database file has no trailing digest.
            RecoverySource::Data => (self.database(), "--skip-hash-check"),
            RecoverySource::Aside { order } => (database(&self.kept(order)), "--skip-hash-check"),
        };
        // Bump the revision by the time in microseconds since 1970, which grows faster than any
        // write rate. A second recovery from the same or an older snapshot then never reuses
        // revisions that clients saw after the first.
        let ordered = ledger.etcd_order()?.map_or(0, |order| order.ordered_ms);
        let bump = ordered.saturating_mul(1000).max(BUMP);
        Ok(format!(
            "SOURCE={}\nTARGET={}\nNAME={name}\nPEER_URL={peer_url}\nTOKEN={order}\nHASH={hash}\nBUMP={bump}\n",
            source.display(),
            part.display()
        ))
    }

    /// Syncs the restored data to disk and renames it to mark it complete.
    pub fn settle(&self, order: &str) -> Result<(), NodeError> {
        let part = self.part(order);
        durable::sync_all(&part).map_err(|e| failed("sync", &part, e))?;
        self.rename(&part, &self.whole(order))
    }

    /// Moves the restored data into place and sets the current data aside. Does nothing unless the
    /// restore is complete.
    pub fn place(&self, order: &str, ledger: &Ledger) -> Result<(), NodeError> {
        let whole = self.whole(order);
        if self.restored(order) != Restored::Whole {
            return Ok(());
        }
        self.set_aside(order, ledger)?;
        self.rename(&whole.join(MEMBER), &self.0.join(MEMBER))?;
        durable::sync(&whole).map_err(|e| failed("sync", &whole, e))
    }

    /// Sets the current data aside. The stored membership is removed first: it can be rediscovered
    /// while the data exists, but must never be used without the data.
    pub fn set_aside(&self, order: &str, ledger: &Ledger) -> Result<(), NodeError> {
        ledger.forget_membership()?;
        let member = self.0.join(MEMBER);
        if member.exists() {
            self.rename(&member, &self.kept(order))
        } else {
            Ok(())
        }
    }

    /// Marks the operation as finished in the ledger, and only then removes its working directory.
    pub fn finish(&self, order: &str, ledger: &Ledger) -> Result<(), LedgerError> {
        ledger.finish_etcd_order(order)?;
        let _ = durable::remove_all(&self.whole(order));
        Ok(())
    }

    /// Removes the working directories of finished or superseded recoveries, in case the agent
    /// stopped before it removed them. `open` is the ID of the operation that is still open.
    pub fn tidy_up(&self, open: Option<&str>) {
        for entry in std::fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let order = name.strip_suffix(".part").unwrap_or(&name);
            if order.starts_with(RECOVERY) && Some(order) != open {
                // The next run of the agent removes anything that cannot be removed now.
                let _ = durable::remove_all(&entry.path());
            }
        }
    }

    fn database(&self) -> PathBuf {
        database(&self.0.join(MEMBER))
    }

    fn kept(&self, order: &str) -> PathBuf {
        self.0.join(format!("{ASIDE}{order}"))
    }

    fn part(&self, order: &str) -> PathBuf {
        self.0.join(format!("{order}.part"))
    }

    fn whole(&self, order: &str) -> PathBuf {
        self.0.join(order)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), NodeError> {
        durable::rename(from, to).map_err(|e| failed("rename", from, e))?;
        durable::sync(&self.0).map_err(|e| failed("sync", &self.0, e))
    }
}

fn database(member: &Path) -> PathBuf {
    member.join("snap").join("db")
}

fn reader(path: &Path) -> Result<impl Fn(u64, usize) -> std::io::Result<Vec<u8>> + use<>, String> {
    let file = std::fs::File::open(path);
    let file = file.map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    Ok(move |offset, length| {
        let mut part = vec![0; length];
        file.read_exact_at(&mut part, offset)?;
        Ok(part)
    })
}

fn failed(operation: &'static str, path: &Path, source: std::io::Error) -> NodeError {
    NodeError::File {
        operation,
        path: path.display().to_string(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Scratch;
    use crate::testing::cluster;
    use machine_plan::order::EtcdVerb;

    fn put(path: &Path, text: &str) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        durable::replace(path, text.as_bytes(), 0o600).unwrap();
    }

    #[test]
    fn what_was_restored_takes_the_place_of_what_is_kept_however_often_it_is_asked() {
        let scratch = Scratch::new();
        let ledger = cluster::ledger(scratch.path());
        let data = Data::at(scratch.path().join("etcd"));
        let order = "recover-7";
        let database = data.database();
        put(&database, "old");
        assert_eq!(data.runs(), Probe::Absent);
        let held = std::fs::File::open(&database).unwrap();
        flock(&held, FlockOperation::LockExclusive).unwrap();
        assert_eq!(data.runs(), Probe::Seen(()));
        drop(held);

        // An interrupted restore starts over.
        put(&data.part(order).join("member/snap/db"), "half");
        assert_eq!(data.restored(order), Restored::Nothing);
        let told = data.prepare(
            order,
            &RecoverySource::Data,
            "cp1",
            "https://a:2380",
            &ledger,
        );
        let told = told.unwrap();
        assert!(
            told.contains("HASH=--skip-hash-check") && !data.part(order).exists(),
            "{told}"
        );
        put(&data.part(order).join("member/snap/db"), "new");
        data.settle(order).unwrap();
        // Simulates a crash between the two renames.
        data.set_aside(order, &ledger).unwrap();
        for expected in [Restored::Whole, Restored::InPlace, Restored::InPlace] {
            assert_eq!(data.restored(order), expected);
            data.place(order, &ledger).unwrap();
        }
        assert_eq!(std::fs::read(&database).unwrap(), b"new");
        let kept = data.0.join("member.before-recover-7/snap/db");
        assert_eq!(std::fs::read(kept).unwrap(), b"old");
        put(&data.part("recover-9").join("member/snap/db"), "half");
        data.tidy_up(Some("recover-9"));
        assert!(data.part("recover-9").exists() && !data.whole(order).exists());
        data.tidy_up(None);
        assert!(!data.part("recover-9").exists());
        data.finish(order, &ledger).unwrap();
        data.set_aside("leave-8", &ledger).unwrap();
        data.set_aside("leave-8", &ledger).unwrap();
        assert!(!database.exists());
        assert_eq!(data.aside(), ["recover-7", "leave-8"]);
        ledger.order_etcd((EtcdVerb::Leave, false), "test").unwrap();
        let of = RecoverySource::Aside {
            order: "leave-8".to_owned(),
        };
        let told = data.prepare("recover-9", &of, "cp1", "https://a:2380", &ledger);
        let told = told.unwrap();
        assert!(told.contains("/member.before-leave-8/snap/db\n"), "{told}");
        let bump = told.lines().find_map(|line| line.strip_prefix("BUMP="));
        assert!(bump.unwrap().parse::<i64>().unwrap() >= BUMP, "{told}");
    }
}
