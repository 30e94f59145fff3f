//! Tests how etcd is started, restarted and stopped when it runs as a systemd unit, and when the
//! kubelet starts relative to etcd.

use super::*;
use crate::etcd::maintenance_lock::{LockPurpose, MaintenanceLock, ObservedLock};
use crate::etcd::membership::{EtcdMember, EtcdMembershipRecord, MemberId};
use crate::etcd::operation::{EtcdOperation, EtcdOperationKind, RecoverySource};
use crate::facts::HostFacts;
use crate::reconcile::desired::{DesiredState, DesiredUnit};
use crate::reconcile::observed::{
    EtcdRestoreProgress, ObservedFile, ObservedNode, ObservedState, ObservedUnit,
};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::etcd::tests::members;
use crate::reconcile::stages::plan_single_stage;
use crate::render::files::RenderedFile;

const DOCUMENT: &str =
    include_str!("../../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
const OWN_PEER_URL: &str = "https://192.0.2.9:2380";

fn desired(run_as: &str, joined: Option<&EtcdMembershipRecord>) -> DesiredState {
    desired_of(DOCUMENT, run_as, joined)
}

fn desired_of(document: &str, run_as: &str, joined: Option<&EtcdMembershipRecord>) -> DesiredState {
    let text = format!("cluster:\n  etcd: {{ runAs: {run_as} }}\n");
    let document = document.replace("hostname: w1", "hostname: own");
    let document = document.replacen("cluster:\n", &text, 1);
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts::with_node_ip("192.0.2.9".parse().unwrap());
    let secrets = bundle.secrets.unwrap();
    DesiredState::new(&bundle.config, &secrets, &facts, None, joined)
}

fn unit(desired: &DesiredState, file: &RenderedFile) -> DesiredUnit {
    desired.etcd_unit_with_args(file).unwrap()
}

fn unit_state(active: &str, sub: &str, inputs: Option<&str>) -> ObservedUnit {
    ObservedUnit {
        active_state: active.to_owned(),
        sub_state: sub.to_owned(),
        result: "exit-code".to_owned(),
        inputs: inputs.map(str::to_owned),
        ..ObservedUnit::default()
    }
}

/// Returns a state in which etcd's argument file matches `file` and its systemd unit is in the
/// given state.
fn observed_with(file: &RenderedFile, unit: ObservedUnit) -> ObservedState {
    let present = ObservedFile {
        digest: file.digest(),
        mode: file.mode,
    };
    let mut observed = ObservedState::default();
    observed.host.boot = "now".to_owned();
    observed.host.files = [(file.path.clone(), Probe::Seen(present))].into();
    observed.host.units = [(ETCD_UNIT.to_owned(), Probe::Seen(unit))].into();
    observed
}

fn describe_plan(desired: &DesiredState, observed: &ObservedState) -> String {
    match plan_single_stage(Stage::Etcd, desired, observed, 0).unwrap() {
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
fn voters(responding: &[bool]) -> Vec<EtcdMember> {
    let member = |(index, responds): (u64, &bool)| EtcdMember {
        id: MemberId(index),
        name: match index {
            0 => "own".to_owned(),
            other => format!("cp{other}"),
        },
        peer_urls: vec![match index {
            0 => OWN_PEER_URL.to_owned(),
            other => format!("https://cp{other}:2380"),
        }],
        learner: false,
        leader: false,
        applied: if *responds {
            Probe::Seen(9)
        } else {
            Probe::Unreadable("silent".to_owned())
        },
    };
    (0..).zip(responding).map(member).collect()
}

const WRITE_AND_RESTART: &str = "write /etc/etcd/etcd.env, restart etcd.service";

#[test]
fn etcd_unit_gets_the_same_arguments_as_the_static_pod() {
    let added = voters(&[true, true]);
    let joined = EtcdMembershipRecord::from_member_list(&added, MemberId(0), "own", false);
    for joined in [None, Some(&joined)] {
        let (pod, unit) = (desired("pod", joined), desired("unit", joined));
        let manifests = pod.etcd.start.iter().chain(&pod.etcd.begun);
        let env_file = unit.etcd.start.iter().chain(&unit.etcd.begun);
        assert_eq!(env_file.clone().count(), 3);
        for (manifest, env_file) in manifests.zip(env_file) {
            let manifest = manifest.content.expose();
            let command = manifest
                .lines()
                .map(|line| line.trim().trim_start_matches("- "));
            let pod_args: Vec<_> = command.filter(|word| word.starts_with("--")).collect();
            let env_file = env_file.content.expose();
            let text = env_file.strip_prefix("ARGUMENTS=\"").unwrap();
            let text = text.strip_suffix("\"\n").unwrap();
            assert_eq!(pod_args, text.split(' ').collect::<Vec<_>>());
            assert!(pod_args.len() > 15, "{pod_args:?}");
        }
        assert!(pod.observed_unit_names().all(|name| name != ETCD_UNIT));
        assert!(unit.observed_unit_names().any(|name| name == ETCD_UNIT));
        // Everything else is the same in both modes.
        assert_eq!(pod.api_server, unit.api_server);
        assert_eq!(pod.leaves, unit.leaves);
    }
}

#[test]
fn bootstrap_request_starts_the_etcd_unit_and_retries_until_it_runs() {
    let desired = desired("unit", None);
    let file = desired.etcd.start.clone().unwrap();
    let inputs = unit(&desired, &file).inputs;
    let inputs = Some(inputs.as_str());
    let without_env_file = |unit| {
        let mut observed = observed_with(&file, unit);
        observed.host.files = [(file.path.clone(), Probe::Absent)].into();
        observed
    };
    for (observed, expected) in [
        (
            without_env_file(unit_state("inactive", "dead", None)),
            WRITE_AND_RESTART,
        ),
        // The agent was interrupted between writing the file and restarting the unit.
        (
            observed_with(&file, unit_state("inactive", "dead", None)),
            "restart etcd.service",
        ),
        // The agent was interrupted between restarting the unit and recording its inputs.
        (
            observed_with(&file, unit_state("active", "running", None)),
            "restart etcd.service",
        ),
        (
            observed_with(&file, unit_state("active", "running", inputs)),
            "Settled",
        ),
        (
            observed_with(&file, unit_state("activating", "auto-restart", inputs)),
            "systemd unit etcd.service is in state auto-restart",
        ),
        (
            observed_with(&file, unit_state("failed", "failed", inputs)),
            "start etcd.service",
        ),
    ] {
        let mut requested = observed;
        requested.orders.bootstrap_ordered = true;
        let summary = describe_plan(&desired, &requested);
        assert!(summary.starts_with(expected), "{expected}: {summary}");
    }
    let mut without = ObservedState::default();
    without.orders.bootstrap_ordered = true;
    assert_eq!(
        describe_plan(&desired, &without),
        "systemd unit etcd.service does not exist"
    );
    // Without a bootstrap request etcd is not started, even if its argument file exists.
    let fresh = observed_with(&file, unit_state("inactive", "dead", None));
    assert!(
        describe_plan(&desired, &fresh).starts_with("no cluster is responding at the endpoint")
    );
}

#[test]
fn learner_without_data_starts_in_the_boot_it_was_added_and_is_removed_after_a_reboot() {
    let added = voters(&[false, true]);
    let joined = EtcdMembershipRecord::from_member_list(&added, MemberId(0), "own", false)
        .with_boot_id_when_added("now");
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
            unit_state("inactive", "dead", None),
            "restart etcd.service",
        ),
        (
            "now",
            Probe::Absent,
            unit_state("active", "running", Some(&inputs)),
            "etcd is starting as a learner",
        ),
        (
            "later",
            Probe::Absent,
            unit_state("inactive", "dead", None),
            "remove etcd member https://192.0.2.9:2380",
        ),
        (
            "now",
            Probe::Seen(()),
            unit_state("active", "running", Some(&inputs)),
            "this machine's etcd learner is catching up",
        ),
        (
            "now",
            Probe::Seen(()),
            unit_state("activating", "auto-restart", Some(&inputs)),
            "systemd unit etcd.service is in state auto-restart",
        ),
    ] {
        let mut observed = observed_with(&file, unit);
        observed.host.boot = boot.to_owned();
        observed.etcd.data = data;
        observed.etcd.membership = Probe::Seen(joined.clone());
        observed.etcd.members = Probe::Seen(list.clone());
        let summary = describe_plan(&desired, &observed);
        assert!(summary.starts_with(expected), "{expected}: {summary}");
    }
}

#[test]
fn changed_settings_restart_etcd_only_if_quorum_is_kept() {
    let desired = desired("unit", None);
    let begun = desired.etcd.begun.last().unwrap();
    let other = RenderedFile::root_only(begun.path.clone(), "other");
    let current_inputs = unit(&desired, begun).inputs;
    let three = |responding: [bool; 3]| Probe::Seen(voters(&responding));
    let member = |members: Probe<Vec<EtcdMember>>, mut observed: ObservedState| {
        observed.etcd.data = Probe::Seen(());
        observed.etcd.membership = Probe::Seen(EtcdMembershipRecord::from_member_list(
            &voters(&[true; 3]),
            MemberId(0),
            "own",
            true,
        ));
        observed.etcd.members = members;
        observed
    };
    let runs = |inputs| unit_state("active", "running", inputs);
    let maintenance_lock = |member| ObservedLock {
        maintenance_lock: MaintenanceLock {
            version: MaintenanceLock::VERSION,
            holder: format!("cp{member}"),
            member: MemberId(member),
            purpose: LockPurpose::RestartEtcd,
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
            runs(Some(&current_inputs)),
            "Settled",
            false,
        ),
        (
            three([true; 3]),
            &other,
            runs(Some("other")),
            WRITE_AND_RESTART,
            true,
        ),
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
            unit_state("inactive", "dead", None),
            WRITE_AND_RESTART,
            false,
        ),
        // After all machines lose power, no member can be queried.
        (
            Probe::Unreadable("no quorum".to_owned()),
            &other,
            unit_state("inactive", "dead", None),
            WRITE_AND_RESTART,
            false,
        ),
        (
            three([false, true, true]),
            begun,
            unit_state("failed", "failed", Some(&current_inputs)),
            "start etcd.service",
            false,
        ),
    ] {
        let mut observed = member(members, observed_with(file, unit));
        observed.etcd.maintenance_lock = Probe::Seen(maintenance_lock(0));
        let with_own_lock = describe_plan(&desired, &observed);
        let after_lock =
            with_own_lock.strip_prefix("renew the maintenance lock, to restart etcd, ");
        assert_eq!(after_lock.is_some(), restarts, "{with_own_lock}");
        let after_lock = after_lock.unwrap_or(&with_own_lock);
        assert!(
            after_lock.starts_with(expected),
            "{expected}: {with_own_lock}"
        );
        // While another machine holds the maintenance lock, a running member is not restarted, but
        // a stopped member is started.
        observed.etcd.maintenance_lock = Probe::Seen(maintenance_lock(1));
        let waiting = describe_plan(&desired, &observed);
        if restarts {
            assert!(
                waiting.contains("cp1 holds the maintenance lock"),
                "{waiting}"
            )
        } else {
            assert!(waiting.starts_with(expected), "{expected}: {waiting}")
        }
    }
    // Nothing is restarted while systemd is not responding.
    let mut systemd_down = member(
        three([true; 3]),
        observed_with(begun, ObservedUnit::default()),
    );
    let unreadable = Probe::Unreadable("no answer".to_owned());
    systemd_down
        .host
        .units
        .insert(ETCD_UNIT.to_owned(), unreadable);
    assert_eq!(
        describe_plan(&desired, &systemd_down),
        "cannot get the state of etcd.service from systemd: no answer"
    );
    // The membership is stored even while systemd is not responding.
    systemd_down.etcd.membership = Probe::Absent;
    assert_eq!(
        describe_plan(&desired, &systemd_down),
        "record etcd member 0 as a voter"
    );
}

