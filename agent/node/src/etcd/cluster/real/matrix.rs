//! Interrupts each request to the etcd cluster at every step. These tests cover the etcd rows of
//! `docs/crash-matrix.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use machine_plan::action::Action;
use machine_plan::maintenance_lock::renews;
use machine_plan::membership::MemberId;
use machine_plan::observed::Probe;
use machine_plan::order::EtcdVerb;
use machine_plan::stages::{Stage, verdict};
use machine_plan::verdict::Verdict;

use super::machines::{EtcdMachine, Machines, TOGETHER, agent, elsewhere};
use crate::crash_matrix::{disk, kind, proven};
use crate::durable::steps;
use crate::ledger::OrderState;
use crate::testing::within;

/// A timestamp, in seconds, later than every other event in this test.
const LATER: i64 = 1000;

impl EtcdMachine {
    async fn next(&self) -> Option<Action> {
        let desired = self.desired();
        let observed = self.observe(&desired).await;
        match verdict(Stage::Etcd, &desired, &observed, 0).unwrap() {
            // Skips lock renewals, which only precede the action under test.
            Verdict::Act { actions } => actions.into_iter().find(|action| {
                !matches!(action, Action::AcquireLock { maintenance_lock, over } if renews(maintenance_lock, over.as_ref()))
            }),
            _ => None,
        }
    }

    /// Returns the membership action that this machine would plan if it held the virtual IP.
    pub(super) async fn with_the_address(&self) -> Option<Action> {
        let desired = self.desired();
        let mut observed = self.observe(&desired).await;
        observed.host.holds_virtual_ip = true;
        match verdict(Stage::Members, &desired, &observed, 0).unwrap() {
            Verdict::Act { actions } => actions.into_iter().next(),
            _ => None,
        }
    }

    /// Returns the planned action that clears the alarm of a removed member, if there is one.
    async fn about_alarms(&self) -> Option<Action> {
        let next = self.with_the_address().await;
        next.filter(|action| kind(action) == "DisarmAlarm")
    }

    /// Returns the action of the maintenance lock stage, assuming a healthy API server.
    async fn after_its_lock(&self) -> Option<Action> {
        let mut desired = self.desired();
        let mut observed = self.observe(&desired).await;
        // This test runs no API server.
        desired.api_server = None;
        observed.kube.api_server = Probe::Seen(());
        match verdict(Stage::MaintenanceLock, &desired, &observed, LATER).unwrap() {
            Verdict::Act { actions } => actions.into_iter().next(),
            _ => None,
        }
    }

    async fn act(&self, action: &Action) {
        let done = self.execute(&self.desired(), action).await;
        done.unwrap_or_else(|e| panic!("{action}: {e}"));
    }

    /// Executes planned actions until an action of this kind is next.
    async fn until_next(&self, name: &str) -> Action {
        let mut failed = Vec::new();
        for _ in 0..10 {
            match self.next().await {
                Some(action) if kind(&action) == name => return action,
                // Like the agent's loop, plans again after a request fails or times out.
                Some(action) => {
                    let done = self.execute(&self.desired(), &action).await;
                    failed.extend(done.err().map(|e| format!("{action}: {e}")));
                }
                None => break,
            }
        }
        let next = self.next().await;
        panic!("expected {name} to be planned, but got {next:?}; failed actions: {failed:?}");
    }

    /// Returns the member IDs under which `other` lists this machine, and whether each is a voter.
    async fn seen_by(&self, other: &Self) -> Vec<(machine_plan::membership::MemberId, bool)> {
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
        let members = within(TOGETHER, "the member list", listed).await;
        let here = members.iter().filter(|m| m.peer_urls.contains(&url));
        here.map(|m| (m.id, !m.learner)).collect()
    }

    /// Checks that this machine is a learner, has stored its member ID, and is about to write
    /// etcd's manifest.
    async fn has_joined(&self, other: &Self) {
        self.until_next("WriteFile").await;
        let kept = self.ledger.membership().unwrap().unwrap();
        assert_eq!(self.seen_by(other).await, [(kept.id, false)]);
    }

