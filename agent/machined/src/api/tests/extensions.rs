//! Tests the API calls that store extensions, and that no call can boot an OS version without them.

use aws_lc_rs::signature::Ed25519KeyPair;
use machine_config::Architecture;
use machine_node::testing::extensions::{public_key_pem, signed_extension};
use machine_node::upgrade::trial::{TrialOutcome, TrialRecord};
use machined_proto::v1::extension_part::Part;
use machined_proto::v1::extension_service_client::ExtensionServiceClient;
use machined_proto::v1::prepare_upgrade_request::Part as ReleasePart;

use super::upgrade::{machine, signed_header, upload_release};
use super::*;

const OLD: &str = "0000000000000001";
const NEW: &str = "0000000000000002";
const IMAGE: &[u8] = b"a file system";

fn key(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
}

async fn extension_client(
    server: &TestApiServer,
    organization: &str,
) -> ExtensionServiceClient<Channel> {
    let certificate = cluster().client("alice", organization);
    ExtensionServiceClient::new(channel(server.address, Some(&certificate)).await.unwrap().0)
}

async fn put(
    client: &mut ExtensionServiceClient<Channel>,
    header: v1::ExtensionHeader,
) -> Result<(), tonic::Status> {
    let parts = [Part::Header(header), Part::Blob(IMAGE.to_vec())]
        .map(|part| v1::ExtensionPart { part: Some(part) });
    let mut responses = client
        .put_extension(tokio_stream::iter(parts))
        .await?
        .into_inner();
    while responses.message().await?.unwrap().percent < 100 {}
    Ok(())
}

async fn name_extensions(client: &mut MachineClient, names: &str, mode: v1::ApplyMode) {
    let document = cluster().control_plane.replacen(
        "machine:\n",
        &format!("machine:\n  extensions: [{names}]\n"),
        1,
    );
    let request = v1::ApplyConfigRequest {
        document: document.into_bytes(),
        mode: mode.into(),
        ..Default::default()
    };
    client.apply_config(request).await.unwrap();
}

#[tokio::test]
async fn control_plane_stores_an_extension_for_another_architecture_but_refuses_to_use_it() {
    let (server, _folder) = machine(&key(7)).await;
    let mut admin = extension_client(&server, "machined:admin").await;
    let mut header = signed_extension(&key(7), "lvm", NEW, IMAGE);
    let mut manifest: serde_json::Value = serde_json::from_slice(&header.manifest).unwrap();
    let mut all = Architecture::ALL.into_iter();
    manifest["architecture"] = all
        .find(|one| *one != Architecture::NATIVE)
        .unwrap()
        .name()
        .into();
    header.manifest = manifest.to_string().into_bytes();
    header.manifest_signatures = key(7).sign(&header.manifest).as_ref().to_vec();
    let for_own_use = v1::ExtensionHeader {
        activate: true,
        ..header.clone()
    };
    let refused = put(&mut admin, for_own_use).await.unwrap_err();
    for architecture in Architecture::ALL {
        assert!(refused.message().contains(architecture.name()), "{refused}");
    }
    put(&mut admin, header).await.unwrap();
}

