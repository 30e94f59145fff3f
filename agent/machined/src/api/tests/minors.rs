//! Tests minor version upgrades of Kubernetes and etcd, and which configs and OS versions a machine
//! accepts afterwards.

use std::sync::Arc;

use machine_config::KubernetesVersion;
use machine_node::testing::cluster::enrolled;
use machine_node::upgrade::release::InstalledVersions;
use machine_plan::upgrade::minor_versions::{BundledMinorVersions, OsImageVersions};

use super::*;
use crate::api::fixture::start_api_with_ledger;

/// Returns the control plane's config with `lines` in place of the `kubernetesVersion` line.
pub(super) fn config_with(lines: &str) -> String {
    let named = format!("  kubernetesVersion: {}\n", KubernetesVersion::NEWEST);
    assert!(cluster().control_plane.contains(&named));
    cluster().control_plane.replace(&named, lines)
}

/// Starts the API of a machine with OS version 1.1.0, whose image bundles Kubernetes 1.35 to 1.37.
/// `lines` sets the cluster's version.
pub(super) async fn machine(lines: &str) -> TestApiServer {
    machine_with_config(&config_with(lines)).await
}

async fn machine_with_config(config: &str) -> TestApiServer {
    let image = OsImageVersions::from_os_release(
        "MACHINED_KUBERNETES=v1.37.3 v1.36.8 v1.35.12\nMACHINED_ETCD=v3.7.4",
    );
    let ledger = |folder: &std::path::Path| {
        Arc::new(
            Arc::into_inner(enrolled(folder, config))
                .unwrap()
                .with_running_image_versions(image),
        )
    };
    let server = start_api_with_ledger("/bin/true".into(), ledger).await;
    let config = &server.ledger.active_config().unwrap().bundle.config;
    server
        .ledger
        .update_pinned_versions(|pins| pins.pin_running_versions(config, true, true))
        .unwrap();
    *server.control.system.lock().unwrap() = InstalledVersions {
        running: "1.1.0".parse().unwrap(),
        inactive: "1.0.0".parse().ok(),
        boots_from_disk: true,
        ..InstalledVersions::default()
    };
    server
}

/// Requests a minor version upgrade. Returns why it is refused or what it waits for, or an empty
/// string if it is accepted.
pub(super) async fn upgrade_minor(server: &TestApiServer, part: &str, minor: u32) -> String {
    let request = v1::RaiseMinorRequest {
        part: part.to_owned(),
        minor,
        mode: v1::RaiseMode::Raise.into(),
        ..Default::default()
    };
    match client(server, "machined:admin")
        .await
        .raise_minor(request)
        .await
    {
        Ok(response) => response.get_ref().refused.join("; ") + &response.get_ref().waits,
        Err(status) => status.message().to_owned(),
    }
}

async fn apply(server: &TestApiServer, lines: &str) -> Result<(), String> {
    let request = v1::ApplyConfigRequest {
        document: config_with(lines).into_bytes(),
        dry_run: true,
        ..Default::default()
    };
    let applied = client(server, "machined:admin")
        .await
        .apply_config(request)
        .await;
    applied
        .map(drop)
        .map_err(|status| status.message().to_owned())
}

async fn desired(server: &TestApiServer) -> Vec<u32> {
    let response = client(server, "machined:reader")
        .await
        .get_minors(v1::GetMinorsRequest {})
        .await;
    response
        .unwrap()
        .into_inner()
        .parts
        .iter()
        .map(|part| part.desired)
        .collect()
}

#[tokio::test]
async fn api_server_upgrade_needs_etcd_backup_and_kubelet_upgrade_needs_ready_api_server() {
    let server = machine("  kubernetesVersion: v1.35\n").await;
    assert_eq!(
        upgrade_minor(&server, "api-server", 36).await,
        "waiting for the pre-upgrade etcd backup"
    );
    *server.control.backup_result.lock().unwrap() = Some(Err("no room".to_owned()));
    assert_eq!(
        upgrade_minor(&server, "api-server", 36).await,
        "the pre-upgrade etcd backup failed: no room"
    );
    *server.control.backup_result.lock().unwrap() = Some(Ok(()));
    server.control.system.lock().unwrap().on_trial = true;
    assert!(
        upgrade_minor(&server, "api-server", 36)
            .await
            .contains("still waiting for its post-upgrade health checks")
    );
    server.control.system.lock().unwrap().on_trial = false;
    assert!(
        upgrade_minor(&server, "api-server", 37)
            .await
            .contains("would skip v1.36")
    );
    assert_eq!(desired(&server).await, [7, 35, 35, 35]);

    for _ in 0..2 {
        assert_eq!(upgrade_minor(&server, "api-server", 36).await, "");
    }
    assert_eq!(
        server.audit().last().unwrap()["object"],
        "kube-apiserver v1.36"
    );
    assert!(
        upgrade_minor(&server, "kubelet", 36)
            .await
            .contains("API server is not ready yet")
    );
    server
        .ledger
        .update_pinned_versions(|pins| pins.finish_api_server_trial(None))
        .unwrap();
    assert_eq!(upgrade_minor(&server, "kubelet", 36).await, "");
    assert!(server.operations.current_operation().unwrap().strict_drain);
    assert_eq!(desired(&server).await, [7, 36, 35, 35]);
}

