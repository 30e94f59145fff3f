//! Tests how stages acquire and release the maintenance lock, which lets only one control plane be
//! down at a time.

use super::*;
use crate::etcd::maintenance_lock::ObservedLock;
use crate::etcd::membership::{EtcdMember, EtcdMembershipRecord, MemberId};
use crate::etcd::operation::{EtcdOperation, EtcdOperationKind};
use crate::facts::HostFacts;
use crate::health::probe::Probe;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{ObservedFile, ObservedNode, ObservedState, ObservedUnit};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::plan_single_stage;
use crate::render::files::RenderedFile;

const DOCUMENT: &str =
    include_str!("../../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
const NOW: i64 = 1_795_219_260;

pub(in crate::reconcile::stages) fn desired() -> DesiredState {
    let document = DOCUMENT.replace("hostname: w1", "hostname: own");
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts::with_node_ip("192.0.2.9".parse().unwrap());
    DesiredState::new(&bundle.config, &bundle.secrets.unwrap(), &facts, None, None)
}

fn members(count: u64) -> Vec<EtcdMember> {
    let member = |id| EtcdMember {
        id: MemberId(id),
        name: match id {
            1 => "own".to_owned(),
            id => format!("cp{id}"),
        },
        peer_urls: vec![match id {
            1 => "https://192.0.2.9:2380".to_owned(),
            id => format!("https://cp{id}:2380"),
        }],
        learner: false,
        leader: false,
        applied: Probe::Seen(9),
    };
    (1..=count).map(member).collect()
}

fn observed_lock(member: u64, purpose: LockPurpose, ago: i64) -> ObservedLock {
    ObservedLock {
        maintenance_lock: MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: format!("cp{member}"),
            member: MemberId(member),
            purpose,
            boot: "b".to_owned(),
            since: NOW - ago,
            order: None,
        },
        revision: 7,
    }
}

pub(in crate::reconcile::stages) fn maintenance_lock(
    member: u64,
    purpose: LockPurpose,
    ago: i64,
) -> Probe<ObservedLock> {
    Probe::Seen(observed_lock(member, purpose, ago))
}

/// Returns the state of a healthy, up-to-date control plane in a cluster of `count` etcd members.
pub(in crate::reconcile::stages) fn healthy_state(
    desired: &DesiredState,
    count: u64,
) -> ObservedState {
    let files = desired.etcd.begun.last().into_iter();
    let files = files.chain(&desired.api_server).chain(&desired.controllers);
    let present = |file: &RenderedFile| {
        let state = ObservedFile {
            digest: file.digest(),
            mode: file.mode,
        };
        (file.path.clone(), Probe::Seen(state))
    };
    let all = members(count);
    let mut observed = ObservedState::default();
    observed.host.boot = "now".to_owned();
    observed.host.files = files.map(present).collect();
    observed.etcd.data = Probe::Seen(());
    observed.etcd.membership = Probe::Seen(EtcdMembershipRecord::from_member_list(
        &all,
        MemberId(1),
        "own",
        true,
    ));
    observed.etcd.members = Probe::Seen(all);
    observed.kube.api_server = Probe::Seen(());
    observed
}

/// Makes the file on disk differ from the desired file.
pub(in crate::reconcile::stages) fn mark_outdated(
    observed: &mut ObservedState,
    file: Option<&RenderedFile>,
) {
    let state = ObservedFile {
        digest: "other".to_owned(),
        mode: 0o600,
    };
    let path = file.unwrap().path.clone();
    observed.host.files.insert(path, Probe::Seen(state));
}

