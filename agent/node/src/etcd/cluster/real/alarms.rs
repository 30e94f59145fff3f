//! Tests recovery from the NOSPACE and CORRUPT alarms, both of which make etcd reject writes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use machine_plan::etcd::health::{CLUSTER_WIDE_ALARM_MEMBER_ID, NOSPACE_ALARM};
use machine_plan::etcd::membership::MemberId;
use machine_plan::health::probe::Probe;

use super::machines::{Machines, spawn_agent};
use crate::etcd::cluster::EtcdClient;

/// The database quota in bytes, small enough to fill quickly.
const QUOTA: u64 = 8 << 20;

impl EtcdClient {
    /// Raises a NOSPACE alarm on behalf of this member.
    pub(super) async fn raise_nospace_alarm(&self, at: IpAddr, id: MemberId) {
        self.raise_alarm(at, id, AlarmType::Nospace).await;
    }

    async fn raise_alarm(&self, at: IpAddr, id: MemberId, kind: AlarmType) {
        let mut options = AlarmOptions::new();
        options.with_member(id.0);
        let mut client = self.connect(at).await.unwrap();
        let raised = client.alarm(AlarmAction::Activate, kind, Some(options));
        raised.await.unwrap();
    }
}

impl Machines {
    fn accepts_write(&self, value: &str) -> bool {
        self.etcdctl(0, &["put", "key", value]).trim() == "OK"
    }
}

#[tokio::test]
async fn full_etcd_recovers_space_and_corruption_alarm_is_reported() {
    let quota =
        format!("  etcd: {{extraArgs: [{{name: quota-backend-bytes, value: '{QUOTA}'}}]}}\n");
    let mut machines = Machines::with_cluster_config(&quota);
    for index in [1, 2] {
        machines.power_off(index).await;
    }
    machines.machines[0]
        .ledger
        .request_bootstrap("test")
        .unwrap();
    let bootstrapped = async |this: &mut Machines| {
        this.started_members(0).len() == 1 && !this.machines[0].ledger.is_bootstrapping()
    };
    machines
        .until("a single-member cluster", bootstrapped)
        .await;
    let machine = machines.machines[0].clone();
    // First recover manually, with the agent stopped.
    machines.agents[0].abort();
    let (cluster, own) = (&machine.cluster, machine.address());
    let at = BTreeSet::from([own]);
    assert!(!cluster.has_leader_and_active_alarm(own).await);

    // Overwrites one key repeatedly. The old revisions fill the database, and defragmentation alone
    // cannot free them.
    let large = "x".repeat(100_000);
    assert!(
        (0..200).any(|_| !machines.accepts_write(&large)),
        "etcd never reached its quota"
    );
    assert!(cluster.has_leader_and_active_alarm(own).await);
    let report = cluster.query_members_report(&at).await;
    assert!(report.members.seen().is_some_and(|all| all.len() == 1));
    assert_eq!(
        (report.maintenance_lock, report.stale_alarms),
        (Probe::Absent, Vec::new())
    );
    let mut etcd = cluster.observe_members_alarms_and_lock(&at).await;
    assert!(etcd.has_nospace_alarm());
    let member = etcd.members[0].member.clone();
    let member_status = |etcd: &mut machine_plan::etcd::health::ObservedEtcdCluster| match &mut etcd
        .members[0]
        .told
    {
        Probe::Seen(member_status) => {
            member_status.quota_bytes = QUOTA;
            member_status.clone()
        }
        other => panic!("{other:?}"),
    };
    member_status(&mut etcd);
    assert!(
        etcd.reason_not_to_disarm_alarm(member.id, NOSPACE_ALARM)
            .is_some()
    );
    cluster.defragment(own).await.unwrap();
    assert!(
        member_status(&mut cluster.observe_members_alarms_and_lock(&at).await).db_bytes > QUOTA / 2
    );

    // Compacts twice, because an interrupted compaction is retried.
    for _ in 0..2 {
        assert!(cluster.compact(&at).await.unwrap() > 50);
    }
    cluster.defragment(own).await.unwrap();
    let mut etcd = cluster.observe_members_alarms_and_lock(&at).await;
    assert!(member_status(&mut etcd).db_bytes < QUOTA / 8);
    assert_eq!(
        etcd.reason_not_to_disarm_alarm(member.id, NOSPACE_ALARM),
        None
    );
    cluster
        .disarm_alarm(&at, member.id, NOSPACE_ALARM)
        .await
        .unwrap();
    assert!(
        machines.accepts_write("small")
            && !cluster
                .observe_members_alarms_and_lock(&at)
                .await
                .has_nospace_alarm()
    );

    // Then let the agent recover automatically.
    machines.agents[0] = spawn_agent(&machine);
    assert!(
        (0..200).any(|_| !machines.accepts_write(&large)),
        "etcd never reached its quota"
    );
    let writes = async |this: &mut Machines| this.accepts_write("after automatic recovery");
    machines
        .until("the agent frees database space", writes)
        .await;
    assert!(
        member_status(&mut cluster.observe_members_alarms_and_lock(&at).await).db_bytes < QUOTA / 8
    );

    // The agent clears the alarm of a member that no longer exists.
    cluster.raise_nospace_alarm(own, MemberId(7)).await;
    let writes = async |this: &mut Machines| this.accepts_write("more");
    machines.until("writes", writes).await;

    // With a CORRUPT alarm, writes fail but the members can still be listed.
    cluster
        .raise_alarm(own, member.id, AlarmType::Corrupt)
        .await;
    assert!(cluster.has_leader_and_active_alarm(own).await);
    let etcd = cluster.observe_members_alarms_and_lock(&at).await;
    assert_eq!(etcd.members[0].alarms, ["CORRUPT"]);
    assert!(
        !machines.accepts_write("small")
            && cluster
                .query_members_report(&at)
                .await
                .members
                .seen()
                .is_some()
    );
    cluster
        .disarm_alarm(&at, member.id, "CORRUPT")
        .await
        .unwrap();
    assert!(!cluster.has_leader_and_active_alarm(own).await);
    // An alarm that names no single member is left for an operator to evaluate.
    cluster
        .raise_alarm(own, CLUSTER_WIDE_ALARM_MEMBER_ID, AlarmType::Corrupt)
        .await;
    assert_eq!(cluster.query_members_report(&at).await.stale_alarms, []);
    let etcd = cluster.observe_members_alarms_and_lock(&at).await;
    assert!(
        etcd.find_problems()[0]
            .cause
            .contains("cannot determine which member is wrong")
    );
    assert!(
        etcd.reason_not_to_disarm_alarm(CLUSTER_WIDE_ALARM_MEMBER_ID, "CORRUPT")
            .is_some()
    );
}
