//! Tests with real etcd processes: three machines form a cluster while their agents and members are
//! killed, and then one machine loses its disk.

mod address_change;
mod alarms;
mod locks;
mod machine;
mod machines;
mod matrix;
mod recover;

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use rand::RngExt;

use crate::crash_matrix::{assert_tested_cells, kind};
use crate::etcd::empty_log::tests::{EMPTY_LOG, write_log};
use crate::testing::control_plane::etcd_tool;
use crate::testing::within;
use machines::{CLUSTER_TIMEOUT, Machines, spawn_agent};

#[tokio::test]
async fn three_members_join_despite_kills_and_a_wiped_member_rejoins() {
    let mut machines = Machines::new();
    machines.machines[0]
        .ledger
        .request_bootstrap("test")
        .unwrap();
    let mut random = rand::rng();
    let mut left = 40;
    let all_joined = async |this: &mut Machines| {
        // Kills a random agent or etcd member. Requests that are lost must be retried.
        if left > 0 && random.random_bool(0.2) {
            left -= 1;
            let index = random.random_range(0..3);
            if random.random_bool(0.7) {
                this.kill_agent(index)
            } else {
                drop(this.etcds[index].take())
            }
        }
        left == 0
            && this
                .started_members(0)
                .iter()
                .filter(|(_, _, learner)| !learner)
                .count()
                == 3
    };
    machines
        .until("three voters despite the kills", all_joined)
        .await;
    machines.until_three_voters().await;
    let before = machines.started_members(0);

    // Wipes the bootstrap machine, which must rejoin and not bootstrap a second cluster. The
    // machine is off while its disk is replaced.
    machines.agents[0].abort();
    let _ = (&mut machines.agents[0]).await;
    drop(machines.etcds[0].take());
    machines.machines[0].wipe();
    machines.agents[0] = spawn_agent(&machines.machines[0]);
    let id = |listed: &[(String, String, bool)], name: &str| {
        listed
            .iter()
            .find(|(n, ..)| n == name)
            .map(|(_, id, _)| id.clone())
    };
    let old = id(&before, "cp1");
    let rejoined = async |this: &mut Machines| {
        let listed = this.started_members(1);
        let new = id(&listed, "cp1");
        new.is_some() && new != old && listed.iter().filter(|(_, _, learner)| !learner).count() == 3
    };
    machines
        .until("the wiped machine is a voter again", rejoined)
        .await;
    let now = machines.started_members(1);
    for name in ["cp2", "cp3"] {
        assert_eq!(
            id(&before, name),
            id(&now, name),
            "{name} must keep its member ID"
        );
    }
    check_snapshot_is_complete(&machines).await;
    check_leadership_transfer(&machines).await;
}

#[tokio::test]
async fn disk_latency_is_measured_on_every_member_of_an_idle_cluster() {
    let mut machines = Machines::new();
    let first = std::sync::Arc::clone(&machines.machines[0]);
    first.ledger.request_bootstrap("test").unwrap();
    machines.until_three_voters().await;
    for agent in &machines.agents {
        agent.abort();
    }
    let members = first.cluster.members(&[first.address()].into()).await;
    let measurements = first.cluster.measure_disks(members.seen().unwrap()).await;
    assert_eq!(measurements.len(), 3);
    for (name, sample) in measurements {
        let sample = sample.unwrap();
        assert!(
            sample.count >= 3 && !sample.total_time.is_zero(),
            "{name}: {sample:?}"
        );
    }
}

#[tokio::test]
async fn bootstrap_finishes_if_etcd_was_killed_before_its_first_log_entry() {
    let mut machines = Machines::new();
    let first = std::sync::Arc::clone(&machines.machines[0]);
    first.ledger.request_bootstrap("test").unwrap();
    // The log is recent, so etcd is started on it first.
    let data_dir = std::path::PathBuf::from(first.path("/var/lib/etcd"));
    write_log(&data_dir, EMPTY_LOG, SystemTime::now());
    let hangs = async |_: &mut Machines| {
        first.data.probe_empty_log() == Some(machine_plan::reconcile::observed::EmptyEtcdLog::InUse)
    };
    machines.until("etcd to hang on the empty log", hangs).await;
    let stored = async |_: &mut Machines| first.ledger.etcd_membership().unwrap().is_some();
    machines.until("the first member", stored).await;
    machines.until_three_voters().await;
    assert_eq!(first.data.probe_empty_log(), None);
    assert!(
        first
            .data
            .list_operations_that_moved_data_aside()
            .is_empty()
    );
}