pub(in crate::reconcile::stages) fn describe_stage(
    stage: Stage,
    desired: &DesiredState,
    observed: &ObservedState,
) -> String {
    match plan_single_stage(stage, desired, observed, NOW).unwrap() {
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

#[test]
fn etcd_restart_api_server_restart_and_etcd_leave_acquire_the_lock_first() {
    let desired = desired();
    let mut etcd = healthy_state(&desired, 3);
    mark_outdated(&mut etcd, desired.etcd.start.as_ref());
    let mut api = healthy_state(&desired, 3);
    mark_outdated(&mut api, desired.api_server.as_ref());
    let mut leave = healthy_state(&desired, 3);
    leave.orders.etcd = Probe::Seen(EtcdOperation {
        version: EtcdOperation::VERSION,
        id: "leave-7".to_owned(),
        by: "alice".to_owned(),
        ordered_ms: 7,
        verb: EtcdOperationKind::Leave,
        boot: String::new(),
        force: false,
        done: false,
    });
    for (stage, observed, purpose, what, waits) in [
        (
            Stage::Etcd,
            etcd,
            "to restart etcd",
            "remove /etc/kubernetes/manifests/kube-apiserver.yaml",
            "cannot restart etcd with its new settings yet",
        ),
        (
            Stage::ControlPlane,
            api,
            "to restart its API server",
            "write /etc/kubernetes/manifests/kube-apiserver.yaml",
            "cannot restart the API server with its new settings yet",
        ),
        (
            Stage::Etcd,
            leave,
            "to leave etcd",
            "remove etcd member own (1) from the cluster, as requested",
            "cannot leave etcd yet",
        ),
    ] {
        let planned = |maintenance_lock, going_down| {
            let mut observed = observed.clone();
            observed.etcd.maintenance_lock = maintenance_lock;
            observed.orders.going_down = going_down;
            describe_stage(stage, &desired, &observed)
        };
        assert_eq!(
            planned(Probe::Absent, false),
            format!("acquire the maintenance lock, {purpose}")
        );
        // An old lock held by this machine is reused and renewed.
        let own = planned(maintenance_lock(1, LockPurpose::Reboot, 500), false);
        assert_eq!(
            own,
            format!("renew the maintenance lock, {purpose}, {what}")
        );
        let stale_holder = planned(maintenance_lock(9, LockPurpose::Reboot, 500), false);
        let expected = format!(
            "acquire the maintenance lock, {purpose}: the lock's previous holder cp9 is no longer an etcd member"
        );
        assert_eq!(stale_holder, expected);
        let held = planned(maintenance_lock(2, LockPurpose::Reboot, 60), false);
        let expected = format!(
            "{waits}: cp2 holds the maintenance lock, to reboot, since 2026-11-21T00:00:00Z: only \
             one control plane may be down at a time / machinectl status -n cp2 shows what the \
             lock holder is waiting for; if that machine is permanently gone, run: machinectl \
             etcd remove-member cp2"
        );
        assert_eq!(held, expected);
        let unknown = planned(Probe::Unreadable("junk".to_owned()), false);
        assert_eq!(
            unknown,
            format!("{waits}: cannot read the maintenance lock: junk / ")
        );
        for lock in [Probe::Absent, maintenance_lock(1, LockPurpose::Reboot, 5)] {
            assert_eq!(
                planned(lock, true),
                format!("{waits}: this machine is about to reboot or shut down / ")
            );
        }
    }
}

#[test]
fn own_or_removed_members_lock_is_replaced_by_compare_and_swap_with_timestamp_reset() {
    let desired = desired();
    let mut observed = healthy_state(&desired, 3);
    mark_outdated(&mut observed, desired.etcd.start.as_ref());
    for (member, purpose) in [(1, LockPurpose::RestartEtcd), (9, LockPurpose::Reboot)] {
        observed.etcd.maintenance_lock = maintenance_lock(member, purpose, 500);
        let verdict = plan_single_stage(Stage::Etcd, &desired, &observed, NOW).unwrap();
        let Verdict::Act { actions } = verdict else {
            panic!("{verdict:?}")
        };
        let expected = Action::AcquireLock {
            maintenance_lock: MaintenanceLock {
                holder: "own".to_owned(),
                boot: "now".to_owned(),
                ..observed_lock(1, LockPurpose::RestartEtcd, 0).maintenance_lock
            },
            over: observed.etcd.maintenance_lock.seen().cloned(),
        };
        assert_eq!(actions[0], expected);
    }
}

#[test]
fn etcd_or_api_server_change_skips_the_lock_if_single_control_plane_or_already_down() {
    let desired = desired();
    for (stage, file) in [
        (Stage::Etcd, &desired.etcd.start),
        (Stage::ControlPlane, &desired.api_server),
    ] {
        let path = &file.as_ref().unwrap().path;
        let writes = format!("write {path}");
        let others = maintenance_lock(2, LockPurpose::Reboot, 500);
        // The machine is the only control plane.
        let mut alone = healthy_state(&desired, 1);
        mark_outdated(&mut alone, file.as_ref());
        assert_eq!(describe_stage(stage, &desired, &alone), writes);
        // The component has not been started in this boot.
        let mut first = healthy_state(&desired, 3);
        first.host.files.insert(path.clone(), Probe::Absent);
        first.etcd.maintenance_lock = others.clone();
        assert_eq!(describe_stage(stage, &desired, &first), writes);
        // etcd is not responding, and this change may be what repairs it.
        let mut unreachable = healthy_state(&desired, 3);
        mark_outdated(&mut unreachable, file.as_ref());
        unreachable.etcd.members = Probe::Unreadable("silent".to_owned());
        unreachable.etcd.maintenance_lock = Probe::Unreadable("silent".to_owned());
        assert_eq!(describe_stage(stage, &desired, &unreachable), writes);
        // A single pass without a response does not prove that etcd is down.
        unreachable.etcd.quorum_recently_lost = true;
        let mut shared = desired.clone();
        shared.control_planes = ["192.0.2.9", "192.0.2.10"]
            .map(|ip| ip.parse().unwrap())
            .into();
        let waits = describe_stage(stage, &shared, &unreachable);
        assert!(waits.contains("less than a minute ago"), "{waits}");
        // No other control plane depends on this machine.
        assert_eq!(describe_stage(stage, &desired, &unreachable), writes);
    }
    // A stopped API server needs no lock, but an API server that is merely not ready may still be
    // serving clients.
    let mut down = healthy_state(&desired, 3);
    mark_outdated(&mut down, desired.api_server.as_ref());
    down.etcd.maintenance_lock = maintenance_lock(2, LockPurpose::Reboot, 500);
    down.kube.api_server = Probe::Unreadable("slow".to_owned());
    assert!(
        describe_stage(Stage::ControlPlane, &desired, &down)
            .contains("cp2 holds the maintenance lock")
    );
    down.kube.api_server = Probe::Absent;
    assert!(describe_stage(Stage::ControlPlane, &desired, &down).starts_with("write"));
}

#[test]
fn voter_counts_as_active_if_it_responds_or_etcd_only_just_became_unreachable() {
    let mut observed = healthy_state(&desired(), 3);
    assert!(observed.was_voter_recently_active(MemberId(1)));
    assert!(
        !observed.was_voter_recently_active(MemberId(9)),
        "member 9 is not in the cluster"
    );
    observed.etcd.members = Probe::Unreadable("silent".to_owned());
    assert!(!observed.was_voter_recently_active(MemberId(1)));
    observed.etcd.quorum_recently_lost = true;
    assert!(observed.was_voter_recently_active(MemberId(1)));
    // Losing the only member affects no other machine.
    assert!(!healthy_state(&desired(), 1).was_voter_recently_active(MemberId(1)));
    // A learner and a member that is down do not count, although the other members list them.
    for change in [
        |member: &mut EtcdMember| member.learner = true,
        |member: &mut EtcdMember| member.applied = Probe::Absent,
    ] {
        let mut listed = healthy_state(&desired(), 3);
        if let Probe::Seen(members) = &mut listed.etcd.members {
            change(&mut members[0]);
        }
        assert!(!listed.was_voter_recently_active(MemberId(1)));
    }
}

#[test]
fn lock_is_released_when_etcd_and_api_server_are_healthy() {
    let desired = desired();
    let released = "release the maintenance lock";
    let unhealthy = "this machine is still holding the maintenance lock: the local etcd member or \
                     API server is not yet healthy and up to date / ";
    let not_picked_up = "this machine is still holding the maintenance lock: the kubelet may not have picked up the changed manifest yet / ";
    type Change = fn(&DesiredState, &mut ObservedState);
    let kubelet_down = "this machine is still holding the maintenance lock: the kubelet is not \
                        running, so it has not picked up the changed manifest / ";
    let rows: [(Probe<ObservedLock>, Change, &str); 19] = [
        (Probe::Absent, |_, _| {}, "Settled"),
        (
            maintenance_lock(2, LockPurpose::Reboot, 500),
            |_, _| {},
            "Settled",
        ),
        (
            maintenance_lock(9, LockPurpose::Reboot, 500),
            |_, _| {},
            "Settled",
        ),
        // The operation never started, finished with a reboot, or was cancelled.
        (
            maintenance_lock(1, LockPurpose::Reboot, 0),
            |_, _| {},
            released,
        ),
        (
            maintenance_lock(1, LockPurpose::Shutdown, 0),
            |_, _| {},
            released,
        ),
        (
            maintenance_lock(1, LockPurpose::Leave, 0),
            |_, _| {},
            released,
        ),
        (
            maintenance_lock(1, LockPurpose::Reboot, 0),
            |_, state| state.orders.going_down = true,
            "this machine is still holding the maintenance lock: the machine is about to reboot or shut down / ",
        ),
        (
            maintenance_lock(1, LockPurpose::Reboot, 0),
            |_, state| state.host.on_trial = true,
            "this machine is still holding the maintenance lock: the machine's trial boot has not passed its health checks yet / ",
        ),
        // For the first minute, the responding process may still be the old one. A clock that moved
        // backward ends this wait.
        (
            maintenance_lock(1, LockPurpose::RestartEtcd, 59),
            |_, _| {},
            not_picked_up,
        ),
        (
            maintenance_lock(1, LockPurpose::RestartApiServer, 60),
            |_, _| {},
            released,
        ),
        (
            maintenance_lock(1, LockPurpose::RestartEtcd, -1),
            |_, _| {},
            released,
        ),
        (
            maintenance_lock(1, LockPurpose::Reboot, 500),
            |_, state| state.kube.api_server = Probe::Unreadable("slow".to_owned()),
            unhealthy,
        ),
        (
            maintenance_lock(1, LockPurpose::Reboot, 500),
            |desired, state| mark_outdated(state, desired.api_server.as_ref()),
            unhealthy,
        ),
        (
            maintenance_lock(1, LockPurpose::Reboot, 500),
            |desired, state| mark_outdated(state, desired.etcd.start.as_ref()),
            unhealthy,
        ),
        // The old processes still respond because the kubelet exits with the new config.
        (
            maintenance_lock(1, LockPurpose::RestartEtcd, 500),
            |_, state| {
                let unreachable = ObservedNode {
                    silent: true,
                    ..ObservedNode::default()
                };
                state.kube.node = Probe::Seen(unreachable);
            },
            kubelet_down,
        ),
        (
            maintenance_lock(1, LockPurpose::RestartApiServer, 500),
            |_, state| {
                let restarting = ObservedUnit {
                    active_state: "activating".to_owned(),
                    ..ObservedUnit::default()
                };
                let unit = "kubelet.service".to_owned();
                state.host.units.insert(unit, Probe::Seen(restarting));
            },
            kubelet_down,
        ),
        (
            maintenance_lock(1, LockPurpose::Reboot, 500),
            |_, state| state.kube.node = Probe::Seen(ObservedNode::default()),
            released,
        ),
        // The restart has not started, and the unreachable member may need the lock to come back.
        (
            maintenance_lock(1, LockPurpose::RestartEtcd, 60),
            |desired, state| {
                mark_outdated(state, desired.etcd.start.as_ref());
                if let Probe::Seen(members) = &mut state.etcd.members {
                    members[2].applied = Probe::Unreadable("silent".to_owned());
                }
            },
            released,
        ),
        (
            maintenance_lock(1, LockPurpose::Reboot, 500),
            |_, state| {
                if let Probe::Seen(members) = &mut state.etcd.members {
                    members[0].applied = Probe::Unreadable("silent".to_owned());
                }
            },
            unhealthy,
        ),
    ];
    for (maintenance_lock, change, expected) in rows {
        let mut observed = healthy_state(&desired, 3);
        observed.etcd.maintenance_lock = maintenance_lock;
        change(&desired, &mut observed);
        let summary = describe_stage(Stage::MaintenanceLock, &desired, &observed);
        assert_eq!(summary, expected, "{:?}", observed.etcd.maintenance_lock);
    }
    // The last remaining member releases a lock that it acquired when there were two members.
    let mut last = healthy_state(&desired, 1);
    last.etcd.maintenance_lock = maintenance_lock(1, LockPurpose::Reboot, 500);
    assert_eq!(
        describe_stage(Stage::MaintenanceLock, &desired, &last),
        released
    );
    last.etcd.members = Probe::Unreadable("silent".to_owned());
    assert_eq!(
        describe_stage(Stage::MaintenanceLock, &desired, &last),
        "Settled"
    );
}

#[test]
fn blocked_etcd_restart_suggests_removing_the_unreachable_member() {
    let desired = desired();
    let mut observed = healthy_state(&desired, 3);
    mark_outdated(&mut observed, desired.etcd.start.as_ref());
    if let Probe::Seen(members) = &mut observed.etcd.members {
        members[2].applied = Probe::Unreadable("silent".to_owned());
    }
    let summary = describe_stage(Stage::Etcd, &desired, &observed);
    assert!(
        summary.contains("machinectl etcd remove-member cp3"),
        "{summary}"
    );
}