fn with_operation(
    desired: &DesiredState,
    verb: EtcdOperationKind,
    mut observed: ObservedState,
) -> ObservedState {
    let gone = |file: &RenderedFile| (file.path.clone(), Probe::Absent);
    let pods = desired.api_server.iter().chain(&desired.controllers);
    let mut files = observed.host.files.clone();
    files.extend(pods.map(gone));
    observed.host.files = files;
    observed.etcd.data = Probe::Seen(());
    observed.orders.etcd = Probe::Seen(EtcdOperation {
        version: EtcdOperation::VERSION,
        id: format!("{}-7", verb.as_str()),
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
fn recover_and_discard_stop_the_etcd_unit_before_touching_its_data() {
    let desired = desired("unit", None);
    let file = desired.etcd.start.clone().unwrap();
    let inputs = unit(&desired, &file).inputs;
    let stop = "stop etcd.service, remove /etc/etcd/etcd.env";
    let without = |mut observed: ObservedState| {
        observed.host.files = [(file.path.clone(), Probe::Absent)].into();
        observed
    };
    let runs = || observed_with(&file, unit_state("active", "running", Some(&inputs)));
    let dead = || observed_with(&file, unit_state("inactive", "dead", None));
    let systemd_down = || {
        let mut systemd_down = without(dead());
        let unreadable = Probe::Unreadable("no answer".to_owned());
        systemd_down
            .host
            .units
            .insert(ETCD_UNIT.to_owned(), unreadable);
        systemd_down
    };
    for (verb, end) in [
        (
            EtcdOperationKind::Recover(RecoverySource::Data),
            "restore etcd member own from the machine's existing etcd data directory",
        ),
        (EtcdOperationKind::Discard, "set etcd's data aside"),
    ] {
        for (observed, locked, expected) in [
            (runs(), true, stop),
            // Between automatic restarts etcd holds no lock on its data, but the unit must still be
            // stopped.
            (
                observed_with(
                    &file,
                    unit_state("activating", "auto-restart", Some(&inputs)),
                ),
                false,
                stop,
            ),
            // The agent was interrupted after stopping the unit. The file is still removed, so that
            // etcd cannot start with these arguments again.
            (dead(), false, stop),
            (without(runs()), false, "stop etcd.service"),
            (systemd_down(), false, "stop etcd.service"),
            (
                without(dead()),
                true,
                "waiting for the local etcd member to stop",
            ),
            (without(dead()), false, end),
        ] {
            let mut observed = with_operation(&desired, verb.clone(), observed);
            observed.orders.etcd_runs = if locked {
                Probe::Seen(())
            } else {
                Probe::Absent
            };
            observed.orders.restored = EtcdRestoreProgress::Nothing;
            let summary = describe_plan(&desired, &observed);
            assert!(summary.starts_with(expected), "{expected}: {summary}");
        }
    }
}

#[test]
fn etcd_is_started_again_after_power_loss_to_finish_leaving() {
    let desired = desired("unit", None);
    let begun = desired.etcd.begun.last().unwrap();
    let other = RenderedFile::root_only(begun.path.clone(), "other");
    let inputs = unit(&desired, begun).inputs;
    for (file, unit, expected) in [
        (
            &other,
            unit_state("inactive", "dead", None),
            WRITE_AND_RESTART,
        ),
        (
            begun,
            unit_state("inactive", "dead", None),
            "restart etcd.service",
        ),
        // etcd is running with outdated arguments, such as an old address.
        (
            &other,
            unit_state("active", "running", Some(&inputs)),
            WRITE_AND_RESTART,
        ),
        (
            begun,
            unit_state("active", "running", Some(&inputs)),
            "cannot leave etcd until a voting member responds",
        ),
    ] {
        let mut observed = with_operation(
            &desired,
            EtcdOperationKind::Leave,
            observed_with(file, unit),
        );
        observed.etcd.members = Probe::Unreadable("no quorum".to_owned());
        let summary = describe_plan(&desired, &observed);
        assert!(summary.starts_with(expected), "{expected}: {summary}");
    }
}

#[test]
fn kubelet_starts_once_etcd_is_configured_as_pod_or_unit() {
    for run_as in ["pod", "unit"] {
        let desired = desired(run_as, None);
        let file = desired.etcd.start.clone().unwrap();
        let mut observed = observed_with(&file, unit_state("activating", "auto-restart", None));
        observed.host.units.insert(
            "kubelet.service".to_owned(),
            Probe::Seen(ObservedUnit::default()),
        );
        let kubelet = |observed: &ObservedState| {
            plan_single_stage(Stage::Kubelet, &desired, observed, 0).unwrap()
        };
        assert!(matches!(kubelet(&observed), Verdict::Act { .. }));
        observed.host.files.insert(file.path, Probe::Absent);
        let waiting = Verdict::waiting("the kubelet has no control plane pod to run yet");
        assert_eq!(kubelet(&observed), waiting);
    }
}

#[test]
fn joining_kubelet_starts_before_etcd_if_it_uses_a_remote_api_server() {
    let older = DOCUMENT.replace("v1.37.0", "v1.32.0");
    assert_ne!(older, DOCUMENT);
    let desired = desired_of(&older, "pod", None);
    let file = desired.etcd.start.clone().unwrap();
    let mut observed = observed_with(&file, ObservedUnit::default());
    let kubelet = |observed: &ObservedState| {
        plan_single_stage(Stage::Kubelet, &desired, observed, 0).unwrap()
    };
    let waiting = Verdict::waiting("the kubelet has no control plane pod to run yet");
    observed.host.files.insert(file.path, Probe::Absent);
    observed.host.units.insert(
        "kubelet.service".to_owned(),
        Probe::Seen(ObservedUnit::default()),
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
    assert_eq!(kubelet(&observed), waiting);
    // The kubelet also waits if a node with this name has another machine's address.
    observed.etcd.members = Probe::Seen(members(&["c cp3 c 100"]));
    observed.host.addresses = vec!["192.0.2.9".parse().unwrap()];
    for (at, runs) in [("192.0.2.9", true), ("192.0.2.8", false)] {
        let mut node = ObservedNode::default();
        node.known_by.addresses.insert(at.parse().unwrap());
        observed.kube.node = Probe::Seen(node);
        let acts = matches!(kubelet(&observed), Verdict::Act { .. });
        assert_eq!(acts, runs, "{at}");
    }

    // A kubelet that uses only the local API server could not register yet, so it waits.
    observed.kube.node = Probe::Absent;
    assert!(matches!(kubelet(&observed), Verdict::Act { .. }));
    let uses_local_api = super::super::tests::desired_of(DOCUMENT);
    let result = plan_single_stage(Stage::Kubelet, &uses_local_api, &observed, 0).unwrap();
    assert_eq!(result, waiting);
}
