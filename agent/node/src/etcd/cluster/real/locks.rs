//! Tests the maintenance lock in a real etcd: acquiring, renewing, releasing, and taking it over
//! from a removed member.

use machine_plan::etcd::maintenance_lock::{
    LockPurpose, LockStatus, MaintenanceLock, ObservedLock, lock_status,
};
use machine_plan::etcd::membership::MemberId;
use machine_plan::health::probe::Probe;

use super::machines::Machines;
use crate::etcd::cluster::MembersReport;

fn maintenance_lock(member: u64, since: i64) -> MaintenanceLock {
    MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: format!("cp{member}"),
        member: MemberId(member),
        purpose: LockPurpose::Reboot,
        boot: "b".to_owned(),
        since,
        order: None,
    }
}

#[tokio::test]
async fn maintenance_lock_is_exclusive_until_released_or_holder_is_removed() {
    let mut machines = Machines::new();
    for index in [1, 2] {
        machines.power_off(index).await;
    }
    machines.machines[0]
        .ledger
        .request_bootstrap("test")
        .unwrap();
    let bootstrapped = async |this: &mut Machines| this.voters(0) == 1;
    machines
        .until("a single-member cluster", bootstrapped)
        .await;
    // Stops the agent: a sole member needs no lock, and the agent must not release the locks that
    // this test writes for other machines.
    machines.agents[0].abort();
    let machine = machines.machines[0].clone();
    let (cluster, at) = (&machine.cluster, [machine.address()].into());
    let query = async || match cluster.query_members_report(&at).await {
        MembersReport {
            members: Probe::Seen(members),
            maintenance_lock,
            ..
        } => (members, maintenance_lock),
        other => panic!("{other:?}"),
    };
    let observed_lock = async || -> ObservedLock { query().await.1.seen().unwrap().clone() };
    assert_eq!(query().await.1, Probe::Absent);

    // Two machines try at the same time from the same observation. Exactly one succeeds, and each
    // learns its result.
    let (one, other) = (maintenance_lock(1, 10), maintenance_lock(2, 10));
    let taken = tokio::join!(
        cluster.compare_and_swap_lock(&at, &one, None),
        cluster.compare_and_swap_lock(&at, &other, None)
    );
    let taken = (taken.0.unwrap(), taken.1.unwrap());
    assert_ne!(taken.0, taken.1);
    let (one, other) = if taken.0 { (one, other) } else { (other, one) };
    assert_eq!(observed_lock().await.maintenance_lock, one);
    // An agent that was killed before it got the response can repeat the request. For the other
    // machine, losing is not an error.
    assert!(
        cluster
            .compare_and_swap_lock(&at, &one, None)
            .await
            .unwrap()
    );
    cluster
        .try_acquire_or_renew_lock(&at, &other, None)
        .await
        .unwrap();
    let first = observed_lock().await;
    assert_eq!(first.maintenance_lock, one);

    // After a renewal, a release that is based on an earlier observation has no effect.
    let renewed = MaintenanceLock {
        since: 20,
        ..one.clone()
    };
    cluster
        .try_acquire_or_renew_lock(&at, &renewed, Some(&first))
        .await
        .unwrap();
    cluster.release_lock(&at, &first).await.unwrap();
    let second = observed_lock().await;
    assert_eq!(second.maintenance_lock, renewed);
    let lost = MaintenanceLock {
        since: 30,
        ..one.clone()
    };
    let why = cluster
        .try_acquire_or_renew_lock(&at, &lost, Some(&first))
        .await;
    let why = why.unwrap_err().to_string();
    assert_eq!(
        why,
        "cannot acquire the maintenance lock: this machine no longer holds the lock, so it cannot renew it"
    );
    for _ in 0..2 {
        cluster.release_lock(&at, &second).await.unwrap();
        assert_eq!(query().await.1, Probe::Absent);
    }

    // Any member may take over the lock of a removed member, but only if the lock is unchanged
    // since it was observed.
    cluster
        .try_acquire_or_renew_lock(&at, &one, None)
        .await
        .unwrap();
    let (members, left) = query().await;
    let own = members[0].id;
    assert_eq!(lock_status(&members, own, &left), LockStatus::NotNeeded);
    let two = [&members[..], &[other_member(own)]].concat();
    let LockStatus::Free(over) = lock_status(&two, own, &left) else {
        panic!("{left:?}")
    };
    let next = maintenance_lock(own.0, 40);
    cluster
        .try_acquire_or_renew_lock(&at, &next, over)
        .await
        .unwrap();
    assert_eq!(observed_lock().await.maintenance_lock, next);
    assert!(
        !cluster
            .compare_and_swap_lock(&at, &other, over)
            .await
            .unwrap()
    );
    assert_eq!(
        lock_status(&two, own, &query().await.1),
        LockStatus::Ours(&observed_lock().await)
    );

    // A lock record from a newer agent is reported as unreadable, not as absent.
    machines.etcdctl(0, &["put", "/machined/v1/turn", r#"{"version":2}"#]);
    let (_, maintenance_lock) = query().await;
    assert!(
        matches!(&maintenance_lock, Probe::Unreadable(why) if why.contains("has format version 2")),
        "{maintenance_lock:?}"
    );
}

fn other_member(own: MemberId) -> machine_plan::etcd::membership::EtcdMember {
    machine_plan::etcd::membership::EtcdMember {
        id: MemberId(own.0 ^ 1),
        name: "another".to_owned(),
        peer_urls: Vec::new(),
        learner: false,
        leader: false,
        applied: Probe::Absent,
    }
}
