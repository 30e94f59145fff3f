//! Tests the Kubernetes version skew checks, and the health evidence for an API server with a new
//! minor version.

use machine_config::KubernetesVersion;

use super::*;
use crate::minor_versions::{PinnedVersions, upgraded_api_server_health};
use crate::trial_rules::TrialEvidence;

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
    assert_eq!(evidence(true, true, Some(36)), TrialEvidence::Passing);
    assert!(matches!(
        evidence(true, true, Some(35)),
        TrialEvidence::Failing(_)
    ));
    assert!(matches!(
        evidence(true, true, None),
        TrialEvidence::Failing(_)
    ));
    assert!(matches!(
        evidence(false, true, Some(35)),
        TrialEvidence::NoResponse(_)
    ));
    assert!(matches!(
        evidence(true, false, None),
        TrialEvidence::NoResponse(_)
    ));
}
