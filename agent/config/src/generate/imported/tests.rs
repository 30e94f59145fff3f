use std::time::{Duration, UNIX_EPOCH};

use machine_pki::TrustBundle;

use super::*;
use crate::generate::secrets::issue_worker_identity;
use crate::generate::{generate_successor_secrets, replace_signing_keys_in_yaml};
use crate::{ClusterSecrets, RotationScope};

fn year(year: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs((year - 1970) * 31_557_600)
}

fn fixture(name: &str) -> String {
    std::fs::read_to_string(format!(
        "{}/../pki/tests/imported/{name}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .unwrap()
}

fn ca(name: &str) -> ImportedCa {
    ImportedCa {
        certificate: fixture(&format!("{name}.crt")),
        key: Some(fixture(&format!("{name}.key")).into()),
    }
}

fn keys() -> ImportedKeys {
    ImportedKeys {
        kubernetes_ca: ca("kubeadm"),
        front_proxy_ca: ca("empty-subject"),
        etcd_ca: Some(ca("kubeadm-ecdsa")),
        external_etcd: None,
        service_account_key: fixture("kubeadm-sa.key").into(),
        service_account_public: Some(fixture("kubeadm-sa.pub")),
        encryption_config: None,
    }
}

fn import(keys: &ImportedKeys) -> ClusterSecrets {
    let text = generate_secrets_from_imported(keys, year(2030)).unwrap();
    crate::parse_secrets_file(text.expose().as_bytes()).unwrap()
}

#[test]
fn imported_cas_issue_certificates_that_old_clients_trust_before_and_after_a_rotation() {
    let mut unusual = keys();
    unusual.kubernetes_ca = ca("ed25519");
    unusual.kubernetes_ca.key = Some(
        fixture("ed25519.key")
            .replace("PRIVATE", "ED25519 PRIVATE")
            .into(),
    );
    unusual.front_proxy_ca = ca("intermediate");
    unusual
        .front_proxy_ca
        .certificate
        .insert_str(0, &fixture("rsa-pkcs1.crt"));
    for keys in [keys(), unusual] {
        let old = import(&keys);
        assert_eq!(
            old.service_account.as_ref().unwrap().public,
            fixture("kubeadm-sa.pub")
        );
        let new = generate_successor_secrets(&old, &RotationScope::ALL, year(2030)).unwrap();
        let new = crate::parse_secrets_file(render_secrets_yaml(&new).expose().as_bytes()).unwrap();
        for (kind, imported) in [
            (CaKind::Kubernetes, &keys.kubernetes_ca),
            (CaKind::FrontProxy, &keys.front_proxy_ca),
            (CaKind::Etcd, keys.etcd_ca.as_ref().unwrap()),
        ] {
            for secrets in [&old, &new] {
                let cross = &secrets.ca(kind).unwrap().history.cross_certificates;
                let signer = secrets
                    .signing_ca(kind)
                    .unwrap()
                    .with_cross_certificates(cross);
                let leaf = issue_worker_identity(&signer, "a", &[], year(2030)).unwrap();
                let trusted = TrustBundle::from_pem([imported.certificate.as_str()]);
                assert!(trusted.is_root_of_chain(&leaf.certificate), "{kind}");
            }
        }
    }
}

#[test]
fn external_etcd_keeps_its_ca_bundle_and_client_chain() {
    let client = ExternalEtcdCredentials {
        ca: fixture("rsa-pkcs1.crt") + &fixture("intermediate.crt"),
        certificate: fixture("not-an-authority.crt") + &fixture("intermediate.crt"),
        key: fixture("not-an-authority.key").into(),
    };
    let secrets = import(&ImportedKeys {
        external_etcd: Some(client.clone()),
        ..keys()
    });
    assert_eq!(
        (secrets.etcd_ca, secrets.external_etcd),
        (None, Some(client))
    );
}

#[test]
fn unusable_keys_are_refused_with_the_reason() {
    let refused = |edit: fn(&mut ImportedKeys), now: u64, expected: &str| {
        let mut keys = keys();
        edit(&mut keys);
        let error = generate_secrets_from_imported(&keys, year(now)).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    };
    refused(|_| {}, 2060, "Kubernetes CA: the certificate expired at 20");
    refused(|_| {}, 2010, "not valid before");
    refused(
        |keys| keys.front_proxy_ca.key = None,
        2030,
        "private key is missing",
    );
    refused(|keys| keys.etcd_ca = None, 2030, "etcd CA");
    refused(
        |keys| keys.kubernetes_ca.key = ca("ec-sec1").key,
        2030,
        "does not match",
    );
    refused(
        |keys| keys.front_proxy_ca = ca("kubeadm"),
        2030,
        "must not share a key",
    );
    refused(
        |keys| {
            keys.front_proxy_ca
                .certificate
                .push_str(&fixture("ec-sec1.crt"))
        },
        2030,
        "also contains the CA \"etcd-ca\"",
    );
    refused(
        |keys| keys.service_account_key = fixture("ec-sec1.key").into(),
        2030,
        "the signing key matches none",
    );
}

/// Returns the secrets file as `rotate finish` writes it.
fn rotate(old: &ClusterSecrets) -> Secret {
    let new = generate_successor_secrets(old, &RotationScope::ALL, year(2030)).unwrap();
    replace_signing_keys_in_yaml(&render_secrets_yaml(old), &new)
}

fn parse(text: &str) -> Result<ClusterSecrets, String> {
    crate::parse_secrets_file(text.as_bytes()).map_err(|problems| problems.to_string())
}

#[test]
fn other_token_keys_stay_trusted_after_a_rotation() {
    let public = |name: &str| {
        let pair = ServiceAccountKey::from_pem(&fixture(name).into());
        pair.unwrap().public_pem
    };
    let others = ["ec-sec1.key", "rsa-pkcs1.key", "p384-pkcs8.key"].map(public);
    let files = [
        fixture("ec-sec1.key"),
        fixture("kubeadm-sa.pub"),
        fixture("rsa-pkcs1.crt"),
        others[2].replace('\n', "\r\n"),
        fixture("ec-sec1.crt"),
    ];
    let old = import(&ImportedKeys {
        service_account_public: Some(files.concat()),
        ..keys()
    });
    let rotated = rotate(&old);
    assert!(!rotated.expose().contains("sharesKeyWith"));
    for secrets in [parse(rotated.expose()).unwrap(), old] {
        let pair = secrets.service_account.unwrap();
        let expected = format!("{}{}", pair.public, others.concat());
        assert_eq!(pair.verification_keys(), expected);
    }
    let field = "additionalPublicKeys: |\n";
    let with_text = rotated
        .expose()
        .replace(field, &format!("{field}    hunter2\n"));
    assert!(parse(&with_text).unwrap_err().contains("only public keys"));
}

#[test]
fn etcd_may_share_the_kubernetes_ca_until_a_rotation() {
    let old = import(&ImportedKeys {
        etcd_ca: Some(ca("kubeadm")),
        ..keys()
    });
    assert!(old.etcd_shares_kubernetes_ca());
    let text = render_secrets_yaml(&old);
    for (replacement, expected) in [
        ("", "must not share a key"),
        ("  sharesKeyWith: machineCA\n", "only with kubernetesCA"),
    ] {
        let edited = text
            .expose()
            .replace("  sharesKeyWith: kubernetesCA\n", replacement);
        assert!(parse(&edited).unwrap_err().contains(expected));
    }
    let rotated = rotate(&old);
    assert!(!rotated.expose().contains("sharesKeyWith"));
    assert!(!parse(rotated.expose()).unwrap().etcd_shares_kubernetes_ca());
}
