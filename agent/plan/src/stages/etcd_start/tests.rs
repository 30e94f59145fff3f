//! Tests how etcd is started, restarted and stopped when it runs as a systemd unit, and when the
//! kubelet starts relative to etcd.

use super::*;
use crate::desired::{Desired, Unit};
use crate::facts::HostFacts;
use crate::files::RenderedFile;
use crate::maintenance_lock::{LockSeen, MaintenanceLock, Purpose};
use crate::membership::{Member, MemberId, Membership};
use crate::observed::{FileSeen, NodeSeen, Observed, Restored, UnitSeen};
use crate::order::{EtcdOrder, EtcdVerb, RecoverySource};
use crate::stages::etcd::tests::members;
use crate::stages::{Stage, verdict};

const DOCUMENT: &str =
    include_str!("../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
const OWN: &str = "https://192.0.2.9:2380";

fn desired(run_as: &str, joined: Option<&Membership>) -> Desired {
    desired_of(DOCUMENT, run_as, joined)
}

fn desired_of(document: &str, run_as: &str, joined: Option<&Membership>) -> Desired {
    let words = format!("cluster:\n  etcd: {{ runAs: {run_as} }}\n");
    let document = document.replace("hostname: w1", "hostname: own");
    let document = document.replacen("cluster:\n", &words, 1);
    let bundle = machine_config::read(document.as_bytes()).unwrap();
    let facts = HostFacts::at("192.0.2.9".parse().unwrap());
    let secrets = bundle.secrets.unwrap();
    Desired::new(&bundle.config, &secrets, &facts, None, joined)
}

fn unit(desired: &Desired, file: &RenderedFile) -> Unit {
    desired.etcd_unit_of(file).unwrap()
}

fn state(active: &str, sub: &str, inputs: Option<&str>) -> UnitSeen {
    UnitSeen {
        active_state: active.to_owned(),
        sub_state: sub.to_owned(),
        result: "exit-code".to_owned(),
        inputs: inputs.map(str::to_owned),
        ..UnitSeen::default()
    }
}

/// Returns a state in which etcd's argument file matches `file` and its systemd unit is in the
/// given state.
fn seen(file: &RenderedFile, unit: UnitSeen) -> Observed {
    let there = FileSeen {
        digest: file.digest(),
        mode: file.mode,
    };
    let mut observed = Observed::default();
    observed.host.boot = "now".to_owned();
    observed.host.files = [(file.path.clone(), Probe::Seen(there))].into();
    observed.host.units = [(ETCD.to_owned(), Probe::Seen(unit))].into();
    observed
}

fn said(desired: &Desired, observed: &Observed) -> String {
    match verdict(Stage::Etcd, desired, observed, 0).unwrap() {
        Verdict::Act { actions } => {
            let actions: Vec<_> = actions.iter().map(ToString::to_string).collect();
            actions.join(", ")
        }
        Verdict::Blocked { reason, .. } => reason,
        other => format!("{other:?}"),
    }
}

/// Returns one etcd voter per entry of `responding`, named after its ID. The first voter is this
/// machine's member.
fn voters(answer: &[bool]) -> Vec<Member> {
    let member = |(index, answers): (u64, &bool)| Member {
        id: MemberId(index),
        name: match index {
            0 => "own".to_owned(),
            other => format!("cp{other}"),
        },
        peer_urls: vec![match index {
            0 => OWN.to_owned(),
            other => format!("https://cp{other}:2380"),
        }],
        learner: false,
        leader: false,
        applied: if *answers {
            Probe::Seen(9)
        } else {
            Probe::Unreadable("silent".to_owned())
        },
    };
    (0..).zip(answer).map(member).collect()
}

const NEW: &str = "write /etc/etcd/etcd.env, restart etcd.service";

#[test]
fn a_unit_gets_the_pods_arguments() {
    let added = voters(&[true, true]);
    let joined = Membership::of(&added, MemberId(0), "own", false);
    for joined in [None, Some(&joined)] {
        let (pod, unit) = (desired("pod", joined), desired("unit", joined));
        let manifests = pod.etcd.start.iter().chain(&pod.etcd.begun);
        let told = unit.etcd.start.iter().chain(&unit.etcd.begun);
        assert_eq!(told.clone().count(), 3);
        for (manifest, told) in manifests.zip(told) {
            let manifest = manifest.content.expose();
            let command = manifest
                .lines()
                .map(|line| line.trim().trim_start_matches("- "));
            let of_the_pod: Vec<_> = command.filter(|word| word.starts_with("--")).collect();
            let told = told.content.expose();
            let words = told.strip_prefix("ARGUMENTS=\"").unwrap();
            let words = words.strip_suffix("\"\n").unwrap();
            assert_eq!(of_the_pod, words.split(' ').collect::<Vec<_>>());
            assert!(of_the_pod.len() > 15, "{of_the_pod:?}");
        }
        assert!(pod.unit_names().all(|name| name != ETCD));
        assert!(unit.unit_names().any(|name| name == ETCD));
        // Everything else is the same in both modes.
        assert_eq!(pod.api_server, unit.api_server);
        assert_eq!(pod.leaves, unit.leaves);
    }
}

#[test]
fn by_order_it_begins_and_is_seen_to_until_it_runs() {
    let desired = desired("unit", None);
    let file = desired.etcd.start.clone().unwrap();
    let inputs = unit(&desired, &file).inputs;
    let inputs = Some(inputs.as_str());
    let never = |unit| {
        let mut observed = seen(&file, unit);
        observed.host.files = [(file.path.clone(), Probe::Absent)].into();
        observed
    };
    for (observed, expected) in [
        (never(state("inactive", "dead", None)), NEW),
        // The agent was interrupted between writing the file and restarting the unit.
        (
            seen(&file, state("inactive", "dead", None)),
            "restart etcd.service",
        ),
        // The agent was interrupted between restarting the unit and recording its inputs.
        (
            seen(&file, state("active", "running", None)),
            "restart etcd.service",
        ),
        (seen(&file, state("active", "running", inputs)), "Settled"),
        (
            seen(&file, state("activating", "auto-restart", inputs)),
            "systemd unit etcd.service is in state auto-restart",
        ),
        (
            seen(&file, state("failed", "failed", inputs)),
            "start etcd.service",
        ),
    ] {
        let mut ordered = observed;
        ordered.orders.bootstrap_ordered = true;
        let said = said(&desired, &ordered);
        assert!(said.starts_with(expected), "{expected}: {said}");
    }
    let mut without = Observed::default();
    without.orders.bootstrap_ordered = true;
    assert_eq!(
        said(&desired, &without),
        "systemd unit etcd.service does not exist"
    );
    // Without a bootstrap request etcd is not started, even if its argument file exists.
    let fresh = seen(&file, state("inactive", "dead", None));
    assert!(said(&desired, &fresh).starts_with("no cluster is responding at the endpoint"));
}

#[test]
fn one_that_was_added_begins_in_that_boot_only() {
    let added = voters(&[false, true]);
    let joined = Membership::of(&added, MemberId(0), "own", false).added_in("now");
    let desired = desired("unit", Some(&joined));
    let file = desired.etcd.start.clone().unwrap();
    let inputs = unit(&desired, &file).inputs;
    let mut list = added.clone();
    list[0].name.clear();
    list[0].learner = true;
    for (boot, data, unit, expected) in [
        (
            "now",
            Probe::Absent,
            state("inactive", "dead", None),
            "restart etcd.service",
        ),
        (
            "now",
            Probe::Absent,
            state("active", "running", Some(&inputs)),
            "etcd is starting as a learner",
        ),
        (
            "later",
            Probe::Absent,
            state("inactive", "dead", None),
            "remove etcd member https://192.0.2.9:2380",
        ),
        (
            "now",
            Probe::Seen(()),
            state("active", "running", Some(&inputs)),
            "this machine's etcd learner is catching up",
        ),
        (
            "now",
            Probe::Seen(()),
            state("activating", "auto-restart", Some(&inputs)),
            "systemd unit etcd.service is in state auto-restart",
        ),
    ] {
        let mut observed = seen(&file, unit);
        observed.host.boot = boot.to_owned();
        observed.etcd.data = data;
        observed.etcd.membership = Probe::Seen(joined.clone());
        observed.etcd.members = Probe::Seen(list.clone());
        let said = said(&desired, &observed);
        assert!(said.starts_with(expected), "{expected}: {said}");
    }
}

#[test]
fn what_is_new_restarts_a_member_only_while_the_others_can_do_without_it() {
    let desired = desired("unit", None);
    let begun = desired.etcd.begun.last().unwrap();
    let other = RenderedFile::private(begun.path.clone(), "other");
    let right = unit(&desired, begun).inputs;
    let three = |answer: [bool; 3]| Probe::Seen(voters(&answer));
    let member = |members: Probe<Vec<Member>>, mut observed: Observed| {
        observed.etcd.data = Probe::Seen(());
        observed.etcd.membership = Probe::Seen(Membership::of(
            &voters(&[true; 3]),
            MemberId(0),
            "own",
            true,
        ));
        observed.etcd.members = members;
        observed
    };
    let runs = |inputs| state("active", "running", inputs);
    let maintenance_lock = |member| LockSeen {
        maintenance_lock: MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: format!("cp{member}"),
            member: MemberId(member),
            purpose: Purpose::RestartEtcd,
            boot: "now".to_owned(),
            since: 0,
            order: None,
        },
        revision: 7,
    };
    for (members, file, unit, expected, restarts) in [
        (
            three([true; 3]),
            begun,
            runs(Some(&right)),
            "Settled",
            false,
        ),
        (three([true; 3]), &other, runs(Some("other")), NEW, true),
        (
            three([true, true, false]),
            &other,
            runs(Some("other")),
            "cannot restart etcd with its new settings yet",
            false,
        ),
        // The file is up to date, but the unit has not been restarted with it.
        (
            three([true, true, false]),
            begun,
            runs(Some("other")),
            "cannot restart etcd with its new settings yet",
            false,
        ),
        (
            three([true; 3]),
            begun,
            runs(Some("other")),
            "restart etcd.service",
            true,
        ),
        // A stopped member is already unavailable, so starting it cannot hurt quorum.
        (
            three([false, true, true]),
            &other,
            state("inactive", "dead", None),
            NEW,
            false,
        ),
        // After all machines lose power, no member can be queried.
        (
            Probe::Unreadable("no quorum".to_owned()),
            &other,
            state("inactive", "dead", None),
            NEW,
            false,
        ),
        (
            three([false, true, true]),
            begun,
            state("failed", "failed", Some(&right)),
            "start etcd.service",
            false,
        ),
    ] {
        let mut observed = member(members, seen(file, unit));
        observed.etcd.maintenance_lock = Probe::Seen(maintenance_lock(0));
        let its = said(&desired, &observed);
        let does = its.strip_prefix("renew the maintenance lock, to restart etcd, ");
        assert_eq!(does.is_some(), restarts, "{its}");
        let does = does.unwrap_or(&its);
        assert!(does.starts_with(expected), "{expected}: {its}");
        // While another machine holds the maintenance lock, a running member is not restarted, but
        // a stopped member is started.
        observed.etcd.maintenance_lock = Probe::Seen(maintenance_lock(1));
        let waits = said(&desired, &observed);
        if restarts {
            assert!(waits.contains("cp1 holds the maintenance lock"), "{waits}")
        } else {
            assert!(waits.starts_with(expected), "{expected}: {waits}")
        }
    }
    // Nothing is restarted while systemd is not responding.
    let mut silent = member(three([true; 3]), seen(begun, UnitSeen::default()));
    let why = Probe::Unreadable("no answer".to_owned());
    silent.host.units.insert(ETCD.to_owned(), why);
    assert_eq!(
        said(&desired, &silent),
        "cannot get the state of etcd.service from systemd: no answer"
    );
    // The membership is stored even while systemd is not responding.
    silent.etcd.membership = Probe::Absent;
    assert_eq!(said(&desired, &silent), "record etcd member 0 as a voter");
}

