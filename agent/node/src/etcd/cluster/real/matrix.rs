//! Interrupts each request to the etcd cluster at every step. These tests cover the etcd rows of
//! `docs/crash-matrix.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use machine_plan::etcd::maintenance_lock::is_lock_renewal;
use machine_plan::etcd::membership::MemberId;
use machine_plan::etcd::operation::EtcdOperationKind;
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::stage::Stage;
use machine_plan::reconcile::stages::plan_single_stage;
use machine_plan::reconcile::verdict::Verdict;

use super::machines::{CLUSTER_TIMEOUT, EtcdMachine, Machines, alternate_address, spawn_agent};
use crate::crash_matrix::{assert_tested_cells, disk, kind};
use crate::durable::steps;
use crate::ledger::BootstrapState;
use crate::testing::within;

/// A timestamp, in seconds, later than every other event in this test.
const LATER: i64 = 1000;

impl EtcdMachine {
    async fn next_action(&self) -> Option<Action> {
        let desired = self.desired();
        let observed = self.observe(&desired).await;
        match plan_single_stage(Stage::Etcd, &desired, &observed, 0).unwrap() {
            // Skips lock renewals, which only precede the action under test.
            Verdict::Act { actions } => actions.into_iter().find(|action| {
                !matches!(action, Action::AcquireLock { maintenance_lock, over } if is_lock_renewal(maintenance_lock, over.as_ref()))
            }),
            _ => None,
        }
    }

    /// Returns the membership action that this machine would plan if it held the virtual IP.
    pub(super) async fn next_action_with_virtual_ip(&self) -> Option<Action> {
        let desired = self.desired();
        let mut observed = self.observe(&desired).await;
        observed.host.holds_virtual_ip = true;
        match plan_single_stage(Stage::Members, &desired, &observed, 0).unwrap() {
            Verdict::Act { actions } => actions.into_iter().next(),
            _ => None,
        }
    }

    /// Returns the planned action that clears the alarm of a removed member, if there is one.
    async fn next_alarm_action(&self) -> Option<Action> {
        let next = self.next_action_with_virtual_ip().await;
        next.filter(|action| kind(action) == "DisarmAlarm")
    }

    /// Returns the action of the maintenance lock stage, assuming a healthy API server.
    async fn next_lock_action(&self) -> Option<Action> {
        let mut desired = self.desired();
        let mut observed = self.observe(&desired).await;
        // This test runs no API server.
        desired.api_server = None;
        observed.kube.api_server = Probe::Seen(());
        match plan_single_stage(Stage::MaintenanceLock, &desired, &observed, LATER).unwrap() {
            Verdict::Act { actions } => actions.into_iter().next(),
            _ => None,
        }
    }

    async fn act(&self, action: &Action) {
        let done = self.execute(&self.desired(), action).await;
        done.unwrap_or_else(|e| panic!("{action}: {e}"));
    }

    /// Executes planned actions until an action of this kind is next.
    async fn advance_to(&self, name: &str) -> Action {
        let mut failed = Vec::new();
        for _ in 0..10 {
            match self.next_action().await {
                Some(action) if kind(&action) == name => return action,
                // Like the agent's loop, plans again after a request fails or times out.
                Some(action) => {
                    let done = self.execute(&self.desired(), &action).await;
                    failed.extend(done.err().map(|e| format!("{action}: {e}")));
                }
                None => break,
            }
        }
        let next = self.next_action().await;
        panic!("expected {name} to be planned, but got {next:?}; failed actions: {failed:?}");
    }

