//! Tests the etcd operations that an operator can request: recover, leave and discard.

use std::time::Duration;

use super::*;
use crate::etcd::maintenance_lock::{MaintenanceLock, ObservedLock};
use crate::etcd::membership::{EtcdMember, EtcdMembershipRecord, MemberId};
use crate::facts::HostFacts;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{EtcdRestoreProgress, ObservedFile, ObservedState};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::plan_single_stage;
use crate::render::files::RenderedFile;

const DOCUMENT: &str =
    include_str!("../../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");

fn desired() -> DesiredState {
    let document = DOCUMENT.replace("hostname: w1", "hostname: own");
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let address = "192.0.2.9".parse().unwrap();
    let facts = HostFacts::with_node_ip(address);
    DesiredState::new(&bundle.config, &bundle.secrets.unwrap(), &facts, None, None)
}

fn etcd_operation(verb: EtcdOperationKind, done: bool) -> EtcdOperation {
    EtcdOperation {
        version: EtcdOperation::VERSION,
        id: format!("{}-7", verb.as_str()),
        by: "alice".to_owned(),
        ordered_ms: 7,
        verb,
        boot: String::new(),
        force: false,
        done,
    }
}

/// Returns the state of a machine that runs all control plane components.
fn running(desired: &DesiredState, operation: EtcdOperation) -> ObservedState {
    let files = desired.etcd.start.iter();
    let files = files.chain(&desired.api_server).chain(&desired.controllers);
    let state = |file: &RenderedFile| {
        let state = ObservedFile {
            digest: file.digest(),
            mode: file.mode,
        };
        (file.path.clone(), Probe::Seen(state))
    };
    let mut observed = ObservedState::default();
    observed.orders.etcd = Probe::Seen(operation);
    observed.host.files = files.map(state).collect();
    observed.etcd.data = Probe::Seen(());
    observed.orders.etcd_runs = Probe::Seen(());
    observed.kube.api_server = Probe::Seen(());
    observed
}

fn describe_plan(observed: &ObservedState) -> String {
    match plan_single_stage(Stage::Etcd, &desired(), observed, 0).unwrap() {
        Verdict::Act { actions } => {
            let actions: Vec<_> = actions.iter().map(ToString::to_string).collect();
            actions.join(", ")
        }
        Verdict::Blocked {
            reason, next_step, ..
        } => {
            format!("{reason} / {}", next_step.unwrap_or_default())
        }
        other => format!("{other:?}"),
    }
}

/// Returns `state` with the maintenance lock held by the given member.
fn locked_by(state: &ObservedState, member: u64) -> ObservedState {
    let maintenance_lock = MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: format!("cp{member}"),
        member: MemberId(member),
        purpose: LockPurpose::RestartEtcd,
        boot: "b".to_owned(),
        since: 0,
        order: None,
    };
    let mut observed = state.clone();
    observed.etcd.maintenance_lock = Probe::Seen(ObservedLock {
        maintenance_lock,
        revision: 7,
    });
    observed
}

/// Plans the etcd stage and applies the effects of its actions to `observed`.
fn apply_plan(observed: &mut ObservedState) {
    let Verdict::Act { actions } = plan_single_stage(Stage::Etcd, &desired(), observed, 0).unwrap()
    else {
        panic!("{}", describe_plan(observed));
    };
    for action in actions {
        match action {
            Action::RemoveFile { path } => {
                observed.host.files.insert(path, Probe::Absent);
            }
            Action::RestoreEtcd { .. } => observed.orders.restored = EtcdRestoreProgress::Whole,
            Action::PlaceEtcd { .. } => {
                observed.orders.restored = EtcdRestoreProgress::InPlace;
                observed.etcd.membership = Probe::Absent;
                observed.etcd.data = Probe::Seen(());
            }
            Action::SetEtcdAside { .. } => {
                observed.etcd.membership = Probe::Absent;
                observed.etcd.data = Probe::Absent;
            }
            Action::FinishEtcdOrder { .. } => {
                if let Probe::Seen(operation) = &mut observed.orders.etcd {
                    operation.done = true;
                }
            }
            other => panic!("{other}"),
        }
    }
}

