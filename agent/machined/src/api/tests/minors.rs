//! Tests minor version upgrades of Kubernetes and etcd, and which configs and OS versions a machine
//! accepts afterwards.

use std::sync::Arc;

use machine_config::KubernetesVersion;
use machine_node::testing::cluster::enrolled;
use machine_node::upgrade::release::System;
use machine_plan::minors::{Has, Image};

use super::*;
use crate::api::fixture::served_of;

/// Returns the control plane's config with `lines` in place of the `kubernetesVersion` line.
fn naming(lines: &str) -> String {
    let named = format!("  kubernetesVersion: {}\n", KubernetesVersion::NEWEST);
    assert!(cluster().control_plane.contains(&named));
    cluster().control_plane.replace(&named, lines)
}

/// Starts the API of a machine with OS version 1.1.0, whose image bundles Kubernetes 1.35 to 1.37.
/// `lines` sets the cluster's version.
async fn machine(lines: &str) -> Served {
    let image = Image::read("MACHINED_KUBERNETES=v1.37.3 v1.36.8 v1.35.12\nMACHINED_ETCD=v3.7.4");
    let ledger = |folder: &std::path::Path| {
        Arc::new(
            Arc::into_inner(enrolled(folder, &naming(lines)))
                .unwrap()
                .on_image(image),
        )
    };
    let served = served_of("/bin/true".into(), ledger).await;
    let config = &served.ledger.current().unwrap().bundle.config;
    served
        .ledger
        .change_pins(|pins| pins.holding(config, true, true))
        .unwrap();
    *served.control.system.lock().unwrap() = System {
        running: "1.1.0".parse().unwrap(),
        other: "1.0.0".parse().ok(),
        own_disk: true,
        ..System::default()
    };
    served
}

/// Requests a minor version upgrade. Returns why it is refused or what it waits for, or an empty
/// string if it is accepted.
async fn raise(served: &Served, part: &str, minor: u32) -> String {
    let request = v1::RaiseMinorRequest {
        part: part.to_owned(),
        minor,
        mode: v1::RaiseMode::Raise.into(),
        ..Default::default()
    };
    match client(served, "machined:admin")
        .await
        .raise_minor(request)
        .await
    {
        Ok(said) => said.get_ref().refused.join("; ") + &said.get_ref().waits,
        Err(status) => status.message().to_owned(),
    }
}

async fn apply(served: &Served, lines: &str) -> Result<(), String> {
    let request = v1::ApplyConfigRequest {
        document: naming(lines).into_bytes(),
        dry_run: true,
        ..Default::default()
    };
    let applied = client(served, "machined:admin")
        .await
        .apply_config(request)
        .await;
    applied
        .map(drop)
        .map_err(|status| status.message().to_owned())
}

async fn desired(served: &Served) -> Vec<u32> {
    let said = client(served, "machined:reader")
        .await
        .get_minors(v1::GetMinorsRequest {})
        .await;
    said.unwrap()
        .into_inner()
        .parts
        .iter()
        .map(|part| part.desired)
        .collect()
}

#[tokio::test]
async fn an_api_server_is_raised_after_a_copy_and_a_kubelet_by_a_reboot() {
    let served = machine("  kubernetesVersion: v1.35\n").await;
    assert_eq!(
        raise(&served, "api-server", 36).await,
        "waiting for the pre-upgrade etcd backup"
    );
    *served.control.copied.lock().unwrap() = Some(Err("no room".to_owned()));
    assert_eq!(
        raise(&served, "api-server", 36).await,
        "the pre-upgrade etcd backup failed: no room"
    );
    *served.control.copied.lock().unwrap() = Some(Ok(()));
    served.control.system.lock().unwrap().on_trial = true;
    assert!(
        raise(&served, "api-server", 36)
            .await
            .contains("still waiting for its post-upgrade health checks")
    );
    served.control.system.lock().unwrap().on_trial = false;
    assert!(
        raise(&served, "api-server", 37)
            .await
            .contains("would skip v1.36")
    );
    assert_eq!(desired(&served).await, [7, 35, 35, 35]);

    for _ in 0..2 {
        assert_eq!(raise(&served, "api-server", 36).await, "");
    }
    assert_eq!(
        served.audit().last().unwrap()["object"],
        "kube-apiserver v1.36"
    );
    assert!(
        raise(&served, "kubelet", 36)
            .await
            .contains("API server is not ready yet")
    );
    served.ledger.change_pins(|pins| pins.tried(None)).unwrap();
    assert_eq!(raise(&served, "kubelet", 36).await, "");
    assert!(served.orders.open().unwrap().strict_drain);
    assert_eq!(desired(&served).await, [7, 36, 35, 35]);
}

#[tokio::test]
async fn a_raised_machine_takes_no_system_and_no_config_that_its_minor_does_not_fit() {
    let served = machine("  kubernetesVersion: v1.35\n").await;
    *served.control.copied.lock().unwrap() = Some(Ok(()));
    for minor in [36, 37] {
        assert_eq!(raise(&served, "api-server", minor).await, "");
        served.ledger.change_pins(|pins| pins.tried(None)).unwrap();
    }
    for named in ["v1.35", "v1.36", "v1.37"] {
        assert_eq!(
            apply(&served, &format!("  kubernetesVersion: {named}\n")).await,
            Ok(())
        );
    }
    let dropped = "  kubernetesVersion: v1.35\n  scheduler: {extraArgs: {feature-gates: APIServerTracing=true}}\n";
    assert!(
        apply(&served, dropped)
            .await
            .unwrap_err()
            .contains("has no feature gate")
    );

    let mut client = client(&served, "machined:admin").await;
    let back = v1::UpgradeRequest {
        version: "1.0.0".to_owned(),
        ..Default::default()
    };
    assert!(
        client
            .upgrade(back.clone())
            .await
            .unwrap_err()
            .message()
            .contains("was upgraded to a new minor version since OS version 1.0.0 ran on this machine")
    );
    let prepared = |kubernetes: &[u16]| {
        served.control.system.lock().unwrap().other_has = Some(Has {
            kubernetes: kubernetes.to_vec(),
            etcd: vec![7],
        })
    };
    prepared(&[35, 36]);
    assert!(
        client
            .upgrade(back.clone())
            .await
            .unwrap_err()
            .message()
            .ends_with("but this machine runs v1.37")
    );
    prepared(&[35, 37]);
    client.upgrade(back).await.unwrap();
}

#[tokio::test]
async fn a_registrys_api_server_leaves_no_minor_out() {
    let lines =
        |version| format!("  kubernetesVersion: {version}\n  image: registry.example/k8s\n");
    let served = machine(&lines("v1.35.2")).await;
    assert_eq!(apply(&served, &lines("v1.36.1")).await, Ok(()));
    assert!(
        apply(&served, &lines("v1.37.1"))
            .await
            .unwrap_err()
            .contains("would skip a minor version")
    );
}

#[tokio::test]
async fn a_control_plane_without_a_member_has_nothing_against_etcds_step() {
    let served = machine("  kubernetesVersion: v1.35\n  etcd: {members: [192.0.2.21]}\n").await;
    assert_eq!(raise(&served, "etcd", 8).await, "");
    assert_eq!(
        raise(&served, "api-server", 36).await,
        "",
        "the upgrade must not wait for an etcd backup"
    );
    assert_eq!(desired(&served).await, [36, 35, 35]);
}
