//! Tests the Kubernetes version skew checks, and the health evidence for an API server with a new
//! minor version.

use machine_config::KubernetesVersion;

use super::*;
use crate::judge::Evidence;
use crate::minors::{Pins, api_server_evidence};

fn on(role: &str, has: &str) -> Desired {
    let bundle = machine_config::read(DOCUMENT.as_bytes()).unwrap();
    let config = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: {role}, hostname: m}}\n\
         cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: '192.0.2.10:6443', kubernetesVersion: {has}}}\n"
    );
    let config = machine_config::read(config.as_bytes()).unwrap().config;
    let config = Pins::default().run(config, &has.parse::<KubernetesVersion>().unwrap().into());
    Desired::new(
        &config,
        &bundle.secrets.unwrap(),
        &HostFacts::at("10.0.2.15".parse().unwrap()),
        None,
        None,
    )
}

fn is_started(stage: Stage, desired: &Desired, cluster: Option<u16>) -> bool {
    let mut observed = fresh(desired);
    (observed.kube.endpoint, observed.kube.kubelet_certificate) =
        (Probe::Seen(()), Probe::Seen(()));
    observed.kube.cluster_minor = cluster;
    matches!(
        verdict(stage, desired, &observed, NOW),
        Some(Verdict::Act { .. })
    )
}

#[test]
fn a_worker_starts_no_kubelet_that_the_cluster_has_left_behind() {
    let desired = on("worker", "v1.33.0");
    let started = [None, Some(33), Some(36), Some(37)]
        .map(|cluster| is_started(Stage::Kubelet, &desired, cluster));
    assert_eq!(started, [true, true, true, false]);
}

#[test]
fn a_new_worker_starts_no_kubelet_that_is_newer_than_the_cluster() {
    let desired = on("worker", "v1.37.0");
    assert!(!is_started(Stage::Kubelet, &desired, Some(36)));
    let mut joined = fresh(&desired);
    joined.kube.kubelet_certificate = Probe::Seen(());
    (joined.kube.cluster_minor, joined.kube.has_stored_minors) = (Some(36), true);
    let planned = verdict(Stage::Kubelet, &desired, &joined, NOW);
    assert!(matches!(planned, Some(Verdict::Act { .. })), "{planned:?}");
}

#[test]
fn a_control_plane_joins_with_the_clusters_minor_or_the_next() {
    let desired = on("controlplane", "v1.36.0");
    let started = [None, Some(34), Some(35), Some(36), Some(37)]
        .map(|cluster| is_started(Stage::ControlPlane, &desired, cluster));
    assert_eq!(started, [true, false, true, true, false]);
}

#[test]
fn a_new_api_server_is_blamed_only_with_its_manifest_and_an_etcd() {
    let desired = on("controlplane", "v1.36.0");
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
            Verdict::wait("lock")
        };
        api_server_evidence(
            &desired,
            &observed,
            &Plan {
                stages: vec![(Stage::ControlPlane, manifest)],
            },
        )
    };
    assert_eq!(evidence(true, true, Some(36)), Evidence::Works);
    assert!(matches!(evidence(true, true, Some(35)), Evidence::Fails(_)));
    assert!(matches!(evidence(true, true, None), Evidence::Fails(_)));
    assert!(matches!(
        evidence(false, true, Some(35)),
        Evidence::Silence(_)
    ));
    assert!(matches!(evidence(true, false, None), Evidence::Silence(_)));
}
