//! Tests how an etcd member's peer URL follows a change of the machine's address.

use super::super::etcd::tests::{desired_at, members, said};
use crate::maintenance_lock::{LockSeen, MaintenanceLock, Purpose};
use crate::membership::{MemberId, Membership};
use crate::observed::{FileSeen, Observed, Probe};
use crate::stages::{Stage, verdict};

const HERE: &str = "192.0.2.9";
const WAITS: &str = "cannot restart etcd with its new settings yet: without own";
const CP_HAS: &str = "cannot restart etcd with its new settings yet: cp holds the maintenance lock";

/// The state of etcd's manifest on disk.
#[derive(Debug, Clone, Copy)]
enum File {
    None,
    Right,
    Changed,
}
use File::{Changed, None as No, Right};

fn maintenance_lock(member: u64) -> LockSeen {
    LockSeen {
        maintenance_lock: MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: "cp".to_owned(),
            member: MemberId(member),
            purpose: Purpose::RestartEtcd,
            boot: "now".to_owned(),
            since: 0,
            order: None,
        },
        revision: 7,
    }
}

/// Describes the etcd stage's verdict for a member that has data. `voter` is the stored voting
/// status, or `None` if no membership is stored.
fn told(address: &str, voter: Option<bool>, file: File, rows: &[&str]) -> String {
    let listed = members(rows);
    let joined = voter.map(|voter| Membership::of(&listed, MemberId(0xa), "own", voter));
    let desired = desired_at(address, joined.as_ref());
    let right = desired.etcd.begun.last().unwrap();
    let digest = match file {
        Right => right.digest(),
        _ => "other".to_owned(),
    };
    let seen = Probe::Seen(FileSeen {
        digest,
        mode: right.mode,
    });
    let seen = match file {
        No => Probe::Absent,
        _ => seen,
    };
    let mut observed = Observed::default();
    observed.etcd.data = Probe::Seen(());
    observed.host.boot = "now".to_owned();
    observed.etcd.membership = joined.map_or(Probe::Absent, Probe::Seen);
    observed.etcd.members = Probe::Seen(listed);
    observed.etcd.maintenance_lock = Probe::Seen(maintenance_lock(0xa));
    observed.etcd.member_at_old_address = matches!(file, Changed);
    observed.host.addresses = ["192.0.2.5", "192.0.2.9"]
        .map(|ip| ip.parse().unwrap())
        .into();
    observed.host.files = [(right.path.clone(), seen)].into();
    said(&verdict(Stage::Etcd, &desired, &observed, 0).unwrap())
}

#[test]
fn the_others_are_told_where_a_voter_is_before_it_is_restarted_there() {
    let listed = "set the peer URL of etcd member own (a) to https://192.0.2.9:2380";
    let kept = "renew the maintenance lock, to restart etcd, set the peer URL of etcd member own (a) to https://192.0.2.9:2380";
    let refused = "cannot restart etcd with its new settings yet: without own, only";
    for (file, rows, expected) in [
        (
            Changed,
            &["a own 192.0.2.5 100", "b cp2 b 100", "c cp3 c 100"][..],
            kept,
        ),
        // The old address is already gone, and the member does not respond.
        (
            Changed,
            &["a own 192.0.2.5 -", "b cp2 b 100", "c cp3 c 100"],
            kept,
        ),
        (Changed, &["a own 192.0.2.5 100"], listed),
        // With two voters any restart loses quorum, so it is allowed while both respond.
        (Changed, &["a own 192.0.2.5 100", "b cp2 b 100"], kept),
        (Changed, &["a own 192.0.2.5 100", "b cp2 b -"], refused),
        (
            Changed,
            &["a own 192.0.2.5 100", "b cp2 b 100", "c cp3 c -"],
            refused,
        ),
        // After a reboot etcd is not running, or it started at the new address because no other
        // member responded.
        (
            No,
            &["a own 192.0.2.5 -", "b cp2 b 100", "c cp3 c 100"],
            listed,
        ),
        (
            Right,
            &["a own 192.0.2.5 100", "b cp2 b 100", "c cp3 c -"],
            listed,
        ),
        // The agent was interrupted after it updated the peer URL.
        (
            Changed,
            &["a own own 100", "b cp2 b 100", "c cp3 c 100"],
            "renew the maintenance lock, to restart etcd, write /etc/kubernetes/manifests/etcd.yaml",
        ),
        (
            Right,
            &["a own own 100", "b cp2 b 100", "c cp3 c 100"],
            "Settled",
        ),
        (
            Changed,
            &["a own 192.0.2.5 100", "b cp2 own 100", "c cp3 c 100"],
            "this machine's etcd peer address https://192.0.2.9:2380 is already used by etcd \
             member cp2 / give this machine a different address or, if etcd member cp2 is \
             permanently gone: machinectl etcd remove b",
        ),
    ] {
        let said = told(HERE, Some(true), file, rows);
        assert!(said.starts_with(expected), "{file:?} {rows:?}: {said}");
    }
    // The first member has not stored its member ID yet.
    assert_eq!(told(HERE, None, Changed, &["a own 192.0.2.5 100"]), listed);
}