#[test]
fn recovery_stops_components_then_restores_swaps_data_and_restarts_etcd() {
    let source = RecoverySource::Snapshot {
        sha256: "0a".to_owned(),
    };
    let mut state = running(
        &desired(),
        etcd_operation(EtcdOperationKind::Recover(source), false),
    );
    let first = describe_plan(&state);
    assert!(
        first.contains("kube-apiserver.yaml") && !first.contains("etcd.yaml"),
        "{first}"
    );
    apply_plan(&mut state);
    assert_eq!(
        describe_plan(&state),
        "waiting for the local API server to stop / "
    );
    state.kube.api_server = Probe::Absent;
    assert_eq!(
        describe_plan(&state),
        "remove /etc/kubernetes/manifests/etcd.yaml"
    );
    apply_plan(&mut state);
    assert_eq!(
        describe_plan(&state),
        "waiting for the local etcd member to stop / "
    );
    state.orders.etcd_runs = Probe::Unreadable("no".to_owned());
    assert!(
        describe_plan(&state)
            .starts_with("cannot check whether the local etcd member has stopped: no")
    );
    state.orders.etcd_runs = Probe::Absent;
    assert_eq!(
        describe_plan(&state),
        "restore etcd member own from a snapshot (operation recover-7)"
    );
    apply_plan(&mut state);
    assert_eq!(
        describe_plan(&state),
        "replace etcd's data with the restored data (operation recover-7), finish recover-7"
    );
    // The agent was interrupted between the two actions.
    let mut interrupted = state.clone();
    interrupted.orders.restored = EtcdRestoreProgress::InPlace;
    assert_eq!(describe_plan(&interrupted), "finish recover-7");
    apply_plan(&mut state);
    // From here on, the machine behaves like any member with data.
    assert_eq!(
        describe_plan(&state),
        "write /etc/kubernetes/manifests/etcd.yaml"
    );
}

#[test]
fn leave_needs_quorum_and_lock_then_removes_member_sets_data_aside_and_stays_out() {
    let member = |id, name: &str, url: &str, responds| EtcdMember {
        id: MemberId(id),
        name: name.to_owned(),
        peer_urls: vec![format!("https://{url}:2380")],
        learner: false,
        leader: false,
        applied: if responds {
            Probe::Seen(9)
        } else {
            Probe::Unreadable("silent".to_owned())
        },
    };
    let three = |last| {
        vec![
            member(1, "own", "192.0.2.9", true),
            member(2, "cp2", "b", true),
            member(3, "cp3", "c", last),
        ]
    };
    let mut state = running(&desired(), etcd_operation(EtcdOperationKind::Leave, false));
    assert!(describe_plan(&state).starts_with("cannot leave etcd until a voting member is found"));
    // The machine has no etcd data left and a bootstrap was requested since, so there is no member
    // to contact.
    let mut gone = ObservedState::default();
    gone.orders.etcd = state.orders.etcd.clone();
    gone.orders.bootstrap_ordered = true;
    assert_eq!(
        describe_plan(&gone),
        "set etcd's data aside (operation leave-7), finish leave-7"
    );
    let mut unreachable = gone;
    unreachable.orders.bootstrap_ordered = false;
    assert!(
        describe_plan(&unreachable).starts_with("cannot leave etcd until a voting member is found")
    );
    state.etcd.members = Probe::Unreadable("no quorum".to_owned());
    assert!(
        describe_plan(&state)
            .starts_with("cannot leave etcd until a voting member responds: no quorum")
    );
    // After a power loss etcd is started again, because with two voters the other cannot remove
    // this member alone.
    let path = desired().etcd.start.unwrap().path;
    let manifest = state.host.files.insert(path.clone(), Probe::Absent);
    assert_eq!(
        describe_plan(&state),
        "write /etc/kubernetes/manifests/etcd.yaml"
    );
    // An outdated manifest is rewritten: it may name an address that the machine no longer has, and
    // etcd could not start with it.
    let other = ObservedFile {
        digest: "other".to_owned(),
        mode: 0o600,
    };
    state.host.files.insert(path.clone(), Probe::Seen(other));
    assert_eq!(
        describe_plan(&state),
        "write /etc/kubernetes/manifests/etcd.yaml"
    );
    state.host.files.insert(path, manifest.unwrap());
    let joined = EtcdMembershipRecord::from_member_list(&three(true), MemberId(1), "own", true);
    state.etcd.membership = Probe::Seen(joined);
    state.etcd.members = Probe::Seen(three(false));
    assert!(
        describe_plan(&state)
            .starts_with("cannot leave etcd: without own, only 1 of the remaining 2 etcd voters")
    );
    state.etcd.members = Probe::Seen(three(true));
    let acquire = plan_single_stage(Stage::Etcd, &desired(), &state, 0).unwrap();
    let Verdict::Act { actions } = acquire else {
        panic!("{acquire:?}")
    };
    let [
        Action::AcquireLock {
            maintenance_lock,
            over: None,
        },
    ] = &actions[..]
    else {
        panic!("{actions:?}")
    };
    assert_eq!(maintenance_lock.order.as_deref(), Some("leave-7"));
    // Another machine holds the maintenance lock and may need this member's vote to finish. A
    // member without data cannot vote, so it does not wait.
    let other = locked_by(&state, 2);
    assert!(
        describe_plan(&other).starts_with("cannot leave etcd yet: cp2 holds the maintenance lock")
    );
    let mut off = other.clone();
    off.host
        .files
        .insert(desired().etcd.start.unwrap().path, Probe::Absent);
    assert_eq!(
        describe_plan(&off),
        "write /etc/kubernetes/manifests/etcd.yaml"
    );
    off.etcd.data = Probe::Absent;
    assert_eq!(
        describe_plan(&off),
        "remove etcd member own (1) from the cluster, as requested"
    );
    state.etcd.maintenance_lock = Probe::Seen(ObservedLock {
        maintenance_lock: maintenance_lock.clone(),
        revision: 7,
    });
    assert_eq!(
        describe_plan(&state),
        "renew the maintenance lock, to leave etcd, remove etcd member own (1) from the cluster, as requested"
    );
    state.etcd.members = Probe::Seen(three(true).split_off(1));
    apply_plan(&mut state);
    (state.kube.api_server, state.orders.etcd_runs) = (Probe::Absent, Probe::Absent);
    apply_plan(&mut state);
    assert_eq!(
        describe_plan(&state),
        "set etcd's data aside (operation leave-7), finish leave-7"
    );
    apply_plan(&mut state);
    assert_eq!(
        describe_plan(&state),
        "this machine left etcd at an operator's request (operation leave-7) / machinectl etcd join -n own"
    );
}

