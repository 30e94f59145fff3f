//! The backup record, through which machines coordinate etcd backups. It is one etcd key that is
//! changed only by compare-and-swap on its revision.

use std::collections::BTreeSet;
use std::net::IpAddr;

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp};
use machine_plan::etcd::backup::{
    BackupInProgress, LastBackup, ObservedBackupRecord, SharedBackupRecord,
};
use machine_plan::etcd::membership::MemberId;
use machine_plan::health::probe::Probe;

use super::EtcdClient;
use super::connection::with_timeout;
use crate::etcd::EtcdError;

/// The etcd key of the backup record.
pub(super) const BACKUP_RECORD_KEY: &str = "/machined/v1/backup";

/// How many times to try recording a backup's result when other machines change the record
/// concurrently.
const MAX_UPDATE_ATTEMPTS: usize = 5;

impl EtcdClient {
    /// Records that this machine is taking a backup, if the record is still at `expected_revision`.
    /// Returns `None` if another machine changed the record first; otherwise returns the last
    /// verified backup, if any.
    pub async fn try_acquire_backup_claim(
        &self,
        addresses: &BTreeSet<IpAddr>,
        taking: BackupInProgress,
        expected_revision: i64,
    ) -> Result<Option<Option<LastBackup>>, EtcdError> {
        let voter = self.connect_to_voter(addresses).await?;
        let last = match voter.backup {
            Probe::Seen(observed) if observed.revision == expected_revision => observed.record.last,
            Probe::Absent if expected_revision == 0 => None,
            _ => return Ok(None),
        };
        let record = SharedBackupRecord {
            version: SharedBackupRecord::VERSION,
            last,
            taking: Some(taking),
        };
        let swapped =
            compare_and_swap(&mut voter.client.clone(), &record, expected_revision).await?;
        Ok(swapped.then_some(record.last))
    }

    /// Removes this member's claim from the backup record, and records `last` as the newest backup
    /// if it is set.
    pub async fn release_backup_claim(
        &self,
        addresses: &BTreeSet<IpAddr>,
        member: MemberId,
        last: Option<LastBackup>,
    ) -> Result<(), EtcdError> {
        for _ in 0..MAX_UPDATE_ATTEMPTS {
            let voter = self.connect_to_voter(addresses).await?;
            let (before, expected_revision) = match voter.backup {
                Probe::Seen(observed) => (Some(observed.record), observed.revision),
                Probe::Absent => (None, 0),
                Probe::Unreadable(why) => return Err(EtcdError::UnreadableBackupRecord { why }),
            };
            let (stored_last, taking) = before.map_or((None, None), |it| (it.last, it.taking));
            let record = SharedBackupRecord {
                version: SharedBackupRecord::VERSION,
                last: last.clone().or(stored_last),
                taking: taking.filter(|taking| taking.member != member),
            };
            if compare_and_swap(&mut voter.client.clone(), &record, expected_revision).await? {
                return Ok(());
            }
        }
        Err(EtcdError::BackupRecordContended)
    }
}

async fn compare_and_swap(
    client: &mut etcd_client::Client,
    record: &SharedBackupRecord,
    expected_revision: i64,
) -> Result<bool, EtcdError> {
    let txn = Txn::new()
        // A missing key has revision 0.
        .when([Compare::mod_revision(
            BACKUP_RECORD_KEY,
            CompareOp::Equal,
            expected_revision,
        )])
        .and_then([TxnOp::put(BACKUP_RECORD_KEY, record.to_bytes()?, None)]);
    let response = with_timeout(client.txn(txn)).await?;
    Ok(response.succeeded())
}

/// Finds and parses the backup record among the given etcd keys.
pub(super) fn parse_backup_record(stored: &[KeyValue]) -> Probe<ObservedBackupRecord> {
    let Some(stored) = stored
        .iter()
        .find(|stored| stored.key() == BACKUP_RECORD_KEY.as_bytes())
    else {
        return Probe::Absent;
    };
    match SharedBackupRecord::from_bytes(stored.value()) {
        Ok(record) => Probe::Seen(ObservedBackupRecord {
            record,
            revision: stored.mod_revision(),
        }),
        Err(why) => Probe::Unreadable(format!(
            "cannot parse the backup record in etcd key {BACKUP_RECORD_KEY}: {why}"
        )),
    }
}
