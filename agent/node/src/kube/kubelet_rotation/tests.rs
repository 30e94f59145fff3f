use machine_config::generate::generate_successor_secrets;
use machine_config::{RotationScope, SecondTrustedKey};
use machine_plan::render::{client_cert_kubeconfig, kubelet_client_leaf_spec};

use super::*;
use crate::testing::Scratch;
use crate::testing::cluster::documents;

/// Fills kubelet's store from the old CA, and returns a control plane's secrets in the issue pass.
fn in_issue_pass(folder: &Path) -> ClusterSecrets {
    let (old, now) = (documents("10.0.2.15:6443").0, SystemTime::now());
    let mut request = kubelet_client_leaf_spec("w1", machine_config::KubernetesVersion::NEWEST);
    request.dns.insert("w1".to_owned());
    let issued = old
        .signing_ca(CaKind::Kubernetes)
        .unwrap()
        .issue(&request, now)
        .unwrap();
    let identity = WorkerCertAndKey {
        certificate: issued.certificate_pem,
        key: issued.key,
    };
    for link in [CLIENT_CERT_LINK, SERVING_CERT_LINK] {
        store_certificate(folder, link, &identity, now).unwrap();
    }
    assert!(!outdated_certificates(folder, Some(&old)).any());
    let mut new = generate_successor_secrets(&old, &[RotationScope::Kubernetes], now).unwrap();
    let previous = SecondTrustedKey::Previous(old.kubernetes_ca.unwrap().issuing_certificate);
    new.kubernetes_ca.as_mut().unwrap().also_trusted = Some(previous);
    new
}

#[test]
fn control_plane_reissues_both_kubelet_certificates_with_the_same_identity() {
    let folder = Scratch::new();
    let (secrets, folder) = (in_issue_pass(folder.path()), folder.path());
    let outdated = outdated_certificates(folder, Some(&secrets));
    assert!(outdated.client && outdated.serving);
    replace_outdated_certificates(folder, &secrets, SystemTime::now()).unwrap();
    assert!(!outdated_certificates(folder, Some(&secrets)).any());
    for (link, usage) in [
        (CLIENT_CERT_LINK, TlsUsage::Client),
        (SERVING_CERT_LINK, TlsUsage::Server),
    ] {
        let facts = inspect_certificate(read(&folder.join(link)).unwrap().expose()).unwrap();
        assert_eq!(
            (facts.common_name.as_str(), facts.usage),
            ("system:node:w1", Some(usage))
        );
        assert!(facts.dns.contains("w1") && facts.organizations == ["system:nodes"]);
    }
}

#[test]
fn worker_drops_its_serving_certificate_and_keeps_its_client_certificate_until_it_has_another() {
    let folder = Scratch::new();
    let (mut secrets, folder) = (in_issue_pass(folder.path()), folder.path());
    secrets.kubernetes_ca.as_mut().unwrap().key = None;
    replace_outdated_certificates(folder, &secrets, SystemTime::now()).unwrap();
    assert!(folder.join(CLIENT_CERT_LINK).exists() && !folder.join(SERVING_CERT_LINK).exists());
    assert!(outdated_certificates(folder, Some(&secrets)).client);
    secrets.kubernetes_ca.as_mut().unwrap().also_trusted = None;
    assert!(
        outdated_certificates(folder, Some(&secrets)).client,
        "after the forget pass"
    );
}

#[test]
fn kubeconfig_is_removed_only_if_it_trusts_other_cas() {
    let folder = Scratch::new();
    let (secrets, path) = (
        in_issue_pass(folder.path()),
        folder.path().join("kubelet.conf"),
    );
    let ca = secrets.kubernetes_ca.as_ref().unwrap();
    for (trusted, is_kept) in [
        (ca.trust_bundle().as_pem(), true),
        (&ca.issuing_certificate, false),
    ] {
        let key = Secret::new("key".to_owned());
        let text =
            client_cert_kubeconfig("demo", "https://cp1", trusted, "w1", "certificate", &key);
        durable::write_atomically(&path, text.expose().as_bytes(), 0o600).unwrap();
        remove_outdated_kubeconfig(path.to_str().unwrap(), &secrets).unwrap();
        assert_eq!(path.exists(), is_kept);
    }
}
