//! Tests disaster recovery after two of three etcd members are lost permanently. The cluster is
//! recovered from one member's data and from a snapshot while the agent is killed, and the other
//! machines return and rejoin. One member also leaves and rejoins.

use std::collections::BTreeSet;

use futures_util::StreamExt;
use machine_plan::etcd::operation::{EtcdOperationKind, RecoverySource};
use machine_plan::etcd::recovery::EtcdRecoveryContext;
use machine_plan::health::probe::Probe;
use rand::RngExt;
use sha2::{Digest, Sha256};

use super::machines::Machines;

impl Machines {
    fn put(&self, at: usize, key: &str) {
        assert_eq!(
            self.etcdctl(at, &["put", key, "there"]).trim(),
            "OK",
            "{key}"
        );
    }

    fn has_key(&self, at: usize, key: &str) -> bool {
        self.etcdctl(at, &["get", "--print-value-only", key]).trim() == "there"
    }

    fn revision(&self, at: usize) -> u64 {
        let text = self.etcdctl(at, &["get", "nothing", "--write-out=json"]);
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        value["header"]["revision"].as_u64().unwrap()
    }

    async fn snapshot(&self, at: usize) -> Vec<u8> {
        let machine = &self.machines[at];
        let parts = machine
            .cluster
            .stream_snapshot(&[machine.address()].into(), None)
            .await;
        let parts = parts.unwrap().map(|part| part.unwrap().0);
        parts.collect::<Vec<_>>().await.concat()
    }

    /// Returns whether the machine's last status contains `text`.
    fn status_contains(&self, at: usize, text: &str) -> bool {
        self.machines[at].last_status.lock().unwrap().contains(text)
    }

    fn request_operation(&self, at: usize, verb: EtcdOperationKind) {
        let ledger = &self.machines[at].ledger;
        ledger
            .request_etcd_operation((verb, false), "test")
            .unwrap();
    }

    fn operation_is_done(&self, at: usize) -> bool {
        let order = self.machines[at].ledger.etcd_operation().unwrap();
        order.is_some_and(|order| order.done)
    }

    /// Recovers the first machine as a single-member cluster, killing its agent at random on the
    /// way.
    async fn recover_with_kills(&mut self, source: RecoverySource) {
        self.request_operation(0, EtcdOperationKind::Recover(source));
        let (mut random, mut kills_left) = (rand::rng(), 25);
        let alone = async |this: &mut Self| {
            if kills_left > 0 && random.random_bool(0.5) {
                kills_left -= 1;
                this.kill_agent(0);
            }
            this.operation_is_done(0) && this.started_members(0).len() == 1
        };
        self.until("a new single-member cluster", alone).await;
    }

    async fn survey(&self, at: usize) -> EtcdRecoveryContext {
        let machine = &self.machines[at];
        let own = machine.ledger.etcd_membership().unwrap();
        let mut addresses: BTreeSet<_> = machine.others();
        addresses.insert(machine.address());
        EtcdRecoveryContext {
            name: machine.name.clone(),
            peer_url: machine.desired().etcd.peer_url,
            own_id: own.map(|own| own.id),
            etcd: machine
                .cluster
                .observe_members_alarms_and_lock(&addresses)
                .await,
            data: Probe::Seen(()),
            set_aside: machine.data.list_operations_that_moved_data_aside(),
            endpoint_responds: false,
            has_remote_api_servers: false,
            bootstrapping: false,
            ca_key_digest: None,
            retired_ca_key_digests: Vec::new(),
        }
    }
}

