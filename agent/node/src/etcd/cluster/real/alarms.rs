//! Tests recovery from the NOSPACE and CORRUPT alarms, both of which make etcd reject writes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use etcd_client::{AlarmAction, AlarmOptions, AlarmType};
use machine_plan::etcd_health::{NOBODY, NOSPACE};
use machine_plan::membership::MemberId;
use machine_plan::observed::Probe;

use super::machines::{Machines, agent};
use crate::etcd::cluster::EtcdClient;

/// The database quota in bytes, small enough to fill quickly.
const QUOTA: u64 = 8 << 20;

impl EtcdClient {
    /// Raises a NOSPACE alarm on behalf of this member.
    pub(super) async fn raise(&self, at: IpAddr, id: MemberId) {
        self.raised(at, id, AlarmType::Nospace).await;
    }

    async fn raised(&self, at: IpAddr, id: MemberId, kind: AlarmType) {
        let mut options = AlarmOptions::new();
        options.with_member(id.0);
        let mut client = self.connect(at).await.unwrap();
        let raised = client.alarm(AlarmAction::Activate, kind, Some(options));
        raised.await.unwrap();
    }
}

impl Machines {
    fn takes(&self, value: &str) -> bool {
        self.etcdctl(0, &["put", "key", value]).trim() == "OK"
    }
}

#[tokio::test]
async fn a_full_etcd_makes_room_and_a_differing_one_is_named() {
    let quota =
        format!("  etcd: {{extraArgs: [{{name: quota-backend-bytes, value: '{QUOTA}'}}]}}\n");
    let mut machines = Machines::with(&quota);
    for index in [1, 2] {
        machines.lose(index).await;
    }
    machines.machines[0].ledger.order_bootstrap("test").unwrap();
    let founded = async |this: &mut Machines| {
        this.listed(0).len() == 1 && !this.machines[0].ledger.bootstrapping()
    };
    machines.until("a single-member cluster", founded).await;
    let machine = machines.machines[0].clone();
    // First recover manually, with the agent stopped.
    machines.agents[0].abort();
    let (cluster, own) = (&machine.cluster, machine.address());
    let at = BTreeSet::from([own]);
    assert!(!cluster.is_alarmed(own).await);

    // Overwrites one key repeatedly. The old revisions fill the database, and defragmentation alone
    // cannot free them.
    let large = "x".repeat(100_000);
    assert!((0..200).any(|_| !machines.takes(&large)), "etcd never reached its quota");
    assert!(cluster.is_alarmed(own).await);
    let asked = cluster.ask(&at).await;
    assert!(asked.members.seen().is_some_and(|all| all.len() == 1));
    assert_eq!(
        (asked.maintenance_lock, asked.alarms_left),
        (Probe::Absent, Vec::new())
    );
    let mut etcd = cluster.look(&at).await;
    assert!(etcd.is_full());
    let member = etcd.members[0].member.clone();
    let told = |etcd: &mut machine_plan::etcd_health::EtcdSeen| match &mut etcd.members[0].told {
        Probe::Seen(told) => {
            told.quota_bytes = QUOTA;
            told.clone()
        }
        silent => panic!("{silent:?}"),
    };
    told(&mut etcd);
    assert!(etcd.disarm_refused(member.id, NOSPACE).is_some());
    cluster.defragment(own).await.unwrap();
    assert!(told(&mut cluster.look(&at).await).db_bytes > QUOTA / 2);

    // Compacts twice, because an interrupted compaction is retried.
    for _ in 0..2 {
        assert!(cluster.compact(&at).await.unwrap() > 50);
    }
    cluster.defragment(own).await.unwrap();
    let mut etcd = cluster.look(&at).await;
    assert!(told(&mut etcd).db_bytes < QUOTA / 8);
    assert_eq!(etcd.disarm_refused(member.id, NOSPACE), None);
    cluster.disarm(&at, member.id, NOSPACE).await.unwrap();
    assert!(machines.takes("small") && !cluster.look(&at).await.is_full());

    // Then let the agent recover automatically.
    machines.agents[0] = agent(&machine);
    assert!((0..200).any(|_| !machines.takes(&large)), "etcd never reached its quota");
    let writes = async |this: &mut Machines| this.takes("after automatic recovery");
    machines.until("the agent frees database space", writes).await;
    assert!(told(&mut cluster.look(&at).await).db_bytes < QUOTA / 8);

    // The agent clears the alarm of a member that no longer exists.
    cluster.raise(own, MemberId(7)).await;
    let writes = async |this: &mut Machines| this.takes("more");
    machines.until("writes", writes).await;

    // With a CORRUPT alarm, writes fail but the members can still be listed.
    cluster.raised(own, member.id, AlarmType::Corrupt).await;
    assert!(cluster.is_alarmed(own).await);
    let etcd = cluster.look(&at).await;
    assert_eq!(etcd.members[0].alarms, ["CORRUPT"]);
    assert!(!machines.takes("small") && cluster.ask(&at).await.members.seen().is_some());
    cluster.disarm(&at, member.id, "CORRUPT").await.unwrap();
    assert!(!cluster.is_alarmed(own).await);
    // An alarm that names no single member is left for an operator to evaluate.
    cluster.raised(own, NOBODY, AlarmType::Corrupt).await;
    assert_eq!(cluster.ask(&at).await.alarms_left, []);
    let etcd = cluster.look(&at).await;
    assert!(
        etcd.findings()[0]
            .cause
            .contains("cannot determine which member is wrong")
    );
    assert!(etcd.disarm_refused(NOBODY, "CORRUPT").is_some());
}
