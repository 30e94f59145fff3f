//! Tests how stages acquire and release the maintenance lock, which lets only one control plane be
//! down at a time.

use super::*;
use crate::desired::Desired;
use crate::facts::HostFacts;
use crate::files::RenderedFile;
use crate::maintenance_lock::LockSeen;
use crate::membership::{Member, MemberId, Membership};
use crate::observed::{FileSeen, NodeSeen, Observed, Probe, UnitSeen};
use crate::order::{EtcdOrder, EtcdVerb};
use crate::stages::{Stage, verdict};

const DOCUMENT: &str =
    include_str!("../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
const NOW: i64 = 1_795_219_260;

pub(in crate::stages) fn desired() -> Desired {
    let document = DOCUMENT.replace("hostname: w1", "hostname: own");
    let bundle = machine_config::read(document.as_bytes()).unwrap();
    let facts = HostFacts::at("192.0.2.9".parse().unwrap());
    Desired::new(&bundle.config, &bundle.secrets.unwrap(), &facts, None, None)
}

fn members(count: u64) -> Vec<Member> {
    let member = |id| Member {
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

fn seen(member: u64, purpose: Purpose, ago: i64) -> LockSeen {
    LockSeen {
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

pub(in crate::stages) fn maintenance_lock(
    member: u64,
    purpose: Purpose,
    ago: i64,
) -> Probe<LockSeen> {
    Probe::Seen(seen(member, purpose, ago))
}

/// Returns the state of a healthy, up-to-date control plane in a cluster of `count` etcd members.
pub(in crate::stages) fn well(desired: &Desired, count: u64) -> Observed {
    let files = desired.etcd.begun.last().into_iter();
    let files = files.chain(&desired.api_server).chain(&desired.controllers);
    let there = |file: &RenderedFile| {
        let seen = FileSeen {
            digest: file.digest(),
            mode: file.mode,
        };
        (file.path.clone(), Probe::Seen(seen))
    };
    let all = members(count);
    let mut observed = Observed::default();
    observed.host.boot = "now".to_owned();
    observed.host.files = files.map(there).collect();
    observed.etcd.data = Probe::Seen(());
    observed.etcd.membership = Probe::Seen(Membership::of(&all, MemberId(1), "own", true));
    observed.etcd.members = Probe::Seen(all);
    observed.kube.api_server = Probe::Seen(());
    observed
}

/// Makes the file on disk differ from the desired file.
pub(in crate::stages) fn changed(observed: &mut Observed, file: Option<&RenderedFile>) {
    let seen = FileSeen {
        digest: "other".to_owned(),
        mode: 0o600,
    };
    let path = file.unwrap().path.clone();
    observed.host.files.insert(path, Probe::Seen(seen));
}

pub(in crate::stages) fn said(stage: Stage, desired: &Desired, observed: &Observed) -> String {
    match verdict(stage, desired, observed, NOW).unwrap() {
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
fn what_takes_a_machine_away_has_its_turn_first() {
    let desired = desired();
    let mut etcd = well(&desired, 3);
    changed(&mut etcd, desired.etcd.start.as_ref());
    let mut api = well(&desired, 3);
    changed(&mut api, desired.api_server.as_ref());
    let mut leave = well(&desired, 3);
    leave.orders.etcd = Probe::Seen(EtcdOrder {
        version: EtcdOrder::VERSION,
        id: "leave-7".to_owned(),
        by: "alice".to_owned(),
        ordered_ms: 7,
        verb: EtcdVerb::Leave,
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
        let says = |maintenance_lock, going_down| {
            let mut observed = observed.clone();
            observed.etcd.maintenance_lock = maintenance_lock;
            observed.orders.going_down = going_down;
            said(stage, &desired, &observed)
        };
        assert_eq!(
            says(Probe::Absent, false),
            format!("acquire the maintenance lock, {purpose}")
        );
        // An old lock held by this machine is reused and renewed.
        let own = says(maintenance_lock(1, Purpose::Reboot, 500), false);
        assert_eq!(own, format!("renew the maintenance lock, {purpose}, {what}"));
        let gone = says(maintenance_lock(9, Purpose::Reboot, 500), false);
        let expected = format!("acquire the maintenance lock, {purpose}: its previous holder cp9 is no longer an etcd member");
        assert_eq!(gone, expected);
        let held = says(maintenance_lock(2, Purpose::Reboot, 60), false);
        let expected = format!(
            "{waits}: cp2 holds the maintenance lock, to reboot, since 2026-11-21T00:00:00Z: only \
             one control plane may be down at a time / machinectl status -n cp2 shows what the \
             lock holder is waiting for; if that machine is permanently gone, run: machinectl \
             etcd remove cp2"
        );
        assert_eq!(held, expected);
        let unknown = says(Probe::Unreadable("junk".to_owned()), false);
        assert_eq!(
            unknown,
            format!("{waits}: cannot read the maintenance lock: junk / ")
        );
        for its in [Probe::Absent, maintenance_lock(1, Purpose::Reboot, 5)] {
            assert_eq!(
                says(its, true),
                format!("{waits}: this machine is about to reboot or shut down / ")
            );
        }
    }
}

#[test]
fn a_turn_is_taken_over_only_as_it_was_seen_and_kept_from_now_on() {
    let desired = desired();
    let mut observed = well(&desired, 3);
    changed(&mut observed, desired.etcd.start.as_ref());
    for (member, purpose) in [(1, Purpose::RestartEtcd), (9, Purpose::Reboot)] {
        observed.etcd.maintenance_lock = maintenance_lock(member, purpose, 500);
        let verdict = verdict(Stage::Etcd, &desired, &observed, NOW).unwrap();
        let Verdict::Act { actions } = verdict else {
            panic!("{verdict:?}")
        };
        let expected = Action::AcquireLock {
            maintenance_lock: MaintenanceLock {
                holder: "own".to_owned(),
                boot: "now".to_owned(),
                ..seen(1, Purpose::RestartEtcd, 0).maintenance_lock
            },
            over: observed.etcd.maintenance_lock.seen().cloned(),
        };
        assert_eq!(actions[0], expected);
    }
}

#[test]
fn nobody_waits_who_takes_nothing_from_anybody() {
    let desired = desired();
    for (stage, file) in [
        (Stage::Etcd, &desired.etcd.start),
        (Stage::ControlPlane, &desired.api_server),
    ] {
        let path = &file.as_ref().unwrap().path;
        let writes = format!("write {path}");
        let others = maintenance_lock(2, Purpose::Reboot, 500);
        // The machine is the only control plane.
        let mut alone = well(&desired, 1);
        changed(&mut alone, file.as_ref());
        assert_eq!(said(stage, &desired, &alone), writes);
        // The component has not been started in this boot.
        let mut first = well(&desired, 3);
        first.host.files.insert(path.clone(), Probe::Absent);
        first.etcd.maintenance_lock = others.clone();
        assert_eq!(said(stage, &desired, &first), writes);
        // etcd is not responding, and this change may be what repairs it.
        let mut silent = well(&desired, 3);
        changed(&mut silent, file.as_ref());
        silent.etcd.members = Probe::Unreadable("silent".to_owned());
        silent.etcd.maintenance_lock = Probe::Unreadable("silent".to_owned());
        assert_eq!(said(stage, &desired, &silent), writes);
        // A single pass without a response does not prove that etcd is down.
        silent.etcd.quorum_recently_lost = true;
        let mut shared = desired.clone();
        shared.control_planes = ["192.0.2.9", "192.0.2.10"]
            .map(|ip| ip.parse().unwrap())
            .into();
        let waits = said(stage, &shared, &silent);
        assert!(waits.contains("less than a minute ago"), "{waits}");
        // No other control plane depends on this machine.
        assert_eq!(said(stage, &desired, &silent), writes);
    }
    // A stopped API server needs no lock, but an API server that is merely not ready may still be
    // serving clients.
    let mut down = well(&desired, 3);
    changed(&mut down, desired.api_server.as_ref());
    down.etcd.maintenance_lock = maintenance_lock(2, Purpose::Reboot, 500);
    down.kube.api_server = Probe::Unreadable("slow".to_owned());
    assert!(said(Stage::ControlPlane, &desired, &down).contains("cp2 holds the maintenance lock"));
    down.kube.api_server = Probe::Absent;
    assert!(said(Stage::ControlPlane, &desired, &down).starts_with("write"));
}

#[test]
fn who_was_heard_a_moment_ago_is_not_gone() {
    let mut observed = well(&desired(), 3);
    assert!(observed.heard_lately(MemberId(1)));
    assert!(!observed.heard_lately(MemberId(9)), "member 9 is not in the cluster");
    observed.etcd.members = Probe::Unreadable("silent".to_owned());
    assert!(!observed.heard_lately(MemberId(1)));
    observed.etcd.quorum_recently_lost = true;
    assert!(observed.heard_lately(MemberId(1)));
    // Losing the only member affects no other machine.
    assert!(!well(&desired(), 1).heard_lately(MemberId(1)));
    // A learner and a member that is down do not count, although the other members list them.
    for change in [
        |member: &mut Member| member.learner = true,
        |member: &mut Member| member.applied = Probe::Absent,
    ] {
        let mut listed = well(&desired(), 3);
        if let Probe::Seen(members) = &mut listed.etcd.members {
            change(&mut members[0]);
        }
        assert!(!listed.heard_lately(MemberId(1)));
    }
}

#[test]
fn a_turn_ends_once_the_others_can_count_on_the_machine_again() {
    let desired = desired();
    let ended = "release the maintenance lock";
    let unwell = "this machine is still holding the maintenance lock: the local etcd member or API server is not yet healthy and up to date / ";
    let unheard =
        "this machine is still holding the maintenance lock: the kubelet may not have picked up the changed manifest yet / ";
    type Change = fn(&Desired, &mut Observed);
    let deaf = "this machine is still holding the maintenance lock: the kubelet is not running, so it has not picked up the changed manifest / ";
    let rows: [(Probe<LockSeen>, Change, &str); 19] = [
        (Probe::Absent, |_, _| {}, "Settled"),
        (
            maintenance_lock(2, Purpose::Reboot, 500),
            |_, _| {},
            "Settled",
        ),
        (
            maintenance_lock(9, Purpose::Reboot, 500),
            |_, _| {},
            "Settled",
        ),
        // The operation never started, finished with a reboot, or was cancelled.
        (maintenance_lock(1, Purpose::Reboot, 0), |_, _| {}, ended),
        (maintenance_lock(1, Purpose::Shutdown, 0), |_, _| {}, ended),
        (maintenance_lock(1, Purpose::Leave, 0), |_, _| {}, ended),
        (
            maintenance_lock(1, Purpose::Reboot, 0),
            |_, seen| seen.orders.going_down = true,
            "this machine is still holding the maintenance lock: the machine is about to reboot or shut down / ",
        ),
        (
            maintenance_lock(1, Purpose::Reboot, 0),
            |_, seen| seen.host.on_trial = true,
            "this machine is still holding the maintenance lock: the machine's trial boot has not passed its health checks yet / ",
        ),
        // For the first minute, the responding process may still be the old one. A clock that moved
        // backward ends this wait.
        (
            maintenance_lock(1, Purpose::RestartEtcd, 59),
            |_, _| {},
            unheard,
        ),
        (
            maintenance_lock(1, Purpose::RestartApiServer, 60),
            |_, _| {},
            ended,
        ),
        (
            maintenance_lock(1, Purpose::RestartEtcd, -1),
            |_, _| {},
            ended,
        ),
        (
            maintenance_lock(1, Purpose::Reboot, 500),
            |_, seen| seen.kube.api_server = Probe::Unreadable("slow".to_owned()),
            unwell,
        ),
        (
            maintenance_lock(1, Purpose::Reboot, 500),
            |desired, seen| changed(seen, desired.api_server.as_ref()),
            unwell,
        ),
        (
            maintenance_lock(1, Purpose::Reboot, 500),
            |desired, seen| changed(seen, desired.etcd.start.as_ref()),
            unwell,
        ),
        // The old processes still respond because the kubelet exits with the new config.
        (
            maintenance_lock(1, Purpose::RestartEtcd, 500),
            |_, seen| {
                let silent = NodeSeen {
                    silent: true,
                    ..NodeSeen::default()
                };
                seen.kube.node = Probe::Seen(silent);
            },
            deaf,
        ),
        (
            maintenance_lock(1, Purpose::RestartApiServer, 500),
            |_, seen| {
                let between = UnitSeen {
                    active_state: "activating".to_owned(),
                    ..UnitSeen::default()
                };
                let unit = "kubelet.service".to_owned();
                seen.host.units.insert(unit, Probe::Seen(between));
            },
            deaf,
        ),
        (
            maintenance_lock(1, Purpose::Reboot, 500),
            |_, seen| seen.kube.node = Probe::Seen(NodeSeen::default()),
            ended,
        ),
        // The restart has not started, and the unreachable member may need the lock to come back.
        (
            maintenance_lock(1, Purpose::RestartEtcd, 60),
            |desired, seen| {
                changed(seen, desired.etcd.start.as_ref());
                if let Probe::Seen(members) = &mut seen.etcd.members {
                    members[2].applied = Probe::Unreadable("silent".to_owned());
                }
            },
            ended,
        ),
        (
            maintenance_lock(1, Purpose::Reboot, 500),
            |_, seen| {
                if let Probe::Seen(members) = &mut seen.etcd.members {
                    members[0].applied = Probe::Unreadable("silent".to_owned());
                }
            },
            unwell,
        ),
    ];
    for (maintenance_lock, change, expected) in rows {
        let mut observed = well(&desired, 3);
        observed.etcd.maintenance_lock = maintenance_lock;
        change(&desired, &mut observed);
        let said = said(Stage::MaintenanceLock, &desired, &observed);
        assert_eq!(said, expected, "{:?}", observed.etcd.maintenance_lock);
    }
    // The last remaining member releases a lock that it acquired when there were two members.
    let mut last = well(&desired, 1);
    last.etcd.maintenance_lock = maintenance_lock(1, Purpose::Reboot, 500);
    assert_eq!(said(Stage::MaintenanceLock, &desired, &last), ended);
    last.etcd.members = Probe::Unreadable("silent".to_owned());
    assert_eq!(said(Stage::MaintenanceLock, &desired, &last), "Settled");
}

#[test]
fn who_is_gone_is_named_to_whoever_waits_for_it() {
    let desired = desired();
    let mut observed = well(&desired, 3);
    changed(&mut observed, desired.etcd.start.as_ref());
    if let Probe::Seen(members) = &mut observed.etcd.members {
        members[2].applied = Probe::Unreadable("silent".to_owned());
    }
    let said = said(Stage::Etcd, &desired, &observed);
    assert!(said.contains("machinectl etcd remove cp3"), "{said}");
}