    /// Returns the member IDs under which `other` lists this machine, and whether each is a voter.
    async fn listed_by(
        &self,
        other: &Self,
    ) -> Vec<(machine_plan::etcd::membership::MemberId, bool)> {
        let at = [other.address()].into();
        let url = self.desired().etcd.peer_url;
        let listed = async {
            loop {
                // After a membership change, the cluster may briefly have no leader.
                if let Probe::Seen(members) = other.cluster.members(&at).await {
                    break members;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let members = within(CLUSTER_TIMEOUT, "the member list", listed).await;
        let here = members.iter().filter(|m| m.peer_urls.contains(&url));
        here.map(|m| (m.id, !m.learner)).collect()
    }

    /// Checks that this machine is a learner, has stored its member ID, and is about to write
    /// etcd's manifest.
    async fn assert_joined(&self, other: &Self) {
        self.advance_to("WriteFile").await;
        let stored = self.ledger.etcd_membership().unwrap().unwrap();
        assert_eq!(self.listed_by(other).await, [(stored.id, false)]);
    }

    /// Resets this machine to its state before joining, and returns the join action.
    async fn undo_join(&self, other: &Self) -> Action {
        for (id, _) in self.listed_by(other).await {
            let at = [other.address()].into();
            other.cluster.remove_member(&at, id, "cp2").await.unwrap();
        }
        self.ledger.remove_etcd_membership().unwrap();
        let next = self.next_action().await.unwrap();
        assert_eq!(kind(&next), "JoinEtcd");
        next
    }
}

#[tokio::test]
async fn etcd_cluster_actions_survive_a_crash_at_any_step() {
    let mut machines = Machines::new();
    let [one, two, _] = <[_; 3]>::try_from(machines.machines.clone()).ok().unwrap();
    for index in [1, 2] {
        machines.power_off(index).await;
    }
    machines.powered_off[1] = false;
    one.ledger.request_bootstrap("test").unwrap();
    let bootstrapped = async |_: &mut Machines| {
        let order = one.ledger.bootstrap_operation().unwrap().unwrap();
        order.state == BootstrapState::Done && one.ledger.etcd_membership().unwrap().is_some()
    };
    machines
        .until("a single-member cluster", bootstrapped)
        .await;
    machines.agents[0].abort();

    defragment(&one).await;
    join(&one, &two).await;
    remove(&one, &two).await;
    promote(&mut machines, &one, &two).await;
    check_maintenance_lock(&one, &two).await;
    Box::pin(alarm(&one)).await;
    update(&mut machines, &one, &two).await;
    leave(&mut machines, &one, &two).await;
}

async fn join(one: &EtcdMachine, two: &EtcdMachine) {
    let folder = two.scratch.path().join("ledger");
    let roots = [folder.as_path()];
    // Killed before the action: the same action is planned again.
    let action = two.undo_join(one).await;
    assert_eq!(two.next_action().await, Some(action.clone()));
    two.ledger.store_control_plane_addresses(&[]).unwrap();
    let before = disk::read(&roots);
    steps::record(usize::MAX);
    two.act(&action).await;
    let all = steps::recorded();
    two.assert_joined(one).await;
    // Killed after etcd has added the member: at each step of storing the membership, and after the
    // last step.
    let mut crash_states = BTreeSet::new();
    for count in 0..=all.len() {
        let action = two.undo_join(one).await;
        // After a failed write, each reconcile pass checks whether the ledger is writable again.
        assert_eq!(two.ledger.recheck_write_failure(), None);
        steps::record(count);
        let done = two.execute(&two.desired(), &action).await;
        let recorded = steps::recorded();
        assert_eq!(done.is_ok(), count == all.len());
        two.assert_joined(one).await;
        crash_states.extend(disk::after_power_cut(&before, &recorded));
    }
    // Power cut: the ledger is in any state that the cut could leave, and etcd has already added
    // the member.
    for left in crash_states {
        let action = two.undo_join(one).await;
        two.act(&action).await;
        disk::restore(&roots, &left);
        two.assert_joined(one).await;
    }
    assert_tested_cells("JoinEtcd", [true; 6]);
}

async fn remove(one: &EtcdMachine, two: &EtcdMachine) {
    // The member was added, but its machine has not stored the membership.
    let action = two.undo_join(one).await;
    two.act(&action).await;
    two.ledger.remove_etcd_membership().unwrap();
    let action = two.next_action().await.unwrap();
    assert_eq!(kind(&action), "RemoveMember");
    assert_eq!(two.next_action().await, Some(action.clone()));
    for _ in 0..2 {
        two.act(&action).await;
        assert_eq!(two.listed_by(one).await, []);
        assert_eq!(two.next_action().await.as_ref().map(kind), Some("JoinEtcd"));
    }
    assert_tested_cells("RemoveMember", [true, false, true, false, false, false]);
}

async fn promote(machines: &mut Machines, one: &EtcdMachine, two: &EtcdMachine) {
    let action = two.advance_to("WriteFile").await;
    two.act(&action).await;
    let caught_up = async |_: &mut Machines| {
        let next = two.next_action().await;
        next.as_ref().map(kind) == Some("PromoteMember")
    };
    machines.until("the learner catches up", caught_up).await;
    let action = two.next_action().await.unwrap();
    assert_eq!(two.next_action().await, Some(action.clone()));
    let stored = two.ledger.etcd_membership().unwrap().unwrap();
    // etcd may briefly report that the learner is not ready for promotion.
    let promoted = async |_: &mut Machines| two.execute(&two.desired(), &action).await.is_ok();
    machines.until("the learner is promoted", promoted).await;
    for _ in 0..2 {
        assert_eq!(two.listed_by(one).await, [(stored.id, true)]);
        assert_eq!(
            two.next_action().await.as_ref().map(kind),
            Some("KeepMembership")
        );
        two.act(&action).await;
    }
    assert_tested_cells("PromoteMember", [true, false, true, false, false, false]);
    let keep = two.advance_to("KeepMembership").await;
    two.act(&keep).await;
}

async fn check_maintenance_lock(one: &EtcdMachine, two: &EtcdMachine) {
    // Changes both manifests, so that both machines need a restart.
    let manifests = [one, two].map(|machine| machine.manifest());
    let original = manifests
        .each_ref()
        .map(|path| std::fs::read(path).unwrap());
    for (path, original) in manifests.iter().zip(&original) {
        let other = [original, &b"# another\n"[..]].concat();
        crate::durable::write_atomically(path.as_ref(), &other, 0o600).unwrap();
    }
    let action = two.advance_to("AcquireLock").await;
    let late = one.advance_to("AcquireLock").await;
    assert_eq!(two.next_action().await, Some(action.clone()));
    for _ in 0..2 {
        two.act(&action).await;
        assert_eq!(
            two.next_action().await.as_ref().map(kind),
            Some("WriteFile")
        );
        // This request was planned before the other machine acquired the lock, and arrives too
        // late.
        one.act(&late).await;
        assert_eq!(
            one.next_action().await,
            None,
            "cp1 must wait for the maintenance lock"
        );
        assert_eq!(
            two.next_lock_action().await,
            None,
            "cp2 must keep the lock while its manifest is outdated"
        );
    }
    assert_tested_cells("AcquireLock", [true, false, true, false, false, false]);

    for (path, original) in manifests.iter().zip(&original) {
        crate::durable::write_atomically(path.as_ref(), original, 0o600).unwrap();
    }
    assert_eq!(
        one.next_lock_action().await,
        None,
        "cp1 must not release a lock that cp2 holds"
    );
    let action = two.next_lock_action().await.unwrap();
    assert_eq!(kind(&action), "ReleaseLock");
    assert_eq!(two.next_lock_action().await, Some(action.clone()));
    for _ in 0..2 {
        two.act(&action).await;
        assert_eq!(two.next_lock_action().await, None);
        // A repeated release does not remove a lock that another machine has acquired since.
        one.act(&late).await;
        assert_eq!(kind(&one.next_lock_action().await.unwrap()), "ReleaseLock");
    }
    assert_tested_cells("ReleaseLock", [true, false, true, false, false, false]);
    let action = one.next_lock_action().await.unwrap();
    one.act(&action).await;
}

async fn alarm(one: &EtcdMachine) {
    let at = BTreeSet::from([one.address()]);
    let gone = MemberId(7);
    one.cluster.raise_nospace_alarm(one.address(), gone).await;
    let action = one.next_alarm_action().await.unwrap();
    assert_eq!(one.next_alarm_action().await, Some(action.clone()));
    assert!(
        one.cluster
            .observe_members_alarms_and_lock(&at)
            .await
            .has_nospace_alarm()
    );
    for _ in 0..2 {
        one.act(&action).await;
        assert_eq!(one.next_alarm_action().await, None);
        assert!(
            !one.cluster
                .observe_members_alarms_and_lock(&at)
                .await
                .has_nospace_alarm()
        );
    }
    assert_tested_cells("DisarmAlarm", [true, false, true, false, false, false]);
}

async fn defragment(one: &EtcdMachine) {
    // Plans as if the database had reached its quota.
    let next = async || {
        let desired = one.desired();
        let mut observed = one.observe(&desired).await;
        for status in observed.etcd.told.values_mut() {
            status.quota_bytes = status.db_bytes;
        }
        match plan_single_stage(Stage::Space, &desired, &observed, 0).unwrap() {
            Verdict::Act { actions } => actions.into_iter().next(),
            _ => None,
        }
    };
    assert_eq!(next().await, None);
    let own = one.ledger.etcd_membership().unwrap().unwrap().id;
    one.cluster.raise_nospace_alarm(one.address(), own).await;
    let action = next().await.unwrap();
    assert_eq!(kind(&action), "DefragmentEtcd");
    assert_eq!(next().await, Some(action.clone()));
    let at = BTreeSet::from([one.address()]);
    for _ in 0..2 {
        one.act(&action).await;
        assert!(one.cluster.members(&at).await.seen().is_some());
    }
    assert_tested_cells("DefragmentEtcd", [true, false, true, false, false, false]);
    // With the real quota there is free space, so the agent clears the alarm automatically.
    let desired = one.desired();
    let observed = one.observe(&desired).await;
    let Verdict::Act { actions } = plan_single_stage(Stage::Space, &desired, &observed, 0).unwrap()
    else {
        panic!("{:?}", observed.etcd.alarms)
    };
    one.act(&actions[0]).await;
    assert!(
        !one.cluster
            .observe_members_alarms_and_lock(&at)
            .await
            .has_nospace_alarm()
    );
}

async fn update(machines: &mut Machines, one: &EtcdMachine, two: &EtcdMachine) {
    let stored = two.ledger.etcd_membership().unwrap().unwrap();
    two.change_address(alternate_address(1));
    one.add_peer_address(two.address());
    let action = two.advance_to("UpdateMember").await;
    assert_eq!(two.next_action().await, Some(action.clone()));
    assert_eq!(two.listed_by(one).await, []);
    for _ in 0..2 {
        // In a two-member cluster, the update must succeed even though the member does not listen
        // on its new address yet.
        let status = async |_: &mut Machines| two.execute(&two.desired(), &action).await.is_ok();
        machines
            .until("the other member accepts the new peer URL", status)
            .await;
        assert_eq!(two.listed_by(one).await, [(stored.id, true)]);
        assert_eq!(
            two.next_action().await.as_ref().map(kind),
            Some("WriteFile")
        );
    }
    assert_tested_cells("UpdateMember", [true, false, true, false, false, false]);
    let write = two.next_action().await.unwrap();
    two.act(&write).await;
    let at = BTreeSet::from([two.address()]);
    let serves = async |_: &mut Machines| {
        two.cluster.members(&at).await.seen().is_some() && two.next_action().await.is_none()
    };
    machines
        .until("the member serves at its new address", serves)
        .await;
}

async fn leave(machines: &mut Machines, one: &EtcdMachine, two: &std::sync::Arc<EtcdMachine>) {
    two.ledger
        .request_etcd_operation((EtcdOperationKind::Leave, false), "test")
        .unwrap();
    let action = two.advance_to("LeaveEtcd").await;
    assert_eq!(two.next_action().await, Some(action.clone()));
    let Action::LeaveEtcd { id, name } = &action else {
        panic!("{action}")
    };
    // Like the agent, also use the other members' addresses, because this machine stops being a
    // member midway.
    let at = BTreeSet::from([one.address(), two.address()]);
    for round in 0..2 {
        let url = two.desired().etcd.peer_url;
        let _ = two
            .cluster
            .transfer_leadership(two.address(), &url, true)
            .await;
        if round == 0 {
            // The agent is killed after the leadership transfer and before the removal.
            let again = async |_: &mut Machines| two.next_action().await.as_ref() == Some(&action);
            machines.until("LeaveEtcd is planned again", again).await;
        }
        let left = async |_: &mut Machines| {
            let result = two.cluster.remove_member(&at, *id, name).await;
            result.is_ok()
        };
        machines.until("the member is removed", left).await;
        assert_eq!(two.listed_by(one).await, []);
        assert_ne!(
            two.next_action().await.as_ref().map(kind),
            Some("LeaveEtcd")
        );
    }
    machines.agents[1] = spawn_agent(two);
    let done = async |_: &mut Machines| two.ledger.etcd_operation().unwrap().unwrap().done;
    machines.until("the member's data is set aside", done).await;
    assert_tested_cells("LeaveEtcd", [true, true, true, false, false, false]);
}