fn ordered(desired: &Desired, verb: EtcdVerb, mut observed: Observed) -> Observed {
    let gone = |file: &RenderedFile| (file.path.clone(), Probe::Absent);
    let pods = desired.api_server.iter().chain(&desired.controllers);
    let mut files = observed.host.files.clone();
    files.extend(pods.map(gone));
    observed.host.files = files;
    observed.etcd.data = Probe::Seen(());
    observed.orders.etcd = Probe::Seen(EtcdOrder {
        version: EtcdOrder::VERSION,
        id: format!("{}-7", verb.word()),
        by: "alice".to_owned(),
        ordered_ms: 7,
        verb,
        boot: observed.host.boot.clone(),
        force: false,
        done: false,
    });
    observed
}

#[test]
fn by_order_the_unit_stops_before_its_data_is_touched() {
    let desired = desired("unit", None);
    let file = desired.etcd.start.clone().unwrap();
    let inputs = unit(&desired, &file).inputs;
    let stop = "stop etcd.service, remove /etc/etcd/etcd.env";
    let without = |mut observed: Observed| {
        observed.host.files = [(file.path.clone(), Probe::Absent)].into();
        observed
    };
    let runs = || seen(&file, state("active", "running", Some(&inputs)));
    let dead = || seen(&file, state("inactive", "dead", None));
    let silent = || {
        let mut silent = without(dead());
        let why = Probe::Unreadable("no answer".to_owned());
        silent.host.units.insert(ETCD.to_owned(), why);
        silent
    };
    for (verb, end) in [
        (
            EtcdVerb::Recover(RecoverySource::Data),
            "restore etcd member own from its existing data directory",
        ),
        (EtcdVerb::Discard, "set etcd's data aside"),
    ] {
        for (observed, locked, expected) in [
            (runs(), true, stop),
            // Between automatic restarts etcd holds no lock on its data, but the unit must still be
            // stopped.
            (
                seen(&file, state("activating", "auto-restart", Some(&inputs))),
                false,
                stop,
            ),
            // The agent was interrupted after stopping the unit. The file is still removed, so that
            // etcd cannot start with these arguments again.
            (dead(), false, stop),
            (without(runs()), false, "stop etcd.service"),
            (silent(), false, "stop etcd.service"),
            (without(dead()), true, "waiting for the local etcd member to stop"),
            (without(dead()), false, end),
        ] {
            let mut observed = ordered(&desired, verb.clone(), observed);
            observed.orders.etcd_runs = if locked {
                Probe::Seen(())
            } else {
                Probe::Absent
            };
            observed.orders.restored = Restored::Nothing;
            let said = said(&desired, &observed);
            assert!(said.starts_with(expected), "{expected}: {said}");
        }
    }
}

