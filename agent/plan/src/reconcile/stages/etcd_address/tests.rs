//! Tests how an etcd member's peer URL follows a change of the machine's address.

use super::super::etcd::tests::{describe_verdict, desired_at, members};
use crate::etcd::maintenance_lock::{LockPurpose, MaintenanceLock, ObservedLock};
use crate::etcd::membership::{EtcdMembershipRecord, MemberId};
use crate::health::probe::Probe;
use crate::reconcile::observed::{ObservedFile, ObservedState};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::plan_single_stage;

const NODE_IP: &str = "192.0.2.9";
const QUORUM_AT_RISK: &str = "cannot restart etcd with its new settings yet: without own";
const LOCK_HELD_BY_CP: &str =
    "cannot restart etcd with its new settings yet: cp holds the maintenance lock";

/// The state of etcd's manifest on disk.
#[derive(Debug, Clone, Copy)]
enum ManifestOnDisk {
    None,
    UpToDate,
    Changed,
}
use ManifestOnDisk::{Changed, None as No, UpToDate};

fn maintenance_lock(member: u64) -> ObservedLock {
    ObservedLock {
        maintenance_lock: MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: "cp".to_owned(),
            member: MemberId(member),
            purpose: LockPurpose::RestartEtcd,
            boot: "now".to_owned(),
            since: 0,
            order: None,
        },
        revision: 7,
    }
}

/// Describes the etcd stage's verdict for a member that has data. `voter` is the stored voting
/// status, or `None` if no membership is stored.
fn describe_plan(
    address: &str,
    voter: Option<bool>,
    file: ManifestOnDisk,
    rows: &[&str],
) -> String {
    let listed = members(rows);
    let joined = voter
        .map(|voter| EtcdMembershipRecord::from_member_list(&listed, MemberId(0xa), "own", voter));
    let desired = desired_at(address, joined.as_ref());
    let manifest = desired.etcd.begun.last().unwrap();
    let digest = match file {
        UpToDate => manifest.digest(),
        _ => "other".to_owned(),
    };
    let observed_file = Probe::Seen(ObservedFile {
        digest,
        mode: manifest.mode,
    });
    let observed_file = match file {
        No => Probe::Absent,
        _ => observed_file,
    };
    let mut observed = ObservedState::default();
    observed.etcd.data = Probe::Seen(());
    observed.host.boot = "now".to_owned();
    observed.etcd.membership = joined.map_or(Probe::Absent, Probe::Seen);
    observed.etcd.members = Probe::Seen(listed);
    observed.etcd.maintenance_lock = Probe::Seen(maintenance_lock(0xa));
    observed.etcd.member_at_old_address = matches!(file, Changed);
    observed.host.addresses = ["192.0.2.5", "192.0.2.9"]
        .map(|ip| ip.parse().unwrap())
        .into();
    observed.host.files = [(manifest.path.clone(), observed_file)].into();
    describe_verdict(&plan_single_stage(Stage::Etcd, &desired, &observed, 0).unwrap())
}

#[test]
fn voter_peer_url_is_updated_before_etcd_restarts_at_the_new_address() {
    let listed = "set the peer URL of etcd member own (a) to https://192.0.2.9:2380";
    let update_under_lock = "renew the maintenance lock, to restart etcd, set the peer URL of etcd member own (a) to https://192.0.2.9:2380";
    let refused = "cannot restart etcd with its new settings yet: without own, only";
    for (file, rows, expected) in [
        (
            Changed,
            &["a own 192.0.2.5 100", "b cp2 b 100", "c cp3 c 100"][..],
            update_under_lock,
        ),
        // The old address is already gone, and the member does not respond.
        (
            Changed,
            &["a own 192.0.2.5 -", "b cp2 b 100", "c cp3 c 100"],
            update_under_lock,
        ),
        (Changed, &["a own 192.0.2.5 100"], listed),
        // With two voters any restart loses quorum, so it is allowed while both respond.
        (
            Changed,
            &["a own 192.0.2.5 100", "b cp2 b 100"],
            update_under_lock,
        ),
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
            UpToDate,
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
            UpToDate,
            &["a own own 100", "b cp2 b 100", "c cp3 c 100"],
            "Settled",
        ),
        (
            Changed,
            &["a own 192.0.2.5 100", "b cp2 own 100", "c cp3 c 100"],
            "this machine's etcd peer address https://192.0.2.9:2380 is already used by etcd \
             member cp2 / give this machine a different address or, if etcd member cp2 is \
             permanently gone: machinectl etcd remove-member b",
        ),
    ] {
        let summary = describe_plan(NODE_IP, Some(true), file, rows);
        assert!(
            summary.starts_with(expected),
            "{file:?} {rows:?}: {summary}"
        );
    }
    // The first member has not stored its member ID yet.
    assert_eq!(
        describe_plan(NODE_IP, None, Changed, &["a own 192.0.2.5 100"]),
        listed
    );
}