#[tokio::test]
async fn only_admins_store_extensions_and_only_with_a_trusted_signature() {
    let (server, _folder) = machine(&key(7)).await;
    let (mut admin, mut operator) = (
        extension_client(&server, "machined:admin").await,
        extension_client(&server, "machined:operator").await,
    );
    let zfs = signed_extension(&key(7), "zfs", OLD, IMAGE);
    assert_eq!(
        put(&mut operator, zfs.clone()).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    let refused = put(&mut admin, signed_extension(&key(8), "zfs", OLD, IMAGE))
        .await
        .unwrap_err();
    assert!(
        refused.message().contains("machine.releaseKeys"),
        "{refused}"
    );
    let refused = put(
        &mut admin,
        signed_extension(&key(7), "zfs", OLD, b"another image"),
    )
    .await
    .unwrap_err();
    assert!(
        refused.message().contains("truncated or damaged"),
        "{refused}"
    );
    put(
        &mut admin,
        v1::ExtensionHeader {
            dry_run: true,
            ..zfs.clone()
        },
    )
    .await
    .unwrap();
    let mut list = async || {
        operator
            .list_extensions(v1::ListExtensionsRequest {})
            .await
            .unwrap()
            .into_inner()
            .files
    };
    assert_eq!(list().await, []);

    put(&mut admin, zfs.clone()).await.unwrap();
    assert_eq!(server.audit().last().unwrap()["method"], "PutExtension");
    let request = v1::GetExtensionRequest {
        id: list().await.remove(0).id,
    };
    assert_eq!(
        operator
            .get_extension(request.clone())
            .await
            .unwrap_err()
            .code(),
        Code::PermissionDenied
    );
    let mut parts = admin.get_extension(request).await.unwrap().into_inner();
    for expected in [Part::Header(zfs), Part::Blob(IMAGE.to_vec())] {
        assert_eq!(parts.message().await.unwrap().unwrap().part, Some(expected));
    }
}

#[tokio::test]
async fn release_without_a_named_extension_fails_the_preflight_checks_even_if_the_name_is_only_staged()
 {
    let (server, _folder) = machine(&key(7)).await;
    let mut client = client(&server, "machined:admin").await;
    name_extensions(&mut client, "zfs", v1::ApplyMode::Staged).await;
    let mut manifest: serde_json::Value =
        serde_json::from_slice(&signed_header(&key(7), "1.2.0").manifest).unwrap();
    manifest["extensionLevel"] = NEW.into();
    // Rollouts run the same checks. Version 1.0.0 is a downgrade.
    for version in ["1.2.0", "1.0.0"] {
        manifest["version"] = version.into();
        let manifest = manifest.to_string().into_bytes();
        let mut refusals = async |dry_run, level: &str| {
            let coming = v1::ExtensionFile {
                name: "zfs".to_owned(),
                level: level.to_owned(),
                id: "a".repeat(64),
                ..Default::default()
            };
            let header = v1::UpgradeWish {
                manifest_signatures: key(7).sign(&manifest).as_ref().to_vec(),
                manifest: manifest.clone(),
                coming_extensions: vec![coming],
                dry_run,
                ..signed_header(&key(7), version)
            };
            upload_release(&mut client, vec![ReleasePart::Wish(header)])
                .await
                .unwrap()[0]
                .refused
                .join("\n")
        };
        assert_eq!(refusals(true, NEW).await, "");
        assert!(
            refusals(true, OLD)
                .await
                .contains("no file of the extension zfs")
        );
        assert!(
            refusals(false, NEW)
                .await
                .contains("no file of the extension zfs"),
            "an announced file must also arrive"
        );
    }
}

#[tokio::test]
async fn forced_upgrade_and_rollback_are_refused_if_a_name_was_added_after_the_release_was_staged()
{
    for (version, rollback) in [("1.2.0", false), ("1.0.0", true)] {
        let (server, _folder) = machine(&key(7)).await;
        {
            let mut system = server.control.system.lock().unwrap();
            (system.level, system.inactive_level) = (OLD.to_owned(), NEW.to_owned());
            system.inactive = version.parse().ok();
            system.last_staged = system.inactive.filter(|_| !rollback);
            system.trial = rollback.then(|| TrialRecord {
                from: version.parse().unwrap(),
                to: Some(system.running),
                outcome: Some(TrialOutcome {
                    kept: true,
                    why: String::new(),
                    at_ms: 0,
                }),
                ..TrialRecord::default()
            });
        }
        let mut client = client(&server, "machined:admin").await;
        name_extensions(&mut client, "zfs", v1::ApplyMode::Auto).await;
        let mut admin = extension_client(&server, "machined:admin").await;
        put(&mut admin, signed_extension(&key(7), "zfs", OLD, IMAGE))
            .await
            .unwrap();
        let request = v1::UpgradeRequest {
            version: version.to_owned(),
            force: true,
            rollback,
            ..Default::default()
        };
        let refused = client.upgrade(request.clone()).await.unwrap_err();
        assert!(
            refused.message().contains("no file of the extension zfs"),
            "{refused}"
        );
        put(&mut admin, signed_extension(&key(7), "zfs", NEW, IMAGE))
            .await
            .unwrap();
        client.upgrade(request).await.unwrap();
    }
}

#[tokio::test]
async fn release_key_of_an_active_extension_is_removed_only_together_with_the_extension() {
    let (server, _folder) = machine(&key(7)).await;
    let mut client = client(&server, "machined:admin").await;
    let config = |names: &str, seeds: &[u8]| {
        let keys: Vec<_> = seeds
            .iter()
            .map(|seed| public_key_pem(&key(*seed)))
            .collect();
        let keys = serde_json::to_string(&keys).unwrap();
        let fields = format!("machine:\n  extensions: [{names}]\n  releaseKeys: {keys}\n");
        let document = cluster().control_plane.replacen("machine:\n", &fields, 1);
        v1::ApplyConfigRequest {
            document: document.into_bytes(),
            ..Default::default()
        }
    };
    let without_key = client.apply_config(config("zfs", &[9])).await.unwrap();
    client.apply_config(config("zfs", &[8, 9])).await.unwrap();
    let zfs = signed_extension(&key(8), "zfs", OLD, IMAGE);
    let id = machine_plan::formats::digest::digest(&zfs.manifest);
    let mut admin = extension_client(&server, "machined:admin").await;
    put(&mut admin, zfs).await.unwrap();
    let report = serde_json::json!({"set": {"zfs": id}, "merged": {"zfs": {}}}).to_string();
    let path = server.directory.path().join("run/report.json");
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    machine_node::durable::write_atomically(&path, report.as_bytes(), 0o600).unwrap();

    let rollback = v1::RollbackConfigRequest {
        generation: without_key.into_inner().generation,
        ..Default::default()
    };
    for refused in [
        client.apply_config(config("zfs", &[9])).await.unwrap_err(),
        client.rollback_config(rollback).await.unwrap_err(),
    ] {
        assert!(
            refused
                .message()
                .contains("signed the active extension zfs"),
            "{refused}"
        );
    }
    client.apply_config(config("zfs", &[8])).await.unwrap();
    client.apply_config(config("", &[9])).await.unwrap();
}