    /// Resets this machine to its state before joining, and returns the join action.
    async fn is_out(&self, other: &Self) -> Action {
        for (id, _) in self.seen_by(other).await {
            let at = [other.address()].into();
            other.cluster.remove(&at, id, "cp2").await.unwrap();
        }
        self.ledger.forget_membership().unwrap();
        let next = self.next().await.unwrap();
        assert_eq!(kind(&next), "JoinEtcd");
        next
    }
}

#[tokio::test]
async fn what_is_asked_of_the_cluster_ends_at_any_step() {
    let mut machines = Machines::new();
    let [one, two, _] = <[_; 3]>::try_from(machines.machines.clone()).ok().unwrap();
    for index in [1, 2] {
        machines.lose(index).await;
    }
    machines.lost[1] = false;
    one.ledger.order_bootstrap("test").unwrap();
    let founded = async |_: &mut Machines| {
        let order = one.ledger.bootstrap_order().unwrap().unwrap();
        order.state == OrderState::Done && one.ledger.membership().unwrap().is_some()
    };
    machines.until("a single-member cluster", founded).await;
    machines.agents[0].abort();

    defragment(&one).await;
    join(&one, &two).await;
    remove(&one, &two).await;
    promote(&mut machines, &one, &two).await;
    maintenance_lock(&one, &two).await;
    Box::pin(alarm(&one)).await;
    update(&mut machines, &one, &two).await;
    leave(&mut machines, &one, &two).await;
}

async fn join(one: &EtcdMachine, two: &EtcdMachine) {
    let folder = two.scratch.path().join("ledger");
    let roots = [folder.as_path()];
    // Killed before the action: the same action is planned again.
    let action = two.is_out(one).await;
    assert_eq!(two.next().await, Some(action.clone()));
    two.ledger.keep_control_planes(&[]).unwrap();
    let before = disk::read(&roots);
    steps::record(usize::MAX);
    two.act(&action).await;
    let all = steps::recorded();
    two.has_joined(one).await;
    // Killed after etcd has added the member: at each step of storing the membership, and after the
    // last step.
    let mut ways = BTreeSet::new();
    for count in 0..=all.len() {
        let action = two.is_out(one).await;
        // After a failed write, each reconcile pass checks whether the ledger is writable again.
        assert_eq!(two.ledger.unwritable(), None);
        steps::record(count);
        let done = two.execute(&two.desired(), &action).await;
        let taken = steps::recorded();
        assert_eq!(done.is_ok(), count == all.len());
        two.has_joined(one).await;
        ways.extend(disk::cut(&before, &taken));
    }
    // Power cut: the ledger is in any state that the cut could leave, and etcd has already added
    // the member.
    for left in ways {
        let action = two.is_out(one).await;
        two.act(&action).await;
        disk::put(&roots, &left);
        two.has_joined(one).await;
    }
    proven("JoinEtcd", [true; 6]);
}

async fn remove(one: &EtcdMachine, two: &EtcdMachine) {
    // The member was added, but its machine has not stored the membership.
    let action = two.is_out(one).await;
    two.act(&action).await;
    two.ledger.forget_membership().unwrap();
    let action = two.next().await.unwrap();
    assert_eq!(kind(&action), "RemoveMember");
    assert_eq!(two.next().await, Some(action.clone()));
    for _ in 0..2 {
        two.act(&action).await;
        assert_eq!(two.seen_by(one).await, []);
        assert_eq!(two.next().await.as_ref().map(kind), Some("JoinEtcd"));
    }
    proven("RemoveMember", [true, false, true, false, false, false]);
}

