//! Observes etcd for a reconcile pass.

use machine_plan::etcd::backup::ObservedBackups;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::{ObservedEtcd, SlowWalSyncStats};

use super::ObserveContext;
use crate::etcd::cluster::MembersReport;
use crate::node::probe_membership;
use crate::probe::{PROBE_TIMEOUT, probe_if, probe_timeout_message};
use crate::{etcd, files};

/// The results of querying the local and the remote etcd members.
pub(super) struct EtcdProbeResults {
    health: Probe<()>,
    report: MembersReport,
    existing_cluster: Option<String>,
    slow_writes: Option<SlowWalSyncStats>,
    external_etcd: Probe<()>,
}

pub(super) async fn query_etcd_state(context: &ObserveContext<'_>) -> EtcdProbeResults {
    let (node, entry, desired) = (context.node, context.entry, context.desired);
    let address = context.facts.node_ip;
    let members = async {
        let health = etcd::local_member_health(desired, address).await;
        let report = node.query_etcd_members_and_lock(entry, desired, address, &health);
        let report = tokio::time::timeout(PROBE_TIMEOUT, Box::pin(report)).await;
        let report =
            report.unwrap_or_else(|_| MembersReport::unreachable(&probe_timeout_message()));
        (health, report)
    };
    let search = async {
        let peer_url = &desired.etcd.peer_url;
        if context.bootstrap_requested && desired.etcd.start.is_some() {
            node.find_existing_cluster(entry, peer_url, address).await
        } else {
            None
        }
    };
    let writes = async {
        if desired.etcd.start.is_some() {
            node.etcd_history.writes.detect_slow_fsyncs().await
        } else {
            None
        }
    };
    let not_bootstrapped = context.is_searching_for_cluster() || context.bootstrap_requested;
    let machines = probe_if(
        not_bootstrapped,
        etcd::probe_any_member_tcp_port(&desired.etcd.machines),
    );
    let ((health, report), existing_cluster, slow_writes, external_etcd) =
        futures_util::join!(members, search, writes, machines);
    EtcdProbeResults {
        health,
        report,
        existing_cluster,
        slow_writes,
        external_etcd,
    }
}

impl EtcdProbeResults {
    /// Probes the local etcd data and backups, and adds the earlier results and etcd's recent history.
    pub(super) async fn finish_observation(
        self,
        context: &ObserveContext<'_>,
        holds_virtual_ip: bool,
    ) -> ObservedEtcd {
        let (node, desired, report) = (context.node, context.desired, self.report);
        let history = &node.etcd_history;
        let backups = match desired.etcd.backup_interval {
            Some(_) => {
                node.observe_backups(report.backup, desired.etcd.backup_sends)
                    .await
            }
            None => ObservedBackups::default(),
        };
        ObservedEtcd {
            // Check for data after listing the members. Otherwise a member that started in between
            // would be listed by name but appear to have lost its data.
            data: files::probe_local_etcd_data(),
            empty_log: node.etcd_data.probe_empty_log(),
            health: self.health,
            listens: self.external_etcd,
            membership: probe_membership(&node.ledger),
            quorum_recently_lost: history.quorum.was_quorum_recently_lost(&report.members),
            members: report.members,
            stale_alarms: report.stale_alarms,
            alarms: report.alarms,
            told: report.statuses,
            defragmented: history.defragmented.recently_defragmented(),
            leads_though_slow: history
                .slow_disk
                .should_delay_transfer(self.slow_writes.is_some()),
            slow_writes: self.slow_writes,
            begun_elsewhere: self.existing_cluster,
            member_at_old_address: report.loopback_only,
            keeps_leadership: history.virtual_ip.should_delay_transfer(holds_virtual_ip),
            maintenance_lock: report.maintenance_lock,
            backups,
        }
    }
}