#[test]
fn etcd_address_change_skips_the_lock_if_peers_can_no_longer_reach_the_member() {
    let rows = |own: &str, third: &str| members(&[own, "b cp2 b 100", third]);
    let (unreachable, responding) = ("c cp3 c -", "c cp3 c 100");
    for (own, third, at_old_address, address, expected) in [
        // The member is still reachable at its old address, so the other members depend on it.
        (
            "a own 192.0.2.5 100",
            unreachable,
            true,
            "192.0.2.5",
            QUORUM_AT_RISK,
        ),
        (
            "a own 192.0.2.5 100",
            responding,
            true,
            "192.0.2.5",
            LOCK_HELD_BY_CP,
        ),
        // The machine no longer has the old address, or the member list already has the new
        // address.
        (
            "a own 192.0.2.5 100",
            unreachable,
            true,
            "192.0.2.9",
            "write /etc",
        ),
        (
            "a own 192.0.2.5 100",
            responding,
            true,
            "192.0.2.9",
            "set the peer URL of etcd member own (a)",
        ),
        (
            "a own own 100",
            unreachable,
            true,
            "192.0.2.9",
            "write /etc",
        ),
        ("a own own 100", responding, true, "192.0.2.9", "write /etc"),
        // The member does not respond, perhaps because it could not start at its old address. The
        // lock holder may be waiting for it, so it restarts without the lock if quorum does not
        // depend on it.
        (
            "a own 192.0.2.5 -",
            responding,
            false,
            "192.0.2.9",
            "set the peer URL of etcd member own (a)",
        ),
        ("a own own -", responding, false, "192.0.2.9", "write /etc"),
        (
            "a own own -",
            unreachable,
            false,
            "192.0.2.9",
            QUORUM_AT_RISK,
        ),
        // The member already listens at its new address: the peer URL is updated, and other changes
        // wait.
        (
            "a own 192.0.2.5 100",
            unreachable,
            false,
            "192.0.2.9",
            "set the peer URL of etcd member own (a)",
        ),
        // The change is not an address change.
        (
            "a own own 100",
            unreachable,
            false,
            "192.0.2.9",
            QUORUM_AT_RISK,
        ),
    ] {
        let listed = rows(own, third);
        let joined = EtcdMembershipRecord::from_member_list(&listed, MemberId(0xa), "own", true);
        let desired = desired_at(NODE_IP, Some(&joined));
        let manifest = desired.etcd.begun.last().unwrap();
        let observed_file = ObservedFile {
            digest: "other".to_owned(),
            mode: manifest.mode,
        };
        let mut observed = ObservedState::default();
        observed.etcd.data = Probe::Seen(());
        observed.etcd.membership = Probe::Seen(joined);
        observed.etcd.members = Probe::Seen(listed);
        observed.etcd.maintenance_lock = Probe::Seen(maintenance_lock(0xc));
        observed.host.files = [(manifest.path.clone(), Probe::Seen(observed_file))].into();
        observed.host.addresses = vec![address.parse().unwrap()];
        observed.etcd.member_at_old_address = at_old_address;
        let summary =
            describe_verdict(&plan_single_stage(Stage::Etcd, &desired, &observed, 0).unwrap());
        assert!(
            summary.starts_with(expected),
            "{own} {third} {at_old_address} {address}: {summary}"
        );
    }
}