async fn promote(machines: &mut Machines, one: &EtcdMachine, two: &EtcdMachine) {
    let action = two.until_next("WriteFile").await;
    two.act(&action).await;
    let caught_up = async |_: &mut Machines| {
        let next = two.next().await;
        next.as_ref().map(kind) == Some("PromoteMember")
    };
    machines.until("the learner catches up", caught_up).await;
    let action = two.next().await.unwrap();
    assert_eq!(two.next().await, Some(action.clone()));
    let kept = two.ledger.membership().unwrap().unwrap();
    // etcd may briefly report that the learner is not ready for promotion.
    let promoted = async |_: &mut Machines| two.execute(&two.desired(), &action).await.is_ok();
    machines.until("the learner is promoted", promoted).await;
    for _ in 0..2 {
        assert_eq!(two.seen_by(one).await, [(kept.id, true)]);
        assert_eq!(two.next().await.as_ref().map(kind), Some("KeepMembership"));
        two.act(&action).await;
    }
    proven("PromoteMember", [true, false, true, false, false, false]);
    let keep = two.until_next("KeepMembership").await;
    two.act(&keep).await;
}

async fn maintenance_lock(one: &EtcdMachine, two: &EtcdMachine) {
    // Changes both manifests, so that both machines need a restart.
    let manifests = [one, two].map(|machine| machine.manifest());
    let right = manifests
        .each_ref()
        .map(|path| std::fs::read(path).unwrap());
    for (path, right) in manifests.iter().zip(&right) {
        let other = [right, &b"# another\n"[..]].concat();
        crate::durable::replace(path.as_ref(), &other, 0o600).unwrap();
    }
    let action = two.until_next("AcquireLock").await;
    let late = one.until_next("AcquireLock").await;
    assert_eq!(two.next().await, Some(action.clone()));
    for _ in 0..2 {
        two.act(&action).await;
        assert_eq!(two.next().await.as_ref().map(kind), Some("WriteFile"));
        // This request was planned before the other machine acquired the lock, and arrives too
        // late.
        one.act(&late).await;
        assert_eq!(one.next().await, None, "cp1 must wait for the maintenance lock");
        assert_eq!(
            two.after_its_lock().await,
            None,
            "cp2 must keep the lock while its manifest is outdated"
        );
    }
    proven("AcquireLock", [true, false, true, false, false, false]);

    for (path, right) in manifests.iter().zip(&right) {
        crate::durable::replace(path.as_ref(), right, 0o600).unwrap();
    }
    assert_eq!(one.after_its_lock().await, None, "cp1 must not release a lock that cp2 holds");
    let action = two.after_its_lock().await.unwrap();
    assert_eq!(kind(&action), "ReleaseLock");
    assert_eq!(two.after_its_lock().await, Some(action.clone()));
    for _ in 0..2 {
        two.act(&action).await;
        assert_eq!(two.after_its_lock().await, None);
        // A repeated release does not remove a lock that another machine has acquired since.
        one.act(&late).await;
        assert_eq!(kind(&one.after_its_lock().await.unwrap()), "ReleaseLock");
    }
    proven("ReleaseLock", [true, false, true, false, false, false]);
    let action = one.after_its_lock().await.unwrap();
    one.act(&action).await;
}

async fn alarm(one: &EtcdMachine) {
    let at = BTreeSet::from([one.address()]);
    let gone = MemberId(7);
    one.cluster.raise(one.address(), gone).await;
    let action = one.about_alarms().await.unwrap();
    assert_eq!(one.about_alarms().await, Some(action.clone()));
    assert!(one.cluster.look(&at).await.is_full());
    for _ in 0..2 {
        one.act(&action).await;
        assert_eq!(one.about_alarms().await, None);
        assert!(!one.cluster.look(&at).await.is_full());
    }
    proven("DisarmAlarm", [true, false, true, false, false, false]);
}