#[test]
fn to_leave_after_a_power_cut_it_runs_once_more() {
    let desired = desired("unit", None);
    let begun = desired.etcd.begun.last().unwrap();
    let other = RenderedFile::private(begun.path.clone(), "other");
    let inputs = unit(&desired, begun).inputs;
    for (file, unit, expected) in [
        (&other, state("inactive", "dead", None), NEW),
        (
            begun,
            state("inactive", "dead", None),
            "restart etcd.service",
        ),
        // etcd is running with outdated arguments, such as an old address.
        (&other, state("active", "running", Some(&inputs)), NEW),
        (
            begun,
            state("active", "running", Some(&inputs)),
            "cannot leave etcd until a voting member responds",
        ),
    ] {
        let mut observed = ordered(&desired, EtcdVerb::Leave, seen(file, unit));
        observed.etcd.members = Probe::Unreadable("no quorum".to_owned());
        let said = said(&desired, &observed);
        assert!(said.starts_with(expected), "{expected}: {said}");
    }
}

#[test]
fn kubelet_runs_once_etcd_was_begun_in_either_form() {
    for run_as in ["pod", "unit"] {
        let desired = desired(run_as, None);
        let file = desired.etcd.start.clone().unwrap();
        let mut observed = seen(&file, state("activating", "auto-restart", None));
        observed.host.units.insert(
            "kubelet.service".to_owned(),
            Probe::Seen(UnitSeen::default()),
        );
        let kubelet = |observed: &Observed| verdict(Stage::Kubelet, &desired, observed, 0).unwrap();
        assert!(matches!(kubelet(&observed), Verdict::Act { .. }));
        observed.host.files.insert(file.path, Probe::Absent);
        let waits = Verdict::wait("the kubelet has no control plane pod to run yet");
        assert_eq!(kubelet(&observed), waits);
    }
}