#[test]
fn foreign_member_at_own_old_address_does_not_mark_data_as_stale() {
    let mut listed = members(&["a own old -", "b cp2 b 100", "c cp3 c 100"]);
    let joined = EtcdMembershipRecord::from_member_list(&listed, MemberId(0xa), "own", true);
    listed[0].applied = Probe::Absent;
    let desired = desired_at(NODE_IP, Some(&joined));
    let mut observed = ObservedState::default();
    observed.etcd.data = Probe::Seen(());
    observed.etcd.membership = Probe::Seen(joined);
    observed.etcd.members = Probe::Seen(listed.clone());
    let planned = |observed: &ObservedState| {
        describe_verdict(&plan_single_stage(Stage::Etcd, &desired, observed, 0).unwrap())
    };
    assert!(planned(&observed).starts_with("set the peer URL of etcd member own (a)"));
    // A foreign cluster at another member's address does mean that this machine's data is stale.
    (listed[0].applied, listed[1].applied) = (Probe::Seen(1), Probe::Absent);
    observed.etcd.members = Probe::Seen(listed);
    assert!(
        planned(&observed)
            .starts_with("the address of etcd member cp2 now responds for a different cluster")
    );
}

#[test]
fn peer_url_is_not_updated_while_the_same_etcd_member_responds_at_another_address() {
    let verdict = |own| {
        describe_plan(
            NODE_IP,
            Some(true),
            No,
            &[own, "b cp2 b 100", "c cp3 c 100"],
        )
    };
    let summary = verdict("a own 192.0.2.77 100");
    assert!(
        summary.contains("is already running at 192.0.2.77"),
        "{summary}"
    );
    let summary = verdict("a own 192.0.2.77 -");
    assert!(
        summary.starts_with("set the peer URL of etcd member own (a)"),
        "{summary}"
    );
}

#[test]
fn learner_whose_address_changed_is_promoted_first_or_must_be_removed() {
    let others = ["b cp2 b 100", "c cp3 c 100"];
    for (file, own, expected) in [
        (
            Changed,
            "a own old l50",
            "waiting for this machine's etcd learner to be promoted before its address is updated",
        ),
        (Changed, "a own old l95", "promote etcd member own (a)"),
        (
            No,
            "a own old l-",
            "this machine's address changed while its etcd member was still a learner / machinectl etcd leave --discard -n own",
        ),
    ] {
        let summary = describe_plan(NODE_IP, Some(false), file, &[own, others[0], others[1]]);
        assert!(summary.starts_with(expected), "{own}: {summary}");
    }
    // A learner that has not started is removed, so that it can be added again.
    let listed = members(&["a _ old l-", "b cp2 b 100"]);
    let joined = EtcdMembershipRecord::from_member_list(&listed, MemberId(0xa), "own", false)
        .with_boot_id_when_added("now");
    let desired = desired_at(NODE_IP, Some(&joined));
    let mut observed = ObservedState::default();
    observed.host.boot = "now".to_owned();
    observed.etcd.membership = Probe::Seen(joined);
    observed.etcd.members = Probe::Seen(listed);
    assert_eq!(
        describe_verdict(&plan_single_stage(Stage::Etcd, &desired, &observed, 0).unwrap()),
        "remove etcd member https://old:2380 (a): this machine's address has changed since the etcd member was added"
    );
}

#[test]
fn peer_url_is_kept_while_the_machine_has_no_ip_address() {
    let rows = ["a own old 100", "b cp2 b 100", "c cp3 c 100"];
    let summary = describe_plan("0.0.0.0", Some(true), Changed, &rows);
    assert!(
        summary.starts_with("this machine has no IP address yet"),
        "{summary}"
    );
    // After a reboot etcd starts anyway, and its peer URL is not changed.
    let summary = describe_plan("0.0.0.0", Some(true), No, &rows);
    assert!(summary.starts_with("write /etc/kubernetes"), "{summary}");
}
