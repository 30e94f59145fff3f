//! Tests the API calls that stage an OS release, upgrade to it and roll back.

use aws_lc_rs::signature::Ed25519KeyPair;
use machine_node::testing::extensions::public_key_pem;
use machine_node::upgrade::release::InstalledVersions;
use machine_node::upgrade::trial::{TrialOutcome, TrialRecord};
use machine_plan::health::snapshot::HealthSnapshot;
use machined_proto::v1::prepare_upgrade_request::Part;

use super::*;

const USR: &[u8] = b"a system";
const IMAGE: &[u8] = b"a kernel image";

/// Returns the first message of a release upload. `key` signs both the manifest and the key list.
pub(super) fn signed_header(key: &Ed25519KeyPair, version: &str) -> v1::UpgradeWish {
    let pem = public_key_pem(key);
    let manifest = machine_node::testing::manifest(version, USR, IMAGE);
    v1::UpgradeWish {
        manifest_signatures: key.sign(&manifest).as_ref().to_vec(),
        manifest,
        keys_signatures: key.sign(pem.as_bytes()).as_ref().to_vec(),
        keys: pem.into_bytes(),
        ..Default::default()
    }
}

/// Starts the API of a machine that runs version 1.1.0, has enough free space and trusts `key` as a
/// root key.
pub(super) async fn machine(key: &Ed25519KeyPair) -> (TestApiServer, tempfile::TempDir) {
    let (served, folder) = (start_api().await, tempfile::tempdir().unwrap());
    let roots = folder.path().join("roots.pem");
    machine_node::durable::write_atomically(&roots, public_key_pem(key).as_bytes(), 0o600).unwrap();
    *served.control.system.lock().unwrap() = InstalledVersions {
        running: "1.1.0".parse().unwrap(),
        boots_from_disk: true,
        free_bytes: 1 << 40,
        staging_dir: folder.path().join("release"),
        roots_path: roots,
        ..InstalledVersions::default()
    };
    (served, folder)
}

pub(super) async fn upload_release(
    client: &mut MachineClient,
    parts: Vec<Part>,
) -> Result<Vec<v1::PrepareUpgradeResponse>, tonic::Status> {
    let parts = parts
        .into_iter()
        .map(|part| v1::PrepareUpgradeRequest { part: Some(part) });
    let parts: Vec<_> = parts.collect();
    let mut responses = client
        .prepare_upgrade(tokio_stream::iter(parts))
        .await?
        .into_inner();
    let mut all = Vec::new();
    while let Some(response) = responses.message().await? {
        all.push(response);
    }
    Ok(all)
}

#[tokio::test]
async fn admin_can_upload_stage_and_boot_a_release() {
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let (served, folder) = machine(&key).await;
    let mut client = client(&served, "machined:admin").await;
    let header = signed_header(&key, "1.2.0");
    let parts = || {
        vec![
            Part::Wish(header.clone()),
            Part::Blob([USR, IMAGE].concat()),
        ]
    };
    let responses = upload_release(&mut client, parts()).await.unwrap();
    assert_eq!(responses.last().unwrap().percent, 100);
    let stored = std::fs::read(folder.path().join("release/kernel.efi")).unwrap();
    assert_eq!(stored, IMAGE);
    assert_eq!(served.audit().last().unwrap()["method"], "PrepareUpgrade");

    served.control.system.lock().unwrap().inactive = Some("1.2.0".parse().unwrap());
    let request = |version: &str| v1::UpgradeRequest {
        version: version.to_owned(),
        force: true,
        strict_drain: true,
        ..Default::default()
    };
    let refused = client.upgrade(request("1.3.0")).await.unwrap_err();
    assert!(
        refused
            .message()
            .contains("runs 1.1.0, and its inactive slot holds 1.2.0"),
        "{refused}"
    );
    client.upgrade(request("1.2.0")).await.unwrap();
    assert_eq!(served.control.calls.lock().unwrap()[0], "write the release");
    assert!(served.operations.current_operation().unwrap().strict_drain);
    let verb = served.operations.current_operation().unwrap().verb;
    assert!(
        matches!(verb, MachineOperationKind::Upgrade { version, .. } if version.to_string() == "1.2.0")
    );
    let responses = upload_release(&mut client, parts()).await.unwrap();
    assert!(
        responses[0].refused[0].contains("is in progress: wait for it to finish"),
        "{responses:?}"
    );
}

