//! The backup record, through which machines coordinate etcd backups. It is one etcd key that is
//! changed only by compare-and-swap on its revision.

use std::collections::BTreeSet;
use std::net::IpAddr;

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp};
use machine_plan::backup::{BackupRecord, LastBackup, RecordSeen, Taking};
use machine_plan::membership::MemberId;
use machine_plan::observed::Probe;

use super::EtcdClient;
use super::link::{Failed, limited, said};

/// The etcd key of the backup record.
pub(super) const BACKUP: &str = "/machined/v1/backup";

/// How many times to try recording a backup's result when other machines change the record
/// concurrently.
const TRIES: usize = 5;

impl EtcdClient {
    /// Records that this machine is taking a backup, if the record is still at `expected_revision`.
    /// Returns `None` if another machine changed the record first; otherwise returns the last
    /// verified backup, if any.
    pub async fn claim_backup(
        &self,
        at: &BTreeSet<IpAddr>,
        taking: Taking,
        over: i64,
    ) -> Result<Option<Option<LastBackup>>, Failed> {
        let voter = self.voter(at).await?;
        let last = match voter.backup {
            Probe::Seen(seen) if seen.revision == over => seen.record.last,
            Probe::Absent if over == 0 => None,
            _ => return Ok(None),
        };
        let record = BackupRecord {
            version: BackupRecord::VERSION,
            last,
            taking: Some(taking),
        };
        let told = replace(&mut voter.client.clone(), &record, over).await?;
        Ok(told.then_some(record.last))
    }

    /// Removes this member's claim from the backup record, and records `last` as the newest backup
    /// if it is set.
    pub async fn finish_backup(
        &self,
        at: &BTreeSet<IpAddr>,
        member: MemberId,
        last: Option<LastBackup>,
    ) -> Result<(), Failed> {
        for _ in 0..TRIES {
            let voter = self.voter(at).await?;
            let (before, over) = match voter.backup {
                Probe::Seen(seen) => (Some(seen.record), seen.revision),
                Probe::Absent => (None, 0),
                Probe::Unreadable(why) => return Err(why),
            };
            let (known, taking) = before.map_or((None, None), |it| (it.last, it.taking));
            let record = BackupRecord {
                version: BackupRecord::VERSION,
                last: last.clone().or(known),
                taking: taking.filter(|taking| taking.member != member),
            };
            if replace(&mut voter.client.clone(), &record, over).await? {
                return Ok(());
            }
        }
        Err("other machines keep changing the backup record".to_owned())
    }
}

async fn replace(
    client: &mut etcd_client::Client,
    record: &BackupRecord,
    over: i64,
) -> Result<bool, Failed> {
    let txn = Txn::new()
        // A missing key has revision 0.
        .when([Compare::mod_revision(BACKUP, CompareOp::Equal, over)])
        .and_then([TxnOp::put(BACKUP, record.written()?, None)]);
    let answer = limited(client.txn(txn)).await.map_err(said)?;
    Ok(answer.succeeded())
}

/// Finds and parses the backup record among the given etcd keys.
pub(super) fn recorded(kept: &[KeyValue]) -> Probe<RecordSeen> {
    let Some(kept) = kept.iter().find(|kept| kept.key() == BACKUP.as_bytes()) else {
        return Probe::Absent;
    };
    match BackupRecord::read(kept.value()) {
        Ok(record) => Probe::Seen(RecordSeen {
            record,
            revision: kept.mod_revision(),
        }),
        Err(why) => Probe::Unreadable(format!("cannot parse etcd key {BACKUP}: {why}")),
    }
}
