use super::*;
use crate::etcd::maintenance_lock::LockPurpose;
use crate::etcd::operation::{EtcdOperation, EtcdOperationKind};
use crate::reconcile::extra_settings::LastGoodExtraSettings;
use crate::reconcile::observed::{
    ComponentCrashLoop, ObservedExtraSettings, ObservedState, ObservedUnit,
};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::maintenance_lock::tests as lock;
use crate::reconcile::stages::tests::{NOW, desired, fresh, settle};
use crate::reconcile::stages::{advance_settings_trials, plan_all_stages};

const STOP: &str = "stop the outdated pod kube-apiserver, which kubelet has not stopped";
const RESTART: &str = "restart kubelet.service";
const NOT_STOPPED: &str = "kubelet has not stopped the outdated kube-apiserver pod yet";
const NOT_CREATED: &str = "kubelet has not created the kube-apiserver pod yet";

/// Returns a pod whose manifest was replaced `seconds` ago, without any reaction from kubelet.
fn stuck(seconds: u64) -> PendingStaticPod {
    PendingStaticPod {
        has_manifest: true,
        outdated_sandboxes: vec!["old".to_owned()],
        replaced_since_kubelet_start: true,
        waited: Duration::from_secs(seconds),
        ..PendingStaticPod::default()
    }
}

fn set_api_server_pod(observed: &mut ObservedState, pod: PendingStaticPod) {
    observed.kube.pending_static_pods = Probe::Seen([("kube-apiserver".to_owned(), pod)].into());
}

fn control_plane_with(pod: PendingStaticPod) -> ObservedState {
    let desired = desired();
    let mut observed = fresh(&desired);
    observed.orders.bootstrap_ordered = true;
    assert!(settle(&desired, &mut observed, 0).is_settled());
    set_api_server_pod(&mut observed, pod);
    observed
}

fn kubelet_unit(observed: &mut ObservedState) -> &mut ObservedUnit {
    match observed.host.units.get_mut("kubelet.service") {
        Some(Probe::Seen(unit)) => unit,
        other => panic!("{other:?}"),
    }
}

fn settings() -> ObservedExtraSettings {
    ObservedExtraSettings {
        history: Default::default(),
        active: LastGoodExtraSettings::new(1, None),
        crash_loops: Default::default(),
        trials: Default::default(),
        now: Duration::ZERO,
    }
}

/// Returns the stage's actions, or the cause and the reason if the stage is blocked.
fn planned_for(stage: Stage, observed: &ObservedState) -> Vec<String> {
    match plan_all_stages(&desired(), observed, NOW)
        .verdict(stage)
        .unwrap()
    {
        Verdict::Act { actions } => actions.iter().map(ToString::to_string).collect(),
        Verdict::Blocked { cause, reason, .. } => vec![cause.as_str().to_owned(), reason.clone()],
        other => vec![format!("{other:?}")],
    }
}

fn planned(observed: &ObservedState) -> Vec<String> {
    planned_for(Stage::StaticPods, observed)
}

#[test]
fn outdated_pod_is_stopped_and_kubelet_restarted_after_two_minutes() {
    assert_eq!(
        planned(&control_plane_with(stuck(119))),
        ["waits", NOT_STOPPED]
    );
    assert_eq!(planned(&control_plane_with(stuck(120))), [STOP, RESTART]);
}

#[test]
fn kubelet_is_restarted_only_if_it_knows_the_outdated_pod() {
    let created = PendingStaticPod {
        is_created: true,
        ..stuck(120)
    };
    let restarted = PendingStaticPod {
        replaced_since_kubelet_start: false,
        ..stuck(120)
    };
    assert_eq!(planned(&control_plane_with(created)), [STOP, RESTART]);
    assert_eq!(planned(&control_plane_with(restarted)), [STOP]);
}

