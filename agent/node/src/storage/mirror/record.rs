//! Stores the record of a mirror's current disks in an EFI variable.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use machine_plan::storage::mirror::MirrorId;
use machine_plan::storage::mirror::record::MirrorRecord;

use super::{read_json, runtime_file};
use crate::files;
use crate::host::firmware;

const RECORD_VARIABLE: &str = "MachinedMirror-5b1f4a0e-6c0b-4d0e-9f0c-2f6d1c0a7e31";

/// A copy for this boot, in case the firmware cannot store the variable.
const RECORD_FILE: &str = "record.json";

/// Failed writes are retried slowly, because a firmware call can pause every CPU.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

fn read_variable() -> Option<MirrorRecord> {
    serde_json::from_slice(&firmware::read_variable(RECORD_VARIABLE)?).ok()
}

/// Returns this mirror's record, which is empty if the firmware has lost it or has another mirror's.
pub(super) fn load(mirror: &MirrorId) -> MirrorRecord {
    let stored = read_json(&runtime_file(RECORD_FILE)).or_else(read_variable);
    let own = stored.filter(|record| record.mirror == *mirror);
    own.unwrap_or_else(|| MirrorRecord::empty(mirror.clone()))
}

/// Returns the record with which the arrays were started in this boot.
pub(super) fn load_for_current_boot() -> Option<MirrorRecord> {
    read_json(&runtime_file(RECORD_FILE))
}

/// Stores the record. A failure is only logged: the machine must run on firmware that stores no
/// variables, although it then cannot recognise an outdated disk that boots alone.
pub(super) fn store(record: &MirrorRecord) {
    let write = || {
        // The installer has no runtime directory for a mirror, and must not create one.
        if runtime_file("").is_dir() {
            let text = serde_json::to_string(record)?;
            files::write_per_boot_note(&runtime_file(RECORD_FILE), &text)?;
        }
        write_variable_if_different(record)
    };
    if let Err(error) = write() {
        tracing::warn!("cannot record which system disks have the current data: {error:#}");
    }
}

/// Writes this boot's record to the firmware if an earlier write has failed. Returns the error for
/// as long as the firmware does not have the record.
pub(super) fn retry_store() -> Option<String> {
    static LAST_ATTEMPT: Mutex<Option<WriteAttempt>> = Mutex::new(None);

    let record = load_for_current_boot()?;
    let mut last = LAST_ATTEMPT.lock().unwrap_or_else(PoisonError::into_inner);
    write_if_due(
        &mut last,
        record,
        Instant::now(),
        write_variable_if_different,
    )
}

struct WriteAttempt {
    at: Instant,
    record: MirrorRecord,
    error: Option<String>,
}

fn write_if_due(
    last: &mut Option<WriteAttempt>,
    record: MirrorRecord,
    at: Instant,
    write: impl FnOnce(&MirrorRecord) -> anyhow::Result<()>,
) -> Option<String> {
    if let Some(last) = last
        && last.record == record
        && (last.error.is_none() || at < last.at + RETRY_INTERVAL)
    {
        return last.error.clone();
    }
    let error = write(&record).err().map(|error| format!("{error:#}"));
    last.insert(WriteAttempt { at, record, error })
        .error
        .clone()
}

fn write_variable_if_different(record: &MirrorRecord) -> anyhow::Result<()> {
    if firmware::has_variables() && read_variable().as_ref() != Some(record) {
        firmware::write_variable(RECORD_VARIABLE, &serde_json::to_vec(record)?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_write_is_reported_until_a_retry_succeeds() {
        let (mut last, start) = (None, Instant::now());
        let mut attempt = |mirror: &str, seconds, is_full: bool| {
            let id = serde_json::json!({"etcd": mirror, "state": mirror});
            let record = MirrorRecord::empty(serde_json::from_value(id).unwrap());
            let at = start + Duration::from_secs(seconds);
            write_if_due(&mut last, record, at, |_| {
                anyhow::ensure!(!is_full, "full");
                Ok(())
            })
        };
        assert_eq!(attempt("a", 0, true).as_deref(), Some("full"));
        assert_eq!(attempt("a", 59, false).as_deref(), Some("full"));
        assert_eq!(attempt("a", 60, false), None);
        assert_eq!(attempt("a", 200, true), None, "nothing has to be written");
        assert_eq!(attempt("b", 201, true).as_deref(), Some("full"));
    }
}
