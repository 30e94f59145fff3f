use std::time::Duration;

use machine_config::RotationScope;
use machine_config::generate::generate_successor_secrets;
use machine_pki::{IssuedCertificate, TlsUsage};
use machine_plan::pki::key_rotation::{RotationApproval, RotationPass};

use super::*;
use crate::api::fixture::{cluster, enrolled, start_api};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

fn certificate_facts(credentials: &ServerCredentials) -> machine_pki::CertificateFacts {
    inspect_certificate(&credentials.certificate_pem).unwrap()
}

#[tokio::test]
async fn worker_exchanges_its_enrolment_identity_for_a_stored_identity() {
    let control_plane = start_api().await;
    let directory = tempfile::tempdir().unwrap();
    let worker = enrolled(directory.path(), &cluster().worker);
    let (entry, identity_path) = (
        worker.active_config().unwrap(),
        directory.path().join("identity.pem"),
    );
    let enrolment_identity = entry
        .bundle
        .secrets
        .clone()
        .unwrap()
        .machine_identity
        .unwrap();
    let before = initial_credentials(&entry, &identity_path).unwrap();
    assert_eq!(before.certificate_pem, enrolment_identity.certificate);

    let at = ("127.0.0.1", control_plane.address.port());
    let day = fetch_server_cert_and_renew_identity(&entry, &identity_path, at)
        .await
        .unwrap();
    assert_eq!(certificate_facts(&day).common_name, "w1");
    assert!(
        certificate_facts(&day).not_after - certificate_facts(&day).not_before <= 24 * 3600 + 300
    );
    let own = load_identity(&identity_path).unwrap();
    assert!(!is_due_for_renewal(&own.certificate, SystemTime::now()));
    assert_ne!(own, enrolment_identity);
    let mode = std::os::unix::fs::PermissionsExt::mode(
        &std::fs::metadata(&identity_path).unwrap().permissions(),
    );
    assert_eq!(mode & 0o7777, 0o600);

    // The stored identity stays usable when the enrolment identity expires.
    let secrets = entry.bundle.secrets.as_ref().unwrap();
    let later = SystemTime::now() + YEAR - Duration::from_secs(60);
    assert_eq!(
        super::select_identity(&entry, secrets, &identity_path, later).unwrap(),
        own
    );
    fetch_server_cert_and_renew_identity(&entry, &identity_path, at)
        .await
        .unwrap();
    assert_eq!(
        load_identity(&identity_path).unwrap(),
        own,
        "a valid identity was renewed unnecessarily"
    );
}

#[tokio::test]
async fn kubelet_certificate_is_issued_only_after_bootstrap_finishes() {
    let control_plane = start_api().await;
    let directory = tempfile::tempdir().unwrap();
    let worker = enrolled(directory.path(), &cluster().worker);
    let entry = worker.active_config().unwrap();
    let (identity_path, pki) = (
        directory.path().join("identity.pem"),
        directory.path().join("pki"),
    );
    let at = ("127.0.0.1", control_plane.address.port());
    control_plane.ledger.request_bootstrap("admin").unwrap();
    let error = fetch_kubelet_certificate(&entry, &identity_path, at, &pki)
        .await
        .unwrap_err();
    assert!(signer::is_unavailable(&error), "{error:#}");
    let closed_port = ("127.0.0.1", 1);
    let error = fetch_kubelet_certificate(&entry, &identity_path, closed_port, &pki)
        .await
        .unwrap_err();
    assert!(!signer::is_unavailable(&error), "{error:#}");
    assert!(!pki.exists());

    control_plane.ledger.finish_bootstrap().unwrap();
    fetch_kubelet_certificate(&entry, &identity_path, at, &pki)
        .await
        .unwrap();
    assert!(kubelet::has_valid_client_certificate(
        &pki,
        "w1",
        SystemTime::now()
    ));
    let current = std::fs::read_to_string(pki.join("kubelet-client-current.pem")).unwrap();
    assert_eq!(
        inspect_certificate(&current).unwrap().common_name,
        "system:node:w1"
    );
    let secrets = entry.bundle.secrets.as_ref().unwrap();
    let ca = secrets.ca(machine_pki::CaKind::Kubernetes).unwrap();
    assert!(ca.trust_bundle().has_issued(&current));
    let from = current.find("-----BEGIN PRIVATE KEY-----").unwrap();
    assert!(key_matches_certificate(
        &current,
        &Secret::new(current[from..].to_owned())
    ));
}