#[test]
fn outdated_pod_keeps_running_while_the_state_partition_is_full() {
    let mut observed = control_plane_with(stuck(120));
    let full = crate::storage::disk_space::FileSystemSpace {
        bytes: 1 << 30,
        free_bytes: 0,
        free_files: None,
    };
    observed
        .host
        .file_systems
        .insert("/var".to_owned(), Probe::Seen(full));
    assert_eq!(
        planned(&observed),
        [
            "needs-help",
            &format!("{NOT_STOPPED}, and the state partition is full")
        ]
    );
}

#[test]
fn failed_query_of_containerd_does_not_count_as_a_matching_pod() {
    let mut kube = control_plane_with(stuck(0)).kube;
    assert!(!kube.may_static_pod_be_outdated("etcd"));
    kube.pending_static_pods = Probe::Unreadable("timed out".to_owned());
    assert!(kube.may_static_pod_be_outdated("etcd"));
}

#[test]
fn missing_pod_causes_one_kubelet_restart_after_five_minutes() {
    let missing = |seconds, replaced_since_kubelet_start| {
        planned(&control_plane_with(PendingStaticPod {
            outdated_sandboxes: Vec::new(),
            replaced_since_kubelet_start,
            ..stuck(seconds)
        }))
    };
    assert_eq!(missing(299, true), ["waits", NOT_CREATED]);
    assert_eq!(missing(300, true), [RESTART]);
    assert_eq!(missing(9000, false), ["needs-help", NOT_CREATED]);
}

#[test]
fn without_a_stable_kubelet_only_pods_without_a_manifest_are_stopped() {
    let [mut down, mut reconfigured, mut crashing] =
        [(); 3].map(|()| control_plane_with(stuck(120)));
    kubelet_unit(&mut down).active_state = "activating".to_owned();
    kubelet_unit(&mut reconfigured).inputs = Some("other".to_owned());
    let crash_loop = ComponentCrashLoop {
        log: Vec::new(),
        has_other_settings: false,
    };
    crashing.extra_settings = Some(ObservedExtraSettings {
        crash_loops: [(ComponentKind::Kubelet, crash_loop)].into(),
        ..settings()
    });
    for mut observed in [down, reconfigured, crashing] {
        assert_eq!(planned(&observed), ["needs-help", NOT_STOPPED]);
        set_api_server_pod(
            &mut observed,
            PendingStaticPod {
                has_manifest: false,
                ..stuck(120)
            },
        );
        assert_eq!(planned(&observed), [STOP]);
    }
}

#[test]
fn pod_is_replaced_while_a_kubelet_restart_for_new_certificates_waits_for_that_pod() {
    let mut observed = control_plane_with(stuck(120));
    kubelet_unit(&mut observed).inputs = Some(String::new());
    observed.kube.renewed = NOW - 120;
    observed.kube.api_server_pod_is_pending = true;
    assert_eq!(planned_for(Stage::Kubelet, &observed)[0], "waits");
    assert_eq!(planned(&observed), [STOP, RESTART]);
}

#[test]
fn pod_is_stopped_while_an_etcd_operation_waits_for_that_pod() {
    let mut observed = control_plane_with(PendingStaticPod {
        has_manifest: false,
        ..stuck(120)
    });
    observed
        .host
        .files
        .retain(|path, _| !path.contains("/manifests/kube-"));
    observed.orders.etcd = Probe::Seen(EtcdOperation {
        version: EtcdOperation::VERSION,
        id: "discard-7".to_owned(),
        by: "alice".to_owned(),
        ordered_ms: 7,
        verb: EtcdOperationKind::Discard,
        boot: String::new(),
        force: false,
        done: false,
    });
    assert_eq!(
        planned_for(Stage::Etcd, &observed),
        ["waits", "waiting for the local API server to stop"]
    );
    assert_eq!(planned(&observed), [STOP, RESTART]);
}

#[test]
fn nothing_is_stopped_if_containerd_does_not_respond() {
    let mut observed = control_plane_with(stuck(120));
    observed.kube.pending_static_pods = Probe::Unreadable("timed out".to_owned());
    assert_eq!(planned(&observed)[0], "waits");
}