#[tokio::test]
async fn minor_upgrade_blocks_removed_feature_gates_and_os_images_without_the_new_minor() {
    let server = machine("  kubernetesVersion: v1.35\n").await;
    *server.control.backup_result.lock().unwrap() = Some(Ok(()));
    for minor in [36, 37] {
        assert_eq!(upgrade_minor(&server, "api-server", minor).await, "");
        server
            .ledger
            .update_pinned_versions(|pins| pins.finish_api_server_trial(None))
            .unwrap();
    }
    for named in ["v1.35", "v1.36", "v1.37"] {
        assert_eq!(
            apply(&server, &format!("  kubernetesVersion: {named}\n")).await,
            Ok(())
        );
    }
    let dropped = "  kubernetesVersion: v1.35\n  scheduler: {extraArgs: {feature-gates: APIServerTracing=true}}\n";
    assert!(
        apply(&server, dropped)
            .await
            .unwrap_err()
            .contains("has no feature gate")
    );

    let mut client = client(&server, "machined:admin").await;
    let rollback_request = v1::UpgradeRequest {
        version: "1.0.0".to_owned(),
        ..Default::default()
    };
    assert!(
        client
            .upgrade(rollback_request.clone())
            .await
            .unwrap_err()
            .message()
            .contains(
                "was upgraded to a new minor version since OS version 1.0.0 ran on this machine"
            )
    );
    let prepared = |kubernetes: &[u16]| {
        server.control.system.lock().unwrap().inactive_minors = Some(BundledMinorVersions {
            kubernetes: kubernetes.to_vec(),
            etcd: vec![7],
        })
    };
    prepared(&[35, 36]);
    assert!(
        client
            .upgrade(rollback_request.clone())
            .await
            .unwrap_err()
            .message()
            .ends_with("but this machine runs v1.37")
    );
    prepared(&[35, 37]);
    client.upgrade(rollback_request).await.unwrap();
}

#[tokio::test]
async fn config_with_registry_images_cannot_skip_a_kubernetes_minor_version() {
    let lines =
        |version| format!("  kubernetesVersion: {version}\n  image: registry.example/k8s\n");
    let server = machine(&lines("v1.35.2")).await;
    assert_eq!(apply(&server, &lines("v1.36.1")).await, Ok(()));
    assert!(
        apply(&server, &lines("v1.37.1"))
            .await
            .unwrap_err()
            .contains("would skip a minor version")
    );
}

#[tokio::test]
async fn control_plane_without_etcd_member_allows_upgrades_without_a_backup() {
    let server = machine("  kubernetesVersion: v1.35\n  etcd: {members: [192.0.2.21]}\n").await;
    assert_eq!(upgrade_minor(&server, "etcd", 8).await, "");
    assert_eq!(
        upgrade_minor(&server, "api-server", 36).await,
        "",
        "the upgrade must not wait for an etcd backup"
    );
    assert_eq!(desired(&server).await, [36, 35, 35]);
}

#[tokio::test]
async fn machine_that_has_seen_control_planes_has_joined_even_without_pinned_versions() {
    let server = start_api().await;
    let mut client = client(&server, "machined:reader").await;
    let mut has_joined = async || {
        let response = client.get_minors(v1::GetMinorsRequest {}).await;
        response.unwrap().into_inner().has_joined
    };
    assert_eq!(has_joined().await, Some(false));
    let addresses = ["192.0.2.12".parse().unwrap()];
    let stored = server.ledger.store_control_plane_addresses(&addresses);
    stored.unwrap();
    assert_eq!(has_joined().await, Some(true));
}

#[tokio::test]
async fn worker_stores_the_kubelet_of_an_os_upgrade_until_a_later_request_withdraws_it() {
    let staged = "1.2.0".parse().unwrap();
    let upgrade = async |server: &TestApiServer, kubelet_minor| {
        {
            let mut system = server.control.system.lock().unwrap();
            system.inactive = Some(staged);
            system.inactive_minors = Some(BundledMinorVersions {
                kubernetes: vec![35, 36],
                etcd: vec![7],
            });
        }
        let request = v1::UpgradeRequest {
            version: "1.2.0".to_owned(),
            kubelet_minor,
            ..Default::default()
        };
        let mut client = client(server, "machined:admin").await;
        let response = client.upgrade(request).await;
        let order = response
            .map_err(|status| status.message().to_owned())?
            .into_inner()
            .order;
        client
            .cancel_order(v1::CancelOrderRequest { order })
            .await
            .unwrap();
        Ok::<_, String>(
            server
                .ledger
                .pinned_versions()
                .kubelet_requested_with_os(staged),
        )
    };
    let control_plane = machine("  kubernetesVersion: v1.35\n").await;
    assert!(
        upgrade(&control_plane, 36)
            .await
            .unwrap_err()
            .contains("only a worker")
    );

    let newest = format!("kubernetesVersion: {}", KubernetesVersion::NEWEST);
    let worker = machine_with_config(
        &cluster()
            .worker
            .replace(&newest, "kubernetesVersion: v1.35"),
    )
    .await;
    for (minor, refusal) in [
        (37, "does not include kubelet v1.37"),
        (70_000, "out of range"),
    ] {
        assert!(upgrade(&worker, minor).await.unwrap_err().contains(refusal));
    }
    *worker.control.cluster_minor.lock().unwrap() = Some(35);
    let too_new = upgrade(&worker, 36).await.unwrap_err();
    assert!(too_new.contains("newer than the cluster's API server"));
    *worker.control.cluster_minor.lock().unwrap() = Some(36);
    assert_eq!(upgrade(&worker, 36).await, Ok(Some(36)));
    assert_eq!(desired(&worker).await, [35]);
    assert_eq!(upgrade(&worker, 0).await, Ok(None));

    *worker.control.config_problems.lock().unwrap() = vec!["a removed flag".to_owned()];
    let refusal = upgrade(&worker, 36).await.unwrap_err();
    assert!(refusal.contains("a removed flag"), "{refusal}");
    let pins = worker.ledger.pinned_versions();
    assert_eq!(pins.kubelet_requested_with_os(staged), None);
}
