//! Tests the Kubernetes version skew checks, the pinning of minor versions, and the trial of an API
//! server with a new minor version.

use std::time::Duration;

use machine_config::KubernetesVersion;

use super::*;
use crate::health::trial_rules::TrialCheckResult;
use crate::reconcile::api_server_trial::upgraded_api_server_health;
use crate::reconcile::observed::ObservedVersionPins;
use crate::upgrade::minor_versions::PinnedVersions;

fn desired_state(role: &str, version: &str) -> DesiredState {
    let bundle = machine_config::parse_and_validate(DOCUMENT.as_bytes()).unwrap();
    let config = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: {role}, hostname: m}}\n\
         cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: '192.0.2.10:6443', kubernetesVersion: {version}}}\n"
    );
    let config = machine_config::parse_and_validate(config.as_bytes())
        .unwrap()
        .config;
    let config = PinnedVersions::default().resolve_versions(
        config,
        &version.parse::<KubernetesVersion>().unwrap().into(),
    );
    DesiredState::new(
        &config,
        &bundle.secrets.unwrap(),
        &HostFacts::with_node_ip("10.0.2.15".parse().unwrap()),
        None,
        None,
    )
}

fn would_start(stage: Stage, desired: &DesiredState, cluster_minor: Option<u16>) -> bool {
    let mut observed = fresh(desired);
    (observed.kube.endpoint, observed.kube.kubelet_certificate) =
        (Probe::Seen(()), Probe::Seen(()));
    observed.kube.cluster_minor = cluster_minor;
    matches!(
        plan_single_stage(stage, desired, &observed, NOW),
        Some(Verdict::Act { .. })
    )
}

#[test]
fn worker_does_not_start_kubelet_four_minor_versions_behind_cluster() {
    let desired = desired_state("worker", "v1.33.0");
    let started = [None, Some(33), Some(36), Some(37)]
        .map(|cluster| would_start(Stage::Kubelet, &desired, cluster));
    assert_eq!(started, [true, true, true, false]);
}

#[test]
fn new_worker_does_not_start_kubelet_newer_than_cluster() {
    let desired = desired_state("worker", "v1.37.0");
    assert!(!would_start(Stage::Kubelet, &desired, Some(36)));
    let mut joined = fresh(&desired);
    joined.kube.kubelet_certificate = Probe::Seen(());
    (joined.kube.cluster_minor, joined.kube.has_stored_minors) = (Some(36), true);
    let planned = plan_single_stage(Stage::Kubelet, &desired, &joined, NOW);
    assert!(matches!(planned, Some(Verdict::Act { .. })), "{planned:?}");
}

#[test]
fn control_plane_joins_only_with_same_or_next_minor_version() {
    let desired = desired_state("controlplane", "v1.36.0");
    let started = [None, Some(34), Some(35), Some(36), Some(37)]
        .map(|cluster| would_start(Stage::ControlPlane, &desired, cluster));
    assert_eq!(started, [true, false, true, true, false]);
}

#[test]
fn new_api_server_counts_as_failed_only_if_manifest_is_written_and_etcd_is_up() {
    let desired = desired_state("controlplane", "v1.36.0");
    let evidence = |written: bool, etcd: bool, ready: Option<u16>| {
        let mut observed = fresh(&desired);
        observed.etcd.members = if etcd {
            Probe::Seen(Vec::new())
        } else {
            Probe::Absent
        };
        observed.kube.api_server = ready.map_or(Probe::Absent, |_| Probe::Seen(()));
        observed.kube.api_server_minor = ready;
        let manifest = if written {
            Verdict::Settled
        } else {
            Verdict::waiting("lock")
        };
        upgraded_api_server_health(
            &desired,
            &observed,
            &ReconcilePlan {
                stages: vec![(Stage::ControlPlane, manifest)],
            },
        )
    };
    assert_eq!(evidence(true, true, Some(36)), TrialCheckResult::Passing);
    assert!(matches!(
        evidence(true, true, Some(35)),
        TrialCheckResult::Failing(_)
    ));
    assert!(matches!(
        evidence(true, true, None),
        TrialCheckResult::Failing(_)
    ));
    assert!(matches!(
        evidence(false, true, Some(35)),
        TrialCheckResult::NoResponse(_)
    ));
    assert!(matches!(
        evidence(true, false, None),
        TrialCheckResult::NoResponse(_)
    ));
}

/// Returns the versions that the `versions` stage stores once the API server's manifest is written.
fn planned_pins(desired: &DesiredState, observed: &ObservedState) -> Option<PinnedVersions> {
    let ctx = StageContext {
        desired,
        observed,
        now: NOW,
    };
    let stages = vec![(Stage::ControlPlane, Verdict::Settled)];
    match versions::plan_version_pins(&ctx, &ReconcilePlan { stages }) {
        Verdict::Settled => None,
        Verdict::Act { actions } => match actions.as_slice() {
            [Action::PinVersions { updated, .. }] => Some((**updated).clone()),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[test]
fn versions_are_pinned_once_after_joining_and_never_during_a_trial_boot() {
    let desired = desired_state("worker", "v1.36.0");
    let mut observed = fresh(&desired);
    observed.version_pins = Some(ObservedVersionPins::default());
    assert_eq!(planned_pins(&desired, &observed), None);

    observed.kube.node = Probe::Seen(ObservedNode::default());
    observed.host.on_trial = true;
    assert_eq!(planned_pins(&desired, &observed), None);

    observed.host.on_trial = false;
    let pinned = planned_pins(&desired, &observed).unwrap();
    assert!(pinned.is_kubernetes_pinned());
    observed.version_pins.as_mut().unwrap().stored = pinned;
    assert_eq!(planned_pins(&desired, &observed), None);
}

#[test]
fn upgraded_api_server_is_kept_when_ready_and_rolled_back_only_after_its_timeout() {
    let desired = desired_state("controlplane", "v1.36.0");
    let timeout = desired.config.control_plane_start_timeout() + Duration::from_secs(90);
    let pinned_minor = |ready: bool, etcd_responds: bool, failing_for| {
        let mut observed = fresh(&desired);
        if ready {
            observed.kube.api_server = Probe::Seen(());
            observed.kube.api_server_minor = Some(36);
        }
        if etcd_responds {
            observed.etcd.members = Probe::Seen(Vec::new());
        }
        observed.version_pins = Some(ObservedVersionPins {
            stored: serde_json::from_str(r#"{"apiServer":36,"apiServerBefore":35}"#).unwrap(),
            copy_is_outdated: false,
            api_server_failing_for: failing_for,
        });
        let pins = planned_pins(&desired, &observed)?;
        assert!(!pins.is_api_server_on_trial());
        assert_eq!(pins.went_back.is_none(), ready);
        serde_json::to_value(pins).unwrap()["apiServer"].as_u64()
    };
    assert_eq!(pinned_minor(true, true, timeout), Some(36));
    assert_eq!(
        pinned_minor(false, true, timeout - Duration::from_secs(1)),
        None
    );
    assert_eq!(pinned_minor(false, true, timeout), Some(35));
    assert_eq!(pinned_minor(false, false, timeout), None);
}