#[tokio::test]
async fn concurrent_joins_both_return_and_add_exactly_one_learner() {
    let mut machines = Machines::new();
    for index in 1..3 {
        machines.agents[index].abort();
        let _ = (&mut machines.agents[index]).await;
    }
    machines.machines[0]
        .ledger
        .request_bootstrap("test")
        .unwrap();
    let first = async |this: &mut Machines| this.started_members(0).len() == 1;
    machines.until("the first member", first).await;
    let at = BTreeSet::from([machines.machines[0].address()]);
    let join = async |index: usize| {
        let machine = &machines.machines[index];
        let url = machine.desired().etcd.peer_url;
        machine
            .cluster
            .join_as_learner(&at, machine.name.as_str(), url.as_str(), &machine.ledger)
            .await
    };
    // etcd drops one of two concurrent membership changes and never answers that request.
    let (second, third) = futures_util::join!(join(1), join(2));
    second.unwrap();
    third.unwrap();
    let members = machines.machines[0].cluster.members(&at).await;
    let learners = members.seen().unwrap().iter().filter(|m| m.learner);
    assert_eq!(learners.count(), 1);
    let joined = |index: &usize| {
        machines.machines[*index]
            .ledger
            .etcd_membership()
            .unwrap()
            .is_some()
    };
    assert_eq!((1..3).filter(joined).count(), 1);
}

/// Checks that the machine with the virtual IP gives up etcd leadership, even if it is interrupted
/// before or after the transfer.
async fn check_leadership_transfer(machines: &Machines) {
    let leader = async || {
        let at = [machines.machines[0].address()].into();
        let elected = async {
            loop {
                let members = machines.machines[0].cluster.members(&at).await;
                let mut members = members.seen().into_iter().flatten();
                if let Some(leader) = members.find(|m| m.leader) {
                    break leader.name.clone();
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        within(CLUSTER_TIMEOUT, "an elected leader", elected).await
    };
    // Transfers leadership three times in a row.
    for _ in 0..3 {
        let leader_name = leader().await;
        for machine in machines.machines.iter().filter(|m| m.name != leader_name) {
            assert_eq!(machine.next_action_with_virtual_ip().await, None);
            let url = machine.desired().etcd.peer_url;
            let nothing = machine
                .cluster
                .transfer_leadership(machine.address(), &url, true)
                .await;
            assert_eq!(
                nothing.unwrap(),
                None,
                "only the leader transfers leadership"
            );
        }
        let machine = machines
            .machines
            .iter()
            .find(|m| m.name == leader_name)
            .unwrap();
        let action = machine.next_action_with_virtual_ip().await.unwrap();
        assert_eq!(kind(&action), "ForfeitLeadership");
        assert_eq!(
            machine.next_action_with_virtual_ip().await,
            Some(action.clone())
        );
        for _ in 0..2 {
            let done = machine.execute(&machine.desired(), &action).await;
            done.unwrap();
            assert_ne!(leader().await, machine.name);
            assert_eq!(machine.next_action_with_virtual_ip().await, None);
        }
        assert_tested_cells(kind(&action), [true, false, true, false, false, false]);
    }
}

async fn check_snapshot_is_complete(machines: &Machines) {
    let machine = &machines.machines[0];
    let at = BTreeSet::from([machine.address()]);
    let members = machine.cluster.members(&at).await;
    let members = members.seen().unwrap();
    assert_eq!(
        members.iter().filter(|m| m.leader).count(),
        1,
        "{members:?}"
    );
    let mut parts = machine.cluster.stream_snapshot(&at, None).await.unwrap();
    let mut bytes = Vec::new();
    let mut left = u64::MAX;
    while let Some(part) = parts.next().await {
        let (blob, remaining) = part.unwrap();
        bytes.extend(blob);
        left = remaining;
    }
    assert_eq!(left, 0);
    // etcdutl rejects a snapshot whose trailing digest is wrong.
    let file = machine.scratch.path().join("snapshot.db");
    crate::durable::write_atomically(&file, &bytes, 0o600).unwrap();
    let restored = Command::new(etcd_tool("etcdutl"))
        .args(["snapshot", "restore"])
        .arg(&file)
        .arg(format!(
            "--data-dir={}",
            machine.scratch.path().join("restored").display()
        ))
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&restored.stderr);
    assert!(restored.status.success(), "{stderr}");
}
