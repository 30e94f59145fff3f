//! What all machines know of copies of etcd's data: one key, changed only by who knows what it was.

use std::collections::BTreeSet;
use std::net::IpAddr;

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp};
use machine_plan::backup::{BackupRecord, LastBackup, RecordSeen, Taking};
use machine_plan::membership::MemberId;
use machine_plan::observed::Probe;

use super::EtcdClient;
use super::link::{Failed, limited, said};

/// Where it is kept.
pub(super) const BACKUP: &str = "/machined/v1/backup";

/// How often it is tried to write down what became of a copy, where others write too.
const TRIES: usize = 5;

impl EtcdClient {
    /// Tells the others that this machine takes a copy, in the place of what was seen: then what the last proven one was,
    /// if there is any. None: another machine was quicker.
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

    /// Tells them what became of it.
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
        Err("other machines write again and again".to_owned())
    }
}

async fn replace(
    client: &mut etcd_client::Client,
    record: &BackupRecord,
    over: i64,
) -> Result<bool, Failed> {
    let txn = Txn::new()
        // A key that is not there has revision 0.
        .when([Compare::mod_revision(BACKUP, CompareOp::Equal, over)])
        .and_then([TxnOp::put(BACKUP, record.written()?, None)]);
    let answer = limited(client.txn(txn)).await.map_err(said)?;
    Ok(answer.succeeded())
}

/// What is kept.
pub(super) fn recorded(kept: &[KeyValue]) -> Probe<RecordSeen> {
    let Some(kept) = kept.iter().find(|kept| kept.key() == BACKUP.as_bytes()) else {
        return Probe::Absent;
    };
    match BackupRecord::read(kept.value()) {
        Ok(record) => Probe::Seen(RecordSeen {
            record,
            revision: kept.mod_revision(),
        }),
        Err(why) => Probe::Unreadable(format!("{BACKUP} in etcd: {why}")),
    }
}
