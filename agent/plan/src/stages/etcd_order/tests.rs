//! Tests the etcd operations that an operator can request: recover, leave and discard.

use std::time::Duration;

use super::*;
use crate::desired::Desired;
use crate::facts::HostFacts;
use crate::files::RenderedFile;
use crate::maintenance_lock::{LockSeen, MaintenanceLock};
use crate::membership::{Member, MemberId, Membership};
use crate::observed::{FileSeen, Observed, Restored};
use crate::stages::{Stage, verdict};

const DOCUMENT: &str =
    include_str!("../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");

fn desired() -> Desired {
    let document = DOCUMENT.replace("hostname: w1", "hostname: own");
    let bundle = machine_config::read(document.as_bytes()).unwrap();
    let address = "192.0.2.9".parse().unwrap();
    let facts = HostFacts::at(address);
    Desired::new(&bundle.config, &bundle.secrets.unwrap(), &facts, None, None)
}

fn order(verb: EtcdVerb, done: bool) -> EtcdOrder {
    EtcdOrder {
        version: EtcdOrder::VERSION,
        id: format!("{}-7", verb.word()),
        by: "alice".to_owned(),
        ordered_ms: 7,
        verb,
        boot: String::new(),
        force: false,
        done,
    }
}

/// Returns the state of a machine that runs all control plane components.
fn running(desired: &Desired, order: EtcdOrder) -> Observed {
    let files = desired.etcd.start.iter();
    let files = files.chain(&desired.api_server).chain(&desired.controllers);
    let seen = |file: &RenderedFile| {
        let seen = FileSeen {
            digest: file.digest(),
            mode: file.mode,
        };
        (file.path.clone(), Probe::Seen(seen))
    };
    let mut observed = Observed::default();
    observed.orders.etcd = Probe::Seen(order);
    observed.host.files = files.map(seen).collect();
    observed.etcd.data = Probe::Seen(());
    observed.orders.etcd_runs = Probe::Seen(());
    observed.kube.api_server = Probe::Seen(());
    observed
}