#[test]
fn enrolment_identity_is_used_if_stored_one_has_wrong_ca_wrong_name_or_is_corrupt() {
    let directory = tempfile::tempdir().unwrap();
    let worker = enrolled(directory.path(), &cluster().worker);
    let (entry, identity_path) = (
        worker.active_config().unwrap(),
        directory.path().join("identity.pem"),
    );
    let secrets = entry.bundle.secrets.as_ref().unwrap();
    let enrolment_identity = secrets.machine_identity.clone().unwrap();
    let foreign = machine_pki::CertificateAuthority::generate(
        machine_pki::CaKind::Machine,
        SystemTime::now(),
    )
    .unwrap();
    let issue = |ca: &machine_pki::CertificateAuthority, name: &str| -> WorkerCertAndKey {
        let request = machine_pki::LeafCertificateSpec {
            common_name: name.to_owned(),
            organizations: vec![machine_config::MACHINE_CERT_ORGANIZATION.to_owned()],
            usage: TlsUsage::Both,
            dns: [name.to_owned()].into(),
            ips: [].into(),
            lifetime: YEAR,
        };
        let IssuedCertificate {
            certificate_pem: certificate,
            key,
        } = ca.issue(&request, SystemTime::now()).unwrap();
        WorkerCertAndKey { certificate, key }
    };
    for bad in [issue(&foreign, "w1"), issue(&cluster().authority, "w2")] {
        store_identity(&identity_path, &bad).unwrap();
        assert_eq!(
            select_identity(&entry, secrets, &identity_path, SystemTime::now()),
            Some(enrolment_identity.clone())
        );
    }
    for text in ["", "junk", "-----BEGIN PRIVATE KEY-----\n"] {
        durable::write_atomically(&identity_path, text.as_bytes(), 0o600).unwrap();
        assert_eq!(
            select_identity(&entry, secrets, &identity_path, SystemTime::now()),
            Some(enrolment_identity.clone())
        );
    }
}

#[test]
fn worker_without_a_machine_identity_can_still_serve_tls() {
    let directory = tempfile::tempdir().unwrap();
    let text = cluster().worker.clone();
    let at = text.find("machineIdentity:").unwrap();
    let end = text[at..].find("bootstrapToken:").unwrap() + at;
    let worker = enrolled(directory.path(), &(text[..at].to_owned() + &text[end..]));
    let entry = worker.active_config().unwrap();
    let credentials = initial_credentials(&entry, &directory.path().join("identity.pem")).unwrap();
    crate::api::ServerTls::new(&credentials, std::sync::Arc::default()).unwrap();
}

#[tokio::test]
async fn worker_with_the_old_kubernetes_ca_joins_only_until_the_forget_pass() {
    use machine_config::RotationScope;
    use machine_config::generate::generate_successor_secrets;
    use machine_plan::pki::key_rotation::{RotationApproval, RotationPass};

    let control_plane = start_api().await;
    let directory = tempfile::tempdir().unwrap();
    let worker = enrolled(directory.path(), &cluster().worker);
    let entry = worker.active_config().unwrap();
    let identity = directory.path().join("identity.pem");
    let at = ("127.0.0.1", control_plane.address.port());
    let (ledger, scope) = (&control_plane.ledger, RotationScope::Kubernetes);
    let old = ledger.active_config().unwrap();
    let new = generate_successor_secrets(secrets(&old).unwrap(), &[scope], SystemTime::now());
    let keys = new.unwrap().signing_keys(scope);
    let now = machine_node::time::now_ms() / 1000;
    for pass in [
        RotationPass::Trust,
        RotationPass::Issue,
        RotationPass::Forget,
    ] {
        let approval = RotationApproval {
            up_to: pass,
            without: Default::default(),
        };
        ledger
            .update_key_rotation(|state, current| {
                state.stage(scope, &keys, approval, current, now)?;
                state.advance(scope, &keys, pass, current, now)
            })
            .unwrap();
        let pki = directory.path().join(pass.as_str());
        let result = fetch_kubelet_certificate(&entry, &identity, at, &pki).await;
        if pass == RotationPass::Forget {
            let error = result.unwrap_err().to_string();
            assert!(error.contains("retired the kubernetesCA"), "{error}");
        } else {
            result.unwrap();
        }
    }
}

#[tokio::test]
async fn worker_with_the_old_kubernetes_ca_is_refused_only_after_the_forget_pass() {
    let control_plane = start_api().await;
    let directory = tempfile::tempdir().unwrap();
    let worker = enrolled(directory.path(), &cluster().worker);
    let entry = worker.active_config().unwrap();
    let identity_path = directory.path().join("identity.pem");
    let at = ("127.0.0.1", control_plane.address.port());

    let (ledger, scope) = (&control_plane.ledger, RotationScope::Kubernetes);
    let old = ledger.active_config().unwrap().bundle.secrets.clone();
    let new = generate_successor_secrets(&old.unwrap(), &[scope], SystemTime::now()).unwrap();
    let (keys, now) = (new.signing_keys(scope), machine_node::time::now_ms() / 1000);
    let approval = RotationApproval {
        up_to: RotationPass::Forget,
        without: Default::default(),
    };
    ledger
        .update_key_rotation(|state, current| state.stage(scope, &keys, approval, current, now))
        .unwrap();

    for pass in [
        RotationPass::Trust,
        RotationPass::Issue,
        RotationPass::Forget,
    ] {
        ledger
            .update_key_rotation(|state, current| state.advance(scope, &keys, pass, current, now))
            .unwrap();
        let pki = directory.path().join(pass.as_str());
        let result = fetch_kubelet_certificate(&entry, &identity_path, at, &pki).await;
        if pass == RotationPass::Forget {
            let error = format!("{:#}", result.unwrap_err());
            assert!(error.contains("has retired the kubernetesCA"), "{error}");
            assert!(!pki.exists());
        } else {
            result.unwrap();
        }
    }
}
