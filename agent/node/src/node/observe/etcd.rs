//! Observes etcd for a reconcile pass.

use machine_plan::backup::BackupsSeen;
use machine_plan::observed::{EtcdSeen, Probe, SlowWrites};

use super::Look;
use crate::etcd::cluster::MembersReport;
use crate::node::membership;
use crate::probe::{PROBE, if_so, silent};
use crate::{etcd, files};

/// The results of querying the local and the remote etcd members.
pub(super) struct Answers {
    health: Probe<()>,
    report: MembersReport,
    begun_elsewhere: Option<String>,
    slow_writes: Option<SlowWrites>,
    listens: Probe<()>,
}

pub(super) async fn ask(look: &Look<'_>) -> Answers {
    let (node, entry, desired) = (look.node, look.entry, look.desired);
    let address = look.facts.node_ip;
    let members = async {
        let health = etcd::health(desired, address).await;
        let report = node.members(entry, desired, address, &health);
        let report = tokio::time::timeout(PROBE, Box::pin(report)).await;
        let report = report.unwrap_or_else(|_| MembersReport::silence(&silent()));
        (health, report)
    };
    let begun = async {
        let peer_url = &desired.etcd.peer_url;
        if look.bootstrap_ordered && desired.etcd.start.is_some() {
            node.begun_elsewhere(entry, peer_url, address).await
        } else {
            None
        }
    };
    let writes = async {
        if desired.etcd.start.is_some() {
            node.etcd_memory.writes.look().await
        } else {
            None
        }
    };
    let not_begun = look.seeks_cluster() || look.bootstrap_ordered;
    let machines = if_so(not_begun, etcd::listens(&desired.etcd.machines));
    let ((health, report), begun_elsewhere, slow_writes, listens) =
        futures_util::join!(members, begun, writes, machines);
    Answers {
        health,
        report,
        begun_elsewhere,
        slow_writes,
        listens,
    }
}

impl Answers {
    pub(super) async fn seen(self, look: &Look<'_>, holds_virtual_ip: bool) -> EtcdSeen {
        let (node, desired, report) = (look.node, look.desired, self.report);
        let memory = &node.etcd_memory;
        let backups = match desired.etcd.backup_interval {
            Some(_) => node.backups(report.backup, desired.etcd.backup_sends).await,
            None => BackupsSeen::default(),
        };
        EtcdSeen {
            // Check for data after listing the members. Otherwise a member that started in between
            // would be listed by name but appear to have lost its data.
            data: files::has_etcd_member(),
            health: self.health,
            listens: self.listens,
            membership: membership(&node.ledger),
            quorum_recently_lost: memory.quorum.recently_lost(&report.members),
            members: report.members,
            alarms_left: report.alarms_left,
            alarms: report.alarms,
            told: report.told,
            defragmented: memory.defragmented.lately(),
            leads_though_slow: memory.slow_disk.active(self.slow_writes.is_some()),
            slow_writes: self.slow_writes,
            begun_elsewhere: self.begun_elsewhere,
            member_at_old_address: report.astray,
            keeps_leadership: memory.virtual_ip.active(holds_virtual_ip),
            maintenance_lock: report.maintenance_lock,
            backups,
        }
    }
}