#[test]
fn one_that_the_others_do_not_find_waits_for_nobody() {
    let rows = |own: &str, third: &str| members(&[own, "b cp2 b 100", third]);
    let (silent, answers) = ("c cp3 c -", "c cp3 c 100");
    for (own, third, astray, address, expected) in [
        // The member is still reachable at its old address, so the other members depend on it.
        ("a own 192.0.2.5 100", silent, true, "192.0.2.5", WAITS),
        ("a own 192.0.2.5 100", answers, true, "192.0.2.5", CP_HAS),
        // The machine no longer has the old address, or the member list already has the new
        // address.
        (
            "a own 192.0.2.5 100",
            silent,
            true,
            "192.0.2.9",
            "write /etc",
        ),
        (
            "a own 192.0.2.5 100",
            answers,
            true,
            "192.0.2.9",
            "set the peer URL of etcd member own (a)",
        ),
        ("a own own 100", silent, true, "192.0.2.9", "write /etc"),
        ("a own own 100", answers, true, "192.0.2.9", "write /etc"),
        // The member does not respond, perhaps because it could not start at its old address. The
        // lock holder may be waiting for it, so it restarts without the lock if quorum does not
        // depend on it.
        (
            "a own 192.0.2.5 -",
            answers,
            false,
            "192.0.2.9",
            "set the peer URL of etcd member own (a)",
        ),
        ("a own own -", answers, false, "192.0.2.9", "write /etc"),
        ("a own own -", silent, false, "192.0.2.9", WAITS),
        // The member already listens at its new address: the peer URL is updated, and other changes
        // wait.
        (
            "a own 192.0.2.5 100",
            silent,
            false,
            "192.0.2.9",
            "set the peer URL of etcd member own (a)",
        ),
        // The change is not an address change.
        ("a own own 100", silent, false, "192.0.2.9", WAITS),
    ] {
        let listed = rows(own, third);
        let joined = Membership::of(&listed, MemberId(0xa), "own", true);
        let desired = desired_at(HERE, Some(&joined));
        let right = desired.etcd.begun.last().unwrap();
        let seen = FileSeen {
            digest: "other".to_owned(),
            mode: right.mode,
        };
        let mut observed = Observed::default();
        observed.etcd.data = Probe::Seen(());
        observed.etcd.membership = Probe::Seen(joined);
        observed.etcd.members = Probe::Seen(listed);
        observed.etcd.maintenance_lock = Probe::Seen(maintenance_lock(0xc));
        observed.host.files = [(right.path.clone(), Probe::Seen(seen))].into();
        observed.host.addresses = vec![address.parse().unwrap()];
        observed.etcd.member_at_old_address = astray;
        let said = said(&verdict(Stage::Etcd, &desired, &observed, 0).unwrap());
        assert!(
            said.starts_with(expected),
            "{own} {third} {astray} {address}: {said}"
        );
    }
}

#[test]
fn who_is_where_a_machine_was_says_nothing_of_its_data() {
    let mut listed = members(&["a own old -", "b cp2 b 100", "c cp3 c 100"]);
    let joined = Membership::of(&listed, MemberId(0xa), "own", true);
    listed[0].applied = Probe::Absent;
    let desired = desired_at(HERE, Some(&joined));
    let mut observed = Observed::default();
    observed.etcd.data = Probe::Seen(());
    observed.etcd.membership = Probe::Seen(joined);
    observed.etcd.members = Probe::Seen(listed.clone());
    let now = |observed: &Observed| said(&verdict(Stage::Etcd, &desired, observed, 0).unwrap());
    assert!(now(&observed).starts_with("set the peer URL of etcd member own (a)"));
    // A foreign cluster at another member's address does mean that this machine's data is stale.
    (listed[0].applied, listed[1].applied) = (Probe::Seen(1), Probe::Absent);
    observed.etcd.members = Probe::Seen(listed);
    assert!(now(&observed).starts_with("the address of etcd member cp2 now responds for a different cluster"));
}

#[test]
fn clone_of_a_running_control_plane_does_not_take_its_member() {
    let verdict = |own| told(HERE, Some(true), No, &[own, "b cp2 b 100", "c cp3 c 100"]);
    let said = verdict("a own 192.0.2.77 100");
    assert!(said.contains("is already running at 192.0.2.77"), "{said}");
    let said = verdict("a own 192.0.2.77 -");
    assert!(said.starts_with("set the peer URL of etcd member own (a)"), "{said}");
}

#[test]
fn a_learner_is_never_listed_elsewhere() {
    let others = ["b cp2 b 100", "c cp3 c 100"];
    for (file, own, expected) in [
        (Changed, "a own old l50", "waiting for this machine's etcd learner to be promoted before its address is updated"),
        (Changed, "a own old l95", "promote etcd member own (a)"),
        (
            No,
            "a own old l-",
            "this machine's address changed while its etcd member was still a learner / machinectl etcd leave --discard -n own",
        ),
    ] {
        let said = told(HERE, Some(false), file, &[own, others[0], others[1]]);
        assert!(said.starts_with(expected), "{own}: {said}");
    }
    // A learner that has not started is removed, so that it can be added again.
    let listed = members(&["a _ old l-", "b cp2 b 100"]);
    let joined = Membership::of(&listed, MemberId(0xa), "own", false).added_in("now");
    let desired = desired_at(HERE, Some(&joined));
    let mut observed = Observed::default();
    observed.host.boot = "now".to_owned();
    observed.etcd.membership = Probe::Seen(joined);
    observed.etcd.members = Probe::Seen(listed);
    assert_eq!(
        said(&verdict(Stage::Etcd, &desired, &observed, 0).unwrap()),
        "remove etcd member https://old:2380 (a): this machine's address has changed since the etcd member was added"
    );
}

#[test]
fn a_machine_whose_address_is_away_has_not_changed_its_mind() {
    let rows = ["a own old 100", "b cp2 b 100", "c cp3 c 100"];
    let said = told("0.0.0.0", Some(true), Changed, &rows);
    assert!(
        said.starts_with("this machine has no IP address yet"),
        "{said}"
    );
    // After a reboot etcd starts anyway, and its peer URL is not changed.
    let said = told("0.0.0.0", Some(true), No, &rows);
    assert!(said.starts_with("write /etc/kubernetes"), "{said}");
}