#[test]
fn uptime_of_an_outdated_pod_does_not_count_for_the_new_settings() {
    let mut observed = control_plane_with(stuck(0));
    observed.etcd.health = Probe::Seen(());
    observed
        .kube
        .static_pods
        .insert("kube-apiserver".to_owned(), 0);
    let counts = |observed: &ObservedState| {
        let plan = plan_all_stages(&desired(), observed, NOW);
        let (_, trials) = advance_settings_trials(&settings(), observed, &plan);
        trials.uptimes.contains_key(&ComponentKind::ApiServer)
    };
    assert!(!counts(&observed));
    observed.kube.pending_static_pods = Probe::Absent;
    assert!(counts(&observed));
}

#[test]
fn maintenance_lock_is_held_until_the_pod_is_replaced() {
    let desired = lock::desired();
    let mut observed = lock::healthy_state(&desired, 3);
    observed.etcd.maintenance_lock = lock::maintenance_lock(1, LockPurpose::RestartApiServer, 100);
    let summary = lock::describe_stage(Stage::MaintenanceLock, &desired, &observed);
    assert!(summary.starts_with("release"), "{summary}");
    set_api_server_pod(&mut observed, stuck(100));
    let summary = lock::describe_stage(Stage::MaintenanceLock, &desired, &observed);
    assert!(summary.contains("does not match its manifest"), "{summary}");
}

#[test]
fn outdated_etcd_pod_keeps_running_while_the_quorum_needs_it() {
    let desired = desired();
    let mut observed = control_plane_with(stuck(0));
    observed.etcd = lock::healthy_state(&desired, 3).etcd;
    let pod = PendingStaticPod {
        is_outdated_container_running: true,
        ..stuck(120)
    };
    observed.kube.pending_static_pods = Probe::Seen([("etcd".to_owned(), pod)].into());
    let planned = |observed: &_| lock::describe_stage(Stage::StaticPods, &desired, observed);
    assert!(planned(&observed).starts_with("stop the outdated pod etcd"));
    let Probe::Seen(members) = &mut observed.etcd.members else {
        panic!("no members")
    };
    members[2].applied = Probe::Absent;
    let summary = planned(&observed);
    assert!(summary.contains("etcd must keep running"), "{summary}");
}

/// Returns a settled control plane whose API server needs a new manifest.
fn with_outdated_api_server_manifest() -> ObservedState {
    let mut observed = control_plane_with(stuck(0));
    observed.kube.pending_static_pods = Probe::Absent;
    lock::mark_outdated(&mut observed, desired().api_server.as_ref());
    observed
}

#[test]
fn manifest_is_not_replaced_together_with_a_kubelet_restart_or_right_after_it() {
    const WRITE: &str = "write /etc/kubernetes/manifests/kube-apiserver.yaml";
    let mut observed = with_outdated_api_server_manifest();
    assert_eq!(planned_for(Stage::ControlPlane, &observed), [WRITE]);

    let kubelet_file = desired().kubelet.unwrap().files[0].clone();
    lock::mark_outdated(&mut observed, Some(&kubelet_file));
    kubelet_unit(&mut observed).inputs = Some("other".to_owned());
    assert!(planned_for(Stage::Kubelet, &observed).contains(&RESTART.to_owned()));
    assert_eq!(planned_for(Stage::ControlPlane, &observed)[0], "waits");

    let mut observed = with_outdated_api_server_manifest();
    observed.kube.kubelet_restarted_at = Some(observed.host.up);
    observed.host.up += Duration::from_secs(9);
    assert_eq!(planned_for(Stage::ControlPlane, &observed)[0], "waits");
    observed.host.up += Duration::from_secs(1);
    assert_eq!(planned_for(Stage::ControlPlane, &observed), [WRITE]);
}

#[test]
fn kubelet_is_not_restarted_while_it_stops_a_static_pod() {
    let planned_after = |seconds| {
        let mut observed = control_plane_with(stuck(seconds));
        kubelet_unit(&mut observed).inputs = Some("other".to_owned());
        planned_for(Stage::Kubelet, &observed)
    };
    assert_eq!(planned_after(119)[0], "waits");
    assert_eq!(planned_after(120), [RESTART]);
}