#[test]
fn machine_rejoins_as_a_learner_after_discarding_its_data() {
    let mut state = running(
        &desired(),
        etcd_operation(EtcdOperationKind::Discard, false),
    );
    for _ in 0..2 {
        apply_plan(&mut state);
        (state.kube.api_server, state.orders.etcd_runs) = (Probe::Absent, Probe::Absent);
    }
    // A machine that bootstrapped the cluster but went down before recording that must not
    // bootstrap a second cluster.
    let aside = "set etcd's data aside (operation discard-7), finish discard-7";
    assert_eq!(describe_plan(&state), aside);
    state.orders.bootstrap_ordered = true;
    assert_eq!(
        describe_plan(&state),
        format!("finish cluster bootstrap, {aside}")
    );
    state.orders.bootstrap_ordered = false;
    apply_plan(&mut state);
    state.etcd.members = Probe::Seen(vec![EtcdMember {
        id: MemberId(2),
        name: "cp2".to_owned(),
        peer_urls: vec!["https://b:2380".to_owned()],
        learner: false,
        leader: true,
        applied: Probe::Seen(9),
    }]);
    assert_eq!(describe_plan(&state), "add etcd member own as a learner");
    state.orders.etcd = Probe::Unreadable("damaged".to_owned());
    assert!(describe_plan(&state).starts_with("cannot read the pending etcd operation: damaged"));
}

#[test]
fn discard_is_suggested_if_member_was_removed_or_a_peer_is_in_another_cluster() {
    let joined = |voter| {
        let own = [EtcdMember {
            id: MemberId(1),
            name: "own".to_owned(),
            peer_urls: vec!["https://192.0.2.9:2380".to_owned()],
            learner: false,
            leader: false,
            applied: Probe::Seen(9),
        }];
        Probe::Seen(EtcdMembershipRecord::from_member_list(
            &own,
            MemberId(1),
            "own",
            voter,
        ))
    };
    let member = |id, applied| EtcdMember {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: vec![format!("https://cp{id}:2380")],
        learner: false,
        leader: false,
        applied,
    };
    let next = "machinectl etcd leave --discard -n own";
    for (members, expected) in [
        (
            vec![member(2, Probe::Seen(9))],
            Some("this machine's etcd member 1 has been removed from the cluster"),
        ),
        (
            vec![member(1, Probe::Seen(9)), member(2, Probe::Absent)],
            Some("the address of etcd member cp2 now responds for a different cluster"),
        ),
        (
            vec![member(1, Probe::Seen(9)), member(2, Probe::Seen(9))],
            None,
        ),
    ] {
        for voter in [true, false] {
            let mut state = ObservedState::default();
            state.etcd.data = Probe::Seen(());
            state.etcd.membership = joined(voter);
            state.etcd.members = Probe::Seen(members.clone());
            let summary = describe_plan(&state);
            match expected {
                Some(prefix) => assert!(
                    summary.starts_with(prefix) && summary.contains(next),
                    "{summary}"
                ),
                None => assert!(!summary.contains(next), "{summary}"),
            }
        }
    }
}

#[test]
fn recovery_requested_before_a_reboot_first_waits_for_other_members() {
    let desired = desired();
    let summary = |force, boot: &str, up: Duration| {
        let operation = EtcdOperation {
            force,
            boot: "first".to_owned(),
            ..etcd_operation(EtcdOperationKind::Recover(RecoverySource::Data), false)
        };
        let mut state = running(&desired, operation);
        (state.host.up, state.host.boot) = (up, boot.to_owned());
        match plan_single_stage(Stage::Etcd, &desired, &state, 0).unwrap() {
            Verdict::Blocked { next_step, .. } => next_step.unwrap(),
            Verdict::Act { actions } => actions[0].to_string(),
            other => panic!("{other:?}"),
        }
    };
    let soon = Duration::from_secs(90);
    let stops_pods = "remove /etc/kubernetes/manifests/";
    assert!(summary(false, "first", soon).starts_with(stops_pods));
    let next_step_text = summary(false, "second", soon);
    assert!(
        next_step_text.contains("repeat machinectl etcd recover -n own with --force"),
        "{next_step_text}"
    );
    assert!(summary(false, "second", PEER_STARTUP_WAIT).starts_with(stops_pods));
    assert!(summary(true, "second", soon).starts_with(stops_pods));
}
