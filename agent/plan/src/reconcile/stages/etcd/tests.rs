//! Tests how a machine bootstraps, joins and rejoins etcd, and provides helpers for the other etcd
//! stage tests.

use std::time::Duration;

use super::*;
use crate::etcd::membership::MemberId;
use crate::facts::HostFacts;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{EmptyEtcdLog, ObservedState};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::etcd_bootstrap::STALE_BOOTSTRAP_AGE;
use crate::reconcile::stages::etcd_operation::PEER_STARTUP_WAIT;
use crate::reconcile::stages::plan_single_stage;

const DOCUMENT: &str =
    include_str!("../../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
const OWN_PEER_URL: &str = "https://192.0.2.9:2380";

fn desired(joined: Option<&EtcdMembershipRecord>) -> DesiredState {
    desired_at("192.0.2.9", joined)
}

pub(in crate::reconcile::stages) fn desired_at(
    address: &str,
    joined: Option<&EtcdMembershipRecord>,
) -> DesiredState {
    let document = DOCUMENT.replace("hostname: w1", "hostname: own");
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let address = address.parse().unwrap();
    let facts = HostFacts::with_node_ip(address);
    DesiredState::new(
        &bundle.config,
        &bundle.secrets.unwrap(),
        &facts,
        None,
        joined,
    )
}

/// Parses rows of the form "id name host state". `state` is the member's applied Raft index, or `-`
/// if it does not respond; the prefix `l` marks a learner. The name `_` is a member that has not
/// started yet.
pub(in crate::reconcile::stages) fn members(rows: &[&str]) -> Vec<EtcdMember> {
    let member = |row: &&str| {
        let fields: Vec<_> = row.split(' ').collect();
        let state = fields[3].trim_start_matches('l');
        EtcdMember {
            id: fields[0].parse().unwrap(),
            name: fields[1].trim_matches('_').to_owned(),
            peer_urls: vec![match fields[2] {
                "own" => OWN_PEER_URL.to_owned(),
                host => format!("https://{host}:2380"),
            }],
            learner: fields[3].starts_with('l'),
            leader: false,
            applied: match state.parse() {
                Ok(index) => Probe::Seen(index),
                Err(_) => Probe::Unreadable("silent".to_owned()),
            },
        }
    };
    rows.iter().map(member).collect()
}

/// Formats a verdict as its list of actions, or as "reason / next step" if it is blocked.
pub(in crate::reconcile::stages) fn describe_verdict(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Act { actions } => actions
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", "),
        Verdict::Blocked {
            reason, next_step, ..
        } => {
            format!("{reason} / {}", next_step.as_deref().unwrap_or_default())
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn machine_without_data_joins_unless_learner_pending_name_or_url_taken_or_quorum_at_risk() {
    for (rows, expected) in [
        (&["a cp1 a 100"][..], "add etcd member own as a learner"),
        // Members join one at a time.
        (
            &["a cp1 a 100", "b _ b l-"],
            "waiting for etcd learner https://b:2380 to be promoted",
        ),
        (
            &["a cp1 a 100", "b cp2 b l9"],
            "waiting for etcd learner cp2 to be promoted",
        ),
        // The agent was interrupted between adding the member and storing its membership, or the
        // member started and lost its data before publishing its name. Such a member is never
        // started again.
        (
            &["a cp1 a 100", "b _ own l-"],
            "remove etcd member https://192.0.2.9:2380 (b): this machine has no record of adding the etcd member",
        ),
        // The machine was a member and has lost its data.
        (
            &["a cp1 a 100", "b cp2 b 100", "c own own -"],
            "remove etcd member own (c): the etcd member's data is missing",
        ),
        (
            &["a cp1 a 100", "c own own l-"],
            "remove etcd member own (c): the etcd member's data is missing",
        ),
        // If only the name or only the address matches, the member may be another machine, so it is
        // not removed.
        (
            &["a cp1 a 100", "b cp2 b 100", "c own c -"],
            "a machine with the same name, own at https://c:2380, is already an etcd member but \
             is not responding / if that etcd member was this machine: machinectl etcd remove-member c",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100", "c own c 100"],
            "a machine with the same name, own at https://c:2380, is already an etcd member and \
             is responding / give this machine a different hostname",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100", "c cp3 own -"],
            "this machine's etcd peer address https://192.0.2.9:2380 is already used by etcd \
             member cp3 / if machine cp3 is permanently gone: machinectl etcd remove-member c",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100", "c own own 100"],
            "etcd is responding on this machine although its data directory is empty / reboot",
        ),
        // Changes that could break quorum are refused, and the message gives the voter counts.
        (
            &["a cp1 a 100", "b cp2 b -", "c own own -"],
            "cannot remove this machine's former etcd member: only 1 of 3 etcd voters respond, \
             and a membership change needs a quorum of 2 / start",
        ),
        (
            &["c own own -"],
            "cannot remove this machine's former etcd member: only 0 of 1 etcd voters respond",
        ),
        (
            &["a cp1 a 100", "b cp2 b -", "c cp3 c -"],
            "cannot join etcd until more members respond: only 1 of 3 etcd voters respond, and with one more voter a quorum needs 3",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100", "c cp3 c -"],
            "cannot join etcd until more members respond: only 2 of 3 etcd voters respond, and with one more voter a quorum needs 3",
        ),
        (
            &["a cp1 a 100", "b cp2 b 100"],
            "add etcd member own as a learner",
        ),
    ] {
        let mut observed = ObservedState::default();
        observed.etcd.members = Probe::Seen(members(rows));
        let verdict = plan_single_stage(Stage::Etcd, &desired(None), &observed, 0).unwrap();
        let summary = describe_verdict(&verdict);
        assert!(summary.starts_with(expected), "{rows:?}: {summary}");
    }
}

#[test]
fn old_bootstrap_request_waits_after_boot_and_is_blocked_if_a_peer_has_bootstrapped() {
    let desired = desired(None);
    let manifest = desired.etcd.start.as_ref().unwrap();
    let mut observed = ObservedState::default();
    observed.orders.bootstrap_ordered = true;
    let plan = |observed: &ObservedState| {
        describe_verdict(&plan_single_stage(Stage::Etcd, &desired, observed, 0).unwrap())
    };
    assert_eq!(plan(&observed), format!("write {}", manifest.path));
    // The request is old, so another machine may have bootstrapped the cluster since and may still
    // be booting.
    let late = |up: Duration| {
        let mut observed = observed.clone();
        observed.orders.bootstrap_since = 1000;
        observed.orders.bootstrap_earlier = true;
        observed.host.up = up;
        describe_verdict(
            &plan_single_stage(
                Stage::Etcd,
                &desired,
                &observed,
                1000 + STALE_BOOTSTRAP_AGE.as_secs().cast_signed(),
            )
            .unwrap(),
        )
    };
    assert!(
        late(PEER_STARTUP_WAIT - Duration::from_secs(1))
            .starts_with("this machine has just booted with an old bootstrap request")
    );
    assert_eq!(late(PEER_STARTUP_WAIT), format!("write {}", manifest.path));
    observed.etcd.begun_elsewhere = Some("cp2".to_owned());
    let blocked = plan(&observed);
    let expected = "this machine has a pending bootstrap request, but cp2 has already \
                    bootstrapped the cluster / machinectl etcd join -n own";
    assert!(blocked.starts_with(expected), "{blocked}");
    // The manifest was already written, but etcd has no data yet.
    let observed_file = crate::reconcile::observed::ObservedFile {
        digest: manifest.digest(),
        mode: manifest.mode,
    };
    let present = (manifest.path.clone(), Probe::Seen(observed_file));
    observed.host.files = [present].into();
    assert_eq!(plan(&observed), format!("remove {}", manifest.path));
    // The bootstrap request was cancelled at the last moment.
    observed.orders.bootstrap_ordered = false;
    assert_eq!(plan(&observed), format!("remove {}", manifest.path));
    // Once etcd has data, it keeps running.
    observed.etcd.data = Probe::Seen(());
    assert_eq!(plan(&observed), "Settled");
}

#[test]
fn empty_log_is_set_aside_only_during_a_bootstrap_and_after_etcd_has_stopped() {
    let desired = desired(None);
    let manifest = desired.etcd.start.as_ref().unwrap();
    let plan = |observed: &ObservedState| {
        describe_verdict(&plan_single_stage(Stage::Etcd, &desired, observed, 7).unwrap())
    };
    let mut observed = ObservedState::default();
    observed.orders.bootstrap_ordered = true;
    observed.etcd.data = Probe::Seen(());
    observed.etcd.empty_log = Some(EmptyEtcdLog::Unused);
    let observed_file = crate::reconcile::observed::ObservedFile {
        digest: manifest.digest(),
        mode: manifest.mode,
    };
    observed.host.files = [(manifest.path.clone(), Probe::Seen(observed_file))].into();
    assert_eq!(plan(&observed), format!("remove {}", manifest.path));
    observed.host.files.clear();
    assert_eq!(
        plan(&observed),
        "set etcd's data aside (operation empty-log-7)"
    );

    let mut running = observed.clone();
    running.etcd.empty_log = Some(EmptyEtcdLog::InUse);
    assert!(plan(&running).contains("waiting for etcd to stop"));

    // A member that has joined another cluster receives its entries from the leader.
    let mut without_request = observed.clone();
    without_request.orders.bootstrap_ordered = false;
    let added = members(&["a cp1 a 100", "b _ own l-"]);
    let joined = EtcdMembershipRecord::from_member_list(&added, MemberId(0xb), "own", false);
    observed.etcd.membership = Probe::Seen(joined);
    for observed in [without_request, observed] {
        assert_eq!(plan(&observed), format!("write {}", manifest.path));
    }
}

#[test]
fn alarms_of_removed_members_are_disarmed() {
    let mut observed = ObservedState::default();
    observed.etcd.members = Probe::Seen(members(&["a cp1 a 100", "b own own 100"]));
    observed.etcd.stale_alarms = vec![(MemberId(7), "NOSPACE".to_owned())];
    let verdict = plan_single_stage(Stage::Members, &desired(None), &observed, 0).unwrap();
    let expected = "disarm etcd alarm NOSPACE of 7: the member that raised the alarm has left etcd";
    assert_eq!(describe_verdict(&verdict), expected);
}

#[test]
fn new_member_starts_as_learner_and_is_promoted_once_caught_up() {
    let added = members(&["a cp1 a 100", "b _ own l-"]);
    let joined = EtcdMembershipRecord::from_member_list(&added, MemberId(0xb), "own", false)
        .with_boot_id_when_added("now");
    let desired = desired(Some(&joined));
    let manifest = desired.etcd.start.clone().unwrap();
    let initial_cluster = format!("--initial-cluster=cp1=https://a:2380,own={OWN_PEER_URL}");
    assert!(manifest.content.expose().contains(&initial_cluster));
    assert!(
        manifest
            .content
            .expose()
            .contains("--initial-cluster-state=existing")
    );
    let observed_file = crate::reconcile::observed::ObservedFile {
        digest: manifest.digest(),
        mode: manifest.mode,
    };
    let present = Probe::Seen(observed_file);
    for boot in ["before", ""] {
        let mut observed = ObservedState::default();
        observed.host.boot = boot.to_owned();
        observed.etcd.membership = Probe::Seen(joined.clone());
        observed.etcd.members = Probe::Seen(added.clone());
        let summary =
            describe_verdict(&plan_single_stage(Stage::Etcd, &desired, &observed, 0).unwrap());
        let expected = "remove etcd member https://192.0.2.9:2380 (b): the etcd member was added in an earlier boot and has no data";
        assert_eq!(summary, expected);
    }
    for (data, written, rows, expected) in [
        (
            false,
            false,
            &["a cp1 a 100", "b _ own l-"][..],
            "write /etc/kubernetes",
        ),
        (
            false,
            true,
            &["a cp1 a 100", "b _ own l-"],
            "etcd is starting as a learner",
        ),
        // The member list has changed, and etcd would refuse to start with the stored list.
        (
            false,
            true,
            &["a cp1 a 100", "d cp2 d 100", "b _ own l-"],
            "record etcd member b as a learner",
        ),
        // The member was removed before it started, so it is added again.
        (
            false,
            true,
            &["a cp1 a 100"],
            "add etcd member own as a learner",
        ),
        // The member lost its data after it started.
        (
            false,
            true,
            &["a cp1 a 100", "b own own l-"],
            "remove etcd member own (b)",
        ),
        (
            true,
            true,
            &["a cp1 a 100", "b own own l89"],
            "this machine's etcd learner is catching up",
        ),
        (
            true,
            true,
            &["a cp1 a 100", "b own own l-"],
            "this machine's etcd learner is catching up",
        ),
        (
            true,
            true,
            &["a cp1 a 100", "b own own l90"],
            "promote etcd member own (b)",
        ),
        (
            true,
            true,
            &["a cp1 a 100", "b own own 90"],
            "record etcd member b as a voter",
        ),
        (
            true,
            true,
            &["a cp1 a 100"],
            "this machine's etcd member b has been removed from the cluster / machinectl etcd leave --discard",
        ),
    ] {
        let file = if written {
            present.clone()
        } else {
            Probe::Absent
        };
        let mut observed = ObservedState::default();
        observed.etcd.data = if data { Probe::Seen(()) } else { Probe::Absent };
        observed.host.boot = "now".to_owned();
        observed.etcd.membership = Probe::Seen(joined.clone());
        observed.etcd.members = Probe::Seen(members(rows));
        observed.host.files = [(manifest.path.clone(), file)].into();
        let verdict = plan_single_stage(Stage::Etcd, &desired, &observed, 0).unwrap();
        if let Verdict::Act { actions } = &verdict
            && let [Action::KeepMembership { membership }] = actions.as_slice()
        {
            let boot = (!membership.voter).then(|| "now".to_owned());
            assert_eq!(membership.boot, boot, "{rows:?}");
        }
        let summary = describe_verdict(&verdict);
        assert!(summary.starts_with(expected), "{rows:?}: {summary}");
    }
}

#[test]
fn member_with_data_never_restarts_with_bootstrap_arguments() {
    let desired = desired(None);
    let [first, restart_manifest] = desired.etcd.begun.as_slice() else {
        panic!("{:?}", desired.etcd.begun)
    };
    assert_eq!(Some(first), desired.etcd.start.as_ref());
    let text = restart_manifest.content.expose();
    assert!(text.contains("--initial-cluster-state=existing"));
    assert!(text.contains(&format!("--initial-cluster=own={OWN_PEER_URL}\n")));
    let observed_file = |digest: String| {
        Probe::Seen(crate::reconcile::observed::ObservedFile {
            digest,
            mode: first.mode,
        })
    };
    let three = ["a own own 100", "b cp2 b 100", "c cp3 c -"];
    for (file, rows, expected) in [
        // In the boot in which the machine bootstrapped etcd, the manifest is left unchanged.
        (
            observed_file(first.digest()),
            &three[..1],
            "record etcd member a as a voter",
        ),
        (observed_file(first.digest()), &[], "Settled"),
        // Every later boot writes the manifest for an existing cluster.
        (
            Probe::Absent,
            &three[..1],
            "write /etc/kubernetes/manifests/etcd.yaml",
        ),
        (
            Probe::Absent,
            &three,
            "write /etc/kubernetes/manifests/etcd.yaml",
        ),
        // The arguments have changed.
        (
            observed_file("other".to_owned()),
            &three[..1],
            "write /etc/kubernetes/manifests/etcd.yaml",
        ),
        // With two voters any restart loses quorum, so the restart requires only that both respond
        // and that this machine holds the maintenance lock.
        (
            observed_file("other".to_owned()),
            &["a own own 100", "b cp2 b 100"],
            "acquire the maintenance lock, to restart etcd",
        ),
        (
            observed_file("other".to_owned()),
            &["a own own 100", "b cp2 b -"],
            "record etcd member a as a voter",
        ),
        // The restart waits while quorum depends on this member. The membership is stored in the
        // meantime.
        (
            observed_file("other".to_owned()),
            &three,
            "record etcd member a as a voter",
        ),
    ] {
        let mut observed = ObservedState::default();
        observed.etcd.data = Probe::Seen(());
        observed.etcd.members = match rows {
            [] => Probe::Unreadable("etcd is not serving requests yet".to_owned()),
            rows => Probe::Seen(members(rows)),
        };
        observed.host.files = [(first.path.clone(), file)].into();
        let verdict = plan_single_stage(Stage::Etcd, &desired, &observed, 0).unwrap();
        let summary = describe_verdict(&verdict);
        assert!(summary.starts_with(expected), "{rows:?}: {summary}");
        if let Verdict::Act { actions } = &verdict
            && let [Action::WriteFile { file }] = actions.as_slice()
        {
            assert_eq!(file, restart_manifest);
        }
    }
    let joined =
        EtcdMembershipRecord::from_member_list(&members(&three), MemberId(0xa), "own", true);
    let mut observed = ObservedState::default();
    observed.etcd.data = Probe::Seen(());
    observed.etcd.membership = Probe::Seen(joined);
    observed.etcd.members = Probe::Seen(members(&three));
    observed.host.files = [(first.path.clone(), observed_file("other".to_owned()))].into();
    let verdict = plan_single_stage(Stage::Etcd, &desired, &observed, 0).unwrap();
    let refused =
        "cannot restart etcd with its new settings yet: without own, only 1 of 3 etcd voters";
    assert!(
        describe_verdict(&verdict).contains(refused),
        "{}",
        describe_verdict(&verdict)
    );
}

#[test]
fn any_voter_promotes_another_machines_learner() {
    for (rows, expected) in [
        (&["a own own 100"][..], "Settled"),
        (
            &["a own own 100", "b _ b l-"],
            "etcd member https://b:2380 is a learner and is still catching up",
        ),
        (
            &["a own own 100", "b cp2 b l95"],
            "promote etcd member cp2 (b)",
        ),
        // The etcd stage, which runs earlier, promotes this machine's own learner.
        (&["a cp1 a 100", "b own own l95"], "Settled"),
    ] {
        let mut observed = ObservedState::default();
        observed.etcd.members = Probe::Seen(members(rows));
        let verdict = plan_single_stage(Stage::Members, &desired(None), &observed, 0).unwrap();
        let summary = describe_verdict(&verdict);
        assert!(summary.starts_with(expected), "{rows:?}: {summary}");
    }
}

#[test]
fn stored_learner_but_not_voter_adopts_a_new_member_id_with_the_same_name_and_peer_url() {
    let added = members(&["a cp1 a 100", "b _ own l-"]);
    let stored =
        |voter| EtcdMembershipRecord::from_member_list(&added, MemberId(0xb), "own", voter);
    let planned = |joined: EtcdMembershipRecord, rows: &[&str]| {
        let desired = desired(Some(&joined));
        let manifest = desired.etcd.start.as_ref().unwrap();
        let present = crate::reconcile::observed::ObservedFile {
            digest: manifest.digest(),
            mode: manifest.mode,
        };
        let mut observed = ObservedState::default();
        observed.host.files = [(manifest.path.clone(), Probe::Seen(present))].into();
        observed.etcd.data = Probe::Seen(());
        observed.etcd.membership = Probe::Seen(joined);
        observed.etcd.members = Probe::Seen(members(rows));
        describe_verdict(&plan_single_stage(Stage::Etcd, &desired, &observed, 0).unwrap())
    };
    for (state, expected) in [("90", "as a voter"), ("l90", "as a learner")] {
        let rows = ["a cp1 a 100".to_owned(), format!("c own own {state}")];
        let rows = rows.each_ref().map(String::as_str);
        let record = format!("record etcd member c {expected}");
        assert_eq!(planned(stored(false), &rows), record);
        // A machine recorded as a voter was removed, so its data does not belong to the new member.
        let gone = "this machine's etcd member b has been removed from the cluster";
        assert!(planned(stored(true), &rows).starts_with(gone));
    }
    // The listed member has not started, or has another name or address.
    for other in ["c _ own l-", "c cp2 own 90", "c own b 90"] {
        let gone = "this machine's etcd member b has been removed from the cluster";
        let summary = planned(stored(false), &["a cp1 a 100", other]);
        assert!(summary.starts_with(gone), "{other}: {summary}");
    }
}