#[test]
fn kubelet_of_one_that_joins_runs_before_its_etcd_where_it_reaches_another() {
    let older = DOCUMENT.replace("v1.37.0", "v1.32.0");
    assert_ne!(older, DOCUMENT);
    let desired = desired_of(&older, "pod", None);
    let file = desired.etcd.start.clone().unwrap();
    let mut observed = seen(&file, UnitSeen::default());
    let kubelet = |observed: &Observed| verdict(Stage::Kubelet, &desired, observed, 0).unwrap();
    let waits = Verdict::wait("the kubelet has no control plane pod to run yet");
    observed.host.files.insert(file.path, Probe::Absent);
    observed.host.units.insert(
        "kubelet.service".to_owned(),
        Probe::Seen(UnitSeen::default()),
    );

    // The kubelet starts early if there is a cluster to join and no etcd member has this machine's
    // name.
    observed.etcd.data = Probe::Absent;
    for (row, runs) in [("b cp2 b l100", true), ("b own b 100", false)] {
        observed.etcd.members = Probe::Seen(members(&["c cp3 c 100", row]));
        let acts = matches!(kubelet(&observed), Verdict::Act { .. });
        assert_eq!(acts, runs, "{row}");
    }
    // The kubelet waits while the API server is not responding, because it would back off and retry
    // too late.
    observed.kube.node = Probe::Unreadable("no answer yet".to_owned());
    observed.etcd.members = Probe::Seen(members(&["c cp3 c 100"]));
    assert_eq!(kubelet(&observed), waits);
    // The kubelet also waits if a node with this name has another machine's address.
    observed.etcd.members = Probe::Seen(members(&["c cp3 c 100"]));
    observed.host.addresses = vec!["192.0.2.9".parse().unwrap()];
    for (at, runs) in [("192.0.2.9", true), ("192.0.2.8", false)] {
        let mut node = NodeSeen::default();
        node.known_by.addresses.insert(at.parse().unwrap());
        observed.kube.node = Probe::Seen(node);
        let acts = matches!(kubelet(&observed), Verdict::Act { .. });
        assert_eq!(acts, runs, "{at}");
    }

    // A kubelet that uses only the local API server could not register yet, so it waits.
    observed.kube.node = Probe::Absent;
    assert!(matches!(kubelet(&observed), Verdict::Act { .. }));
    let keeps = super::super::tests::desired_of(DOCUMENT);
    let judged = verdict(Stage::Kubelet, &keeps, &observed, 0).unwrap();
    assert_eq!(judged, waits);
}