async fn defragment(one: &EtcdMachine) {
    // Plans as if the database had reached its quota.
    let next = async || {
        let desired = one.desired();
        let mut observed = one.observe(&desired).await;
        for told in observed.etcd.told.values_mut() {
            told.quota_bytes = told.db_bytes;
        }
        match verdict(Stage::Space, &desired, &observed, 0).unwrap() {
            Verdict::Act { actions } => actions.into_iter().next(),
            _ => None,
        }
    };
    assert_eq!(next().await, None);
    let own = one.ledger.membership().unwrap().unwrap().id;
    one.cluster.raise(one.address(), own).await;
    let action = next().await.unwrap();
    assert_eq!(kind(&action), "DefragmentEtcd");
    assert_eq!(next().await, Some(action.clone()));
    let at = BTreeSet::from([one.address()]);
    for _ in 0..2 {
        one.act(&action).await;
        assert!(one.cluster.members(&at).await.seen().is_some());
    }
    proven("DefragmentEtcd", [true, false, true, false, false, false]);
    // With the real quota there is free space, so the agent clears the alarm automatically.
    let desired = one.desired();
    let observed = one.observe(&desired).await;
    let Verdict::Act { actions } = verdict(Stage::Space, &desired, &observed, 0).unwrap() else {
        panic!("{:?}", observed.etcd.alarms)
    };
    one.act(&actions[0]).await;
    assert!(!one.cluster.look(&at).await.is_full());
}

async fn update(machines: &mut Machines, one: &EtcdMachine, two: &EtcdMachine) {
    let kept = two.ledger.membership().unwrap().unwrap();
    two.moves_to(elsewhere(1));
    one.hears_of(two.address());
    let action = two.until_next("UpdateMember").await;
    assert_eq!(two.next().await, Some(action.clone()));
    assert_eq!(two.seen_by(one).await, []);
    for _ in 0..2 {
        // In a two-member cluster, the update must succeed even though the member does not listen
        // on its new address yet.
        let told = async |_: &mut Machines| two.execute(&two.desired(), &action).await.is_ok();
        machines.until("the other member accepts the new peer URL", told).await;
        assert_eq!(two.seen_by(one).await, [(kept.id, true)]);
        assert_eq!(two.next().await.as_ref().map(kind), Some("WriteFile"));
    }
    proven("UpdateMember", [true, false, true, false, false, false]);
    let write = two.next().await.unwrap();
    two.act(&write).await;
    let at = BTreeSet::from([two.address()]);
    let serves = async |_: &mut Machines| {
        two.cluster.members(&at).await.seen().is_some() && two.next().await.is_none()
    };
    machines.until("the member serves at its new address", serves).await;
}

async fn leave(machines: &mut Machines, one: &EtcdMachine, two: &std::sync::Arc<EtcdMachine>) {
    two.ledger
        .order_etcd((EtcdVerb::Leave, false), "test")
        .unwrap();
    let action = two.until_next("LeaveEtcd").await;
    assert_eq!(two.next().await, Some(action.clone()));
    let Action::LeaveEtcd { id, name } = &action else {
        panic!("{action}")
    };
    // Like the agent, also use the other members' addresses, because this machine stops being a
    // member midway.
    let at = BTreeSet::from([one.address(), two.address()]);
    for round in 0..2 {
        let url = two.desired().etcd.peer_url;
        let _ = two.cluster.forfeit(two.address(), &url, true).await;
        if round == 0 {
            // The agent is killed after the leadership transfer and before the removal.
            let again = async |_: &mut Machines| two.next().await.as_ref() == Some(&action);
            machines.until("LeaveEtcd is planned again", again).await;
        }
        let left = async |_: &mut Machines| {
            let asked = two.cluster.remove(&at, *id, name).await;
            asked.is_ok()
        };
        machines.until("the member is removed", left).await;
        assert_eq!(two.seen_by(one).await, []);
        assert_ne!(two.next().await.as_ref().map(kind), Some("LeaveEtcd"));
    }
    machines.agents[1] = agent(two);
    let done = async |_: &mut Machines| two.ledger.etcd_order().unwrap().unwrap().done;
    machines.until("the member's data is set aside", done).await;
    proven("LeaveEtcd", [true, true, true, false, false, false]);
}