#[tokio::test]
async fn release_upload_is_refused_for_untrusted_key_failed_preflight_or_truncation() {
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let (served, folder) = machine(&key).await;
    let mut client = client(&served, "machined:admin").await;
    let blob = || Part::Blob([USR, IMAGE].concat());

    let stranger = Ed25519KeyPair::from_seed_unchecked(&[8; 32]).unwrap();
    let parts = vec![Part::Wish(signed_header(&stranger, "1.2.0")), blob()];
    let refused = upload_release(&mut client, parts).await.unwrap_err();
    assert!(
        refused.message().contains("not signed by a root key"),
        "{refused}"
    );
    served.control.system.lock().unwrap().min_keys_serial = 2;
    let parts = vec![Part::Wish(signed_header(&key, "1.2.0")), blob()];
    let refused = upload_release(&mut client, parts).await.unwrap_err();
    assert!(refused.message().contains("was revoked"), "{refused}");
    served.control.system.lock().unwrap().min_keys_serial = 0;

    {
        let mut system = served.control.system.lock().unwrap();
        (system.free_bytes, system.boots_from_disk) = (0, false);
    }
    let parts = vec![Part::Wish(signed_header(&key, "1.1.0")), blob()];
    let responses = upload_release(&mut client, parts).await.unwrap();
    let [only] = responses.as_slice() else {
        panic!("{responses:?}")
    };
    let logged = served.audit().last().unwrap().to_string();
    assert!(
        logged.contains("boots its kernel from a hypervisor"),
        "{logged}"
    );
    for why in [
        "boots its kernel from a hypervisor",
        "already runs version",
        "MB are free",
    ] {
        assert!(only.refused.iter().any(|one| one.contains(why)), "{only:?}");
    }

    {
        let mut system = served.control.system.lock().unwrap();
        (system.free_bytes, system.boots_from_disk) = (1 << 40, true);
    }
    let parts = vec![
        Part::Wish(signed_header(&key, "1.2.0")),
        Part::Blob(USR.to_vec()),
    ];
    let refused = upload_release(&mut client, parts).await.unwrap_err();
    assert!(
        refused.message().contains("upload ended early"),
        "{refused}"
    );
    assert!(!folder.path().join("release/received.json").exists());
    assert!(served.control.calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn release_signed_by_a_key_from_the_config_is_accepted() {
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let (served, folder) = machine(&key).await;
    let mut client = client(&served, "machined:admin").await;
    let company = Ed25519KeyPair::from_seed_unchecked(&[8; 32]).unwrap();
    // The keys have no trailing newline, as with YAML's `|-` block style.
    let keys = [&key, &company].map(|key| public_key_pem(key).trim_end().to_owned());
    let keys = serde_json::to_string(&keys).unwrap();
    let document = cluster().control_plane.replacen(
        "machine:\n",
        &format!("machine:\n  releaseKeys: {keys}\n"),
        1,
    );
    let request = v1::ApplyConfigRequest {
        document: document.into_bytes(),
        ..Default::default()
    };
    client.apply_config(request).await.unwrap();
    let parts = vec![
        Part::Wish(signed_header(&company, "1.2.0")),
        Part::Blob([USR, IMAGE].concat()),
    ];
    let responses = upload_release(&mut client, parts).await.unwrap();
    assert_eq!(responses.last().unwrap().percent, 100);
    assert!(folder.path().join("release/received.json").exists());
}

#[tokio::test]
async fn rollback_rejects_staged_only_too_old_or_config_incompatible_versions() {
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let (served, _folder) = machine(&key).await;
    let client = client(&served, "machined:admin").await;
    let version = |text: &str| text.parse().ok();
    let rollback = v1::UpgradeRequest {
        version: "1.0.0".to_owned(),
        rollback: true,
        ..Default::default()
    };
    let refused = async |reason: &str| {
        let check = client
            .clone()
            .check_rollback(v1::CheckRollbackRequest::default())
            .await;
        let check = format!("{:?}", check.unwrap().into_inner());
        let status = client.clone().upgrade(rollback.clone()).await.unwrap_err();
        assert!(
            check.contains(reason) && status.message().contains(reason),
            "{check} {status}"
        );
        assert!(!served.operations.has_open_or_pending_operation());
    };
    let change = |change: &dyn Fn(&mut InstalledVersions)| {
        change(&mut served.control.system.lock().unwrap())
    };

    change(&|system| (system.inactive, system.last_staged) = (version("1.0.0"), version("1.0.0")));
    refused("only staged").await;
    change(&|system| (system.last_staged, system.min_version) = (version("1.1.0"), system.running));
    refused("the minimum allowed version is 1.1.0").await;
    change(&|system| system.min_version = Default::default());
    *served.control.config_problems.lock().unwrap() =
        vec!["machine.colour: unknown field".to_owned()];
    refused("machine.colour").await;
    served.control.config_problems.lock().unwrap().clear();

    // A trial record without health endpoints identifies an older agent, which keeps /opt in
    // memory.
    for (healthy, warns) in [(None, true), (Some(Default::default()), false)] {
        change(&|system| {
            let stored = TrialOutcome {
                kept: true,
                why: String::new(),
                at_ms: 0,
            };
            system.trial = Some(TrialRecord {
                from: "1.0.0".parse().unwrap(),
                to: Some(system.running),
                before: HealthSnapshot {
                    healthy: healthy.clone(),
                    ..HealthSnapshot::default()
                },
                outcome: Some(stored),
                ..TrialRecord::default()
            });
        });
        let check = client
            .clone()
            .check_rollback(v1::CheckRollbackRequest::default())
            .await;
        let warnings = check.unwrap().into_inner().warnings.concat();
        assert_eq!(warnings.contains("keeps /opt"), warns, "{warnings}");
    }
    client.clone().upgrade(rollback.clone()).await.unwrap();
    assert!(served.operations.has_open_or_pending_operation());
}