#[tokio::test]
async fn lost_quorum_is_recovered_from_local_data_and_from_a_snapshot() {
    let mut machines = Machines::new();
    machines.machines[0]
        .ledger
        .request_bootstrap("test")
        .unwrap();
    machines.until_three_voters().await;
    machines.put(0, "before");
    let snapshot = machines.snapshot(0).await;
    machines.put(0, "after");
    let last = machines.revision(0);
    let healthy = machines.survey(0).await;
    assert_eq!(healthy.etcd.find_problems(), []);
    assert!(
        healthy
            .reason_recovery_is_unsafe(&RecoverySource::Data)
            .unwrap()
            .contains("etcd has a quorum and needs no recovery: 3 of 3 voters")
    );

    // The recovery was requested before a power cut, and the other members came back before this
    // machine.
    machines.request_operation(0, EtcdOperationKind::Recover(RecoverySource::Data));
    let refused = async |this: &mut Machines| {
        this.status_contains(
            0,
            "is responding again, so recovery would create a second cluster",
        )
    };
    machines.until("the recovery is refused", refused).await;
    assert!(machines.has_key(1, "after") && machines.started_members(1).len() == 3);
    machines.machines[0].ledger.cancel_etcd_operation().unwrap();
    machines.until_three_voters().await;
    let last = machines.revision(0).max(last);

    // From here on the members appear to be lost permanently.
    machines.power_off(1).await;
    let two = machines.survey(0).await;
    assert!(
        two.reason_recovery_is_unsafe(&RecoverySource::Data)
            .unwrap()
            .contains("2 of 3 voters respond")
    );
    machines.power_off(2).await;
    let alone = machines.survey(0).await;
    assert_eq!(
        alone.reason_recovery_is_unsafe(&RecoverySource::Data),
        None,
        "{:?}",
        alone.etcd
    );
    assert_eq!(alone.etcd.members.len(), 3);
    // A member without a quorum still counts as an existing cluster for a machine that wants to
    // bootstrap.
    let (own, others) = {
        let machine = &machines.machines[0];
        ([machine.address()].into(), machine.others())
    };
    let cluster = &machines.machines[0].cluster;
    assert!(!cluster.has_quorum(&own).await);
    assert_eq!(
        cluster.find_running_member(&own).await.as_deref(),
        Some("cp1")
    );
    assert_eq!(cluster.find_running_member(&others).await, None);
    let findings = format!("{:?}", alone.etcd.find_problems());
    assert!(
        findings.contains("1 of 3 voters respond, and a quorum needs 2"),
        "{findings}"
    );

    machines.recover_with_kills(RecoverySource::Data).await;
    assert!(machines.has_key(0, "before") && machines.has_key(0, "after"));
    assert!(
        machines.revision(0) >= last,
        "the revision must not go backwards for watchers"
    );
    machines.put(0, "mistaken");

    // Undoes the recovery by restoring the data that it set aside.
    let order = machines.machines[0]
        .ledger
        .etcd_operation()
        .unwrap()
        .unwrap()
        .id;
    let back = RecoverySource::Aside { order };
    let survey = machines.survey(0).await;
    assert_eq!(
        (
            survey.reason_recovery_is_impossible(&back),
            survey.reason_recovery_is_unsafe(&back)
        ),
        (None, None)
    );
    machines.recover_with_kills(back).await;
    assert!(machines.has_key(0, "after") && !machines.has_key(0, "mistaken"));
    machines.put(0, "new");

    // Together, the two returning members form a quorum of the old cluster.
    for index in [1, 2] {
        machines.power_on(index);
    }
    let both_report = async |this: &mut Machines| {
        [1, 2]
            .iter()
            .all(|index| this.status_contains(*index, "etcd leave --discard"))
    };
    machines
        .until(
            "both old members report that they must discard their data",
            both_report,
        )
        .await;
    machines.request_operation(1, EtcdOperationKind::Discard);
    let joined = async |this: &mut Machines| this.voters(0) == 2;
    machines.until("the second machine rejoins", joined).await;
    machines.request_operation(2, EtcdOperationKind::Discard);
    machines.until_three_voters().await;
    for index in 0..3 {
        assert!(machines.has_key(index, "after") && machines.has_key(index, "new"));
    }

    check_leave_and_rejoin(&mut machines).await;

    // Only a snapshot file and one disk with old data are left.
    for index in 0..3 {
        machines.power_off(index).await;
    }
    machines.machines[0].wipe();
    machines.machines[2].wipe();
    let sha256 = data_encoding::HEXLOWER.encode(&Sha256::digest(&snapshot));
    let file = machines.machines[0].ledger.etcd_snapshot_path(&sha256);
    crate::durable::write_atomically(&file, &snapshot, 0o600).unwrap();
    machines.power_on(0);
    machines
        .recover_with_kills(RecoverySource::Snapshot { sha256 })
        .await;
    assert!(machines.has_key(0, "before") && !machines.has_key(0, "after"));
    assert!(
        !file.exists(),
        "the snapshot must be deleted because it contains every Secret"
    );
    assert!(machines.revision(0) > last + 1_000_000);
    machines.power_on(1);
    machines.power_on(2);
    let one = async |this: &mut Machines| {
        this.status_contains(1, "etcd leave --discard") && this.voters(0) == 2
    };
    machines
        .until(
            "the wiped machine joins and the other reports its stale data",
            one,
        )
        .await;
    machines.request_operation(1, EtcdOperationKind::Discard);
    machines.until_three_voters().await;
    assert!((0..3).all(|index| machines.has_key(index, "before")));
    let survey = machines.survey(2).await;
    assert_eq!(survey.etcd.find_problems(), []);
    for seen in &survey.etcd.members {
        let cluster = &machines.machines[0].cluster;
        cluster
            .defragment(seen.member.address().unwrap())
            .await
            .unwrap();
    }
}

async fn check_leave_and_rejoin(machines: &mut Machines) {
    machines.request_operation(2, EtcdOperationKind::Leave);
    let out = async |this: &mut Machines| {
        this.voters(0) == 2
            && this.operation_is_done(2)
            && this.status_contains(2, "left etcd at an operator's request")
    };
    machines.until("the third member has left", out).await;
    let data = machines.machines[2].path("/var/lib/etcd/member");
    assert!(
        !std::path::Path::new(&data).exists(),
        "the member's data must be set aside"
    );
    machines.machines[2].ledger.cancel_etcd_operation().unwrap();
    machines.until_three_voters().await;
}