fn said(observed: &Observed) -> String {
    match verdict(Stage::Etcd, &desired(), observed, 0).unwrap() {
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
fn locked_by(seen: &Observed, member: u64) -> Observed {
    let maintenance_lock = MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: format!("cp{member}"),
        member: MemberId(member),
        purpose: Purpose::RestartEtcd,
        boot: "b".to_owned(),
        since: 0,
        order: None,
    };
    let mut observed = seen.clone();
    observed.etcd.maintenance_lock = Probe::Seen(LockSeen {
        maintenance_lock,
        revision: 7,
    });
    observed
}

/// Plans the etcd stage and applies the effects of its actions to `observed`.
fn done(observed: &mut Observed) {
    let Verdict::Act { actions } = verdict(Stage::Etcd, &desired(), observed, 0).unwrap() else {
        panic!("{}", said(observed));
    };
    for action in actions {
        match action {
            Action::RemoveFile { path } => {
                observed.host.files.insert(path, Probe::Absent);
            }
            Action::RestoreEtcd { .. } => observed.orders.restored = Restored::Whole,
            Action::PlaceEtcd { .. } => {
                observed.orders.restored = Restored::InPlace;
                observed.etcd.membership = Probe::Absent;
                observed.etcd.data = Probe::Seen(());
            }
            Action::SetEtcdAside { .. } => {
                observed.etcd.membership = Probe::Absent;
                observed.etcd.data = Probe::Absent;
            }
            Action::FinishEtcdOrder { .. } => {
                if let Probe::Seen(order) = &mut observed.orders.etcd {
                    order.done = true;
                }
            }
            other => panic!("{other}"),
        }
    }
}

#[test]
fn a_recovery_stops_all_makes_the_new_beside_the_old_and_begins_anew() {
    let source = RecoverySource::Snapshot {
        sha256: "0a".to_owned(),
    };
    let mut seen = running(&desired(), order(EtcdVerb::Recover(source), false));
    let first = said(&seen);
    assert!(
        first.contains("kube-apiserver.yaml") && !first.contains("etcd.yaml"),
        "{first}"
    );
    done(&mut seen);
    assert_eq!(
        said(&seen),
        "waiting for the local API server to stop / "
    );
    seen.kube.api_server = Probe::Absent;
    assert_eq!(said(&seen), "remove /etc/kubernetes/manifests/etcd.yaml");
    done(&mut seen);
    assert_eq!(said(&seen), "waiting for the local etcd member to stop / ");
    seen.orders.etcd_runs = Probe::Unreadable("no".to_owned());
    assert!(said(&seen).starts_with("cannot check whether the local etcd member has stopped: no"));
    seen.orders.etcd_runs = Probe::Absent;
    assert_eq!(
        said(&seen),
        "restore etcd member own from a snapshot (recover-7)"
    );
    done(&mut seen);
    assert_eq!(
        said(&seen),
        "replace etcd's data with the restored data (recover-7), finish recover-7"
    );
    // The agent was interrupted between the two actions.
    let mut cut = seen.clone();
    cut.orders.restored = Restored::InPlace;
    assert_eq!(said(&cut), "finish recover-7");
    done(&mut seen);
    // From here on, the machine behaves like any member with data.
    assert_eq!(said(&seen), "write /etc/kubernetes/manifests/etcd.yaml");
}

#[test]
fn a_machine_that_leaves_asks_the_others_and_stays_out() {
    let member = |id, name: &str, url: &str, answers| Member {
        id: MemberId(id),
        name: name.to_owned(),
        peer_urls: vec![format!("https://{url}:2380")],
        learner: false,
        leader: false,
        applied: if answers {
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
    let mut seen = running(&desired(), order(EtcdVerb::Leave, false));
    assert!(said(&seen).starts_with("cannot leave etcd until a voting member is found"));
    // The machine has no etcd data left and a bootstrap was requested since, so there is no member
    // to contact.
    let mut gone = Observed::default();
    gone.orders.etcd = seen.orders.etcd.clone();
    gone.orders.bootstrap_ordered = true;
    assert_eq!(
        said(&gone),
        "set etcd's data aside (leave-7), finish leave-7"
    );
    let mut silent = gone;
    silent.orders.bootstrap_ordered = false;
    assert!(said(&silent).starts_with("cannot leave etcd until a voting member is found"));
    seen.etcd.members = Probe::Unreadable("no quorum".to_owned());
    assert!(said(&seen).starts_with("cannot leave etcd until a voting member responds: no quorum"));
    // After a power loss etcd is started again, because with two voters the other cannot remove
    // this member alone.
    let path = desired().etcd.start.unwrap().path;
    let manifest = seen.host.files.insert(path.clone(), Probe::Absent);
    assert_eq!(said(&seen), "write /etc/kubernetes/manifests/etcd.yaml");
    // An outdated manifest is rewritten: it may name an address that the machine no longer has, and
    // etcd could not start with it.
    let other = FileSeen {
        digest: "other".to_owned(),
        mode: 0o600,
    };
    seen.host.files.insert(path.clone(), Probe::Seen(other));
    assert_eq!(said(&seen), "write /etc/kubernetes/manifests/etcd.yaml");
    seen.host.files.insert(path, manifest.unwrap());
    let joined = Membership::of(&three(true), MemberId(1), "own", true);
    seen.etcd.membership = Probe::Seen(joined);
    seen.etcd.members = Probe::Seen(three(false));
    assert!(
        said(&seen).starts_with("cannot leave etcd: without own, only 1 of the remaining 2 etcd voters")
    );
    seen.etcd.members = Probe::Seen(three(true));
    let take = verdict(Stage::Etcd, &desired(), &seen, 0).unwrap();
    let Verdict::Act { actions } = take else {
        panic!("{take:?}")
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
    let other = locked_by(&seen, 2);
    assert!(said(&other).starts_with("cannot leave etcd yet: cp2 holds the maintenance lock"));
    let mut off = other.clone();
    off.host
        .files
        .insert(desired().etcd.start.unwrap().path, Probe::Absent);
    assert_eq!(said(&off), "write /etc/kubernetes/manifests/etcd.yaml");
    off.etcd.data = Probe::Absent;
    assert_eq!(said(&off), "remove etcd member own (1) from the cluster, as requested");
    seen.etcd.maintenance_lock = Probe::Seen(LockSeen {
        maintenance_lock: maintenance_lock.clone(),
        revision: 7,
    });
    assert_eq!(
        said(&seen),
        "renew the maintenance lock, to leave etcd, remove etcd member own (1) from the cluster, as requested"
    );
    seen.etcd.members = Probe::Seen(three(true).split_off(1));
    done(&mut seen);
    (seen.kube.api_server, seen.orders.etcd_runs) = (Probe::Absent, Probe::Absent);
    done(&mut seen);
    assert_eq!(
        said(&seen),
        "set etcd's data aside (leave-7), finish leave-7"
    );
    done(&mut seen);
    assert_eq!(
        said(&seen),
        "this machine left etcd at an operator's request (operation leave-7) / machinectl etcd join -n own"
    );
}

#[test]
fn a_machine_that_discards_its_data_joins_anew() {
    let mut seen = running(&desired(), order(EtcdVerb::Discard, false));
    for _ in 0..2 {
        done(&mut seen);
        (seen.kube.api_server, seen.orders.etcd_runs) = (Probe::Absent, Probe::Absent);
    }
    // A machine that bootstrapped the cluster but went down before recording that must not
    // bootstrap a second cluster.
    let aside = "set etcd's data aside (discard-7), finish discard-7";
    assert_eq!(said(&seen), aside);
    seen.orders.bootstrap_ordered = true;
    assert_eq!(said(&seen), format!("finish bootstrap order, {aside}"));
    seen.orders.bootstrap_ordered = false;
    done(&mut seen);
    seen.etcd.members = Probe::Seen(vec![Member {
        id: MemberId(2),
        name: "cp2".to_owned(),
        peer_urls: vec!["https://b:2380".to_owned()],
        learner: false,
        leader: true,
        applied: Probe::Seen(9),
    }]);
    assert_eq!(said(&seen), "add etcd member own as a learner");
    seen.orders.etcd = Probe::Unreadable("damaged".to_owned());
    assert!(said(&seen).starts_with("cannot read the pending etcd operation: damaged"));
}

#[test]
fn who_comes_back_from_before_a_recovery_is_told() {
    let joined = |voter| {
        let own = [Member {
            id: MemberId(1),
            name: "own".to_owned(),
            peer_urls: vec!["https://192.0.2.9:2380".to_owned()],
            learner: false,
            leader: false,
            applied: Probe::Seen(9),
        }];
        Probe::Seen(Membership::of(&own, MemberId(1), "own", voter))
    };
    let member = |id, applied| Member {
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
            let mut seen = Observed::default();
            seen.etcd.data = Probe::Seen(());
            seen.etcd.membership = joined(voter);
            seen.etcd.members = Probe::Seen(members.clone());
            let said = said(&seen);
            match expected {
                Some(words) => assert!(said.starts_with(words) && said.contains(next), "{said}"),
                None => assert!(!said.contains(next), "{said}"),
            }
        }
    }
}

#[test]
fn a_recovery_of_an_earlier_boot_listens_for_the_others_first() {
    let desired = desired();
    let said = |force, boot: &str, up: Duration| {
        let order = EtcdOrder {
            force,
            boot: "first".to_owned(),
            ..order(EtcdVerb::Recover(RecoverySource::Data), false)
        };
        let mut seen = running(&desired, order);
        (seen.host.up, seen.host.boot) = (up, boot.to_owned());
        match verdict(Stage::Etcd, &desired, &seen, 0).unwrap() {
            Verdict::Blocked { next_step, .. } => next_step.unwrap(),
            Verdict::Act { actions } => actions[0].to_string(),
            other => panic!("{other:?}"),
        }
    };
    let soon = Duration::from_secs(90);
    let acts = "remove /etc/kubernetes/manifests/";
    assert!(said(false, "first", soon).starts_with(acts));
    let waits = said(false, "second", soon);
    assert!(waits.contains("machinectl etcd recover --force"), "{waits}");
    assert!(said(false, "second", LISTENS).starts_with(acts));
    assert!(said(true, "second", soon).starts_with(acts));
}
