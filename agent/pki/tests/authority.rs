//! Tests generated and imported CAs, and the certificates that they sign.

#![allow(clippy::unwrap_used)] // a test may stop at what it did not expect

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use machine_pki::leaf::CertificateLifetime;
use machine_pki::{
    CaKind, CertificateAuthority, LeafCertificateSpec, PkiError, Secret, ServiceAccountKey,
    TlsUsage, inspect_certificate, is_issued_by, key_matches_certificate,
};

/// 2030-01-01, which is within the validity period of the imported CAs.
const NOW: i64 = 1_893_456_000;
const DAY: i64 = 24 * 60 * 60;

fn at(seconds: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds.try_into().unwrap())
}

fn request() -> LeafCertificateSpec {
    LeafCertificateSpec {
        common_name: "kube-apiserver".to_owned(),
        organizations: vec!["system:masters".to_owned()],
        usage: TlsUsage::Server,
        dns: ["cp1", "kubernetes.default.svc"].map(str::to_owned).into(),
        ips: ["10.96.0.1".parse().unwrap(), "fd00::1".parse().unwrap()].into(),
        lifetime: CertificateLifetime::LEAF,
    }
}

fn read_fixture(name: &str) -> (String, Secret) {
    let read = |end: &str| {
        let path = format!("{}/tests/imported/{name}.{end}", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
    };
    (read("crt"), Secret::new(read("key")))
}

fn import(name: &str) -> Result<CertificateAuthority, PkiError> {
    let (certificate, key) = read_fixture(name);
    CertificateAuthority::from_pem(CaKind::Kubernetes, &certificate, &key)
}

#[test]
fn generated_ca_is_self_signed_and_valid_for_ten_years() {
    for kind in CaKind::ALL {
        let authority = CertificateAuthority::generate(kind, at(NOW)).unwrap();
        let facts = inspect_certificate(authority.certificate_pem()).unwrap();
        assert!(facts.is_ca);
        assert_eq!(facts.common_name, kind.common_name());
        assert_eq!(facts.issuer_common_name, facts.common_name);
        assert_eq!((facts.organizations.len(), facts.usage), (0, None));
        assert_eq!(facts.not_before, NOW - 300);
        assert_eq!(facts.not_after, NOW + 3650 * DAY);
        assert!(is_issued_by(
            authority.certificate_pem(),
            authority.certificate_pem()
        ));
        assert!(key_matches_certificate(
            authority.certificate_pem(),
            authority.key_pem()
        ));
        assert!(
            authority
                .key_pem()
                .expose()
                .starts_with("-----BEGIN PRIVATE KEY-----\n")
        );
        assert!(!format!("{authority:?}").contains("PRIVATE"));
    }
}

#[test]
fn leaf_certificate_has_exactly_the_requested_names_and_usage() {
    let authority = CertificateAuthority::generate(CaKind::Kubernetes, at(NOW)).unwrap();
    let ca = inspect_certificate(authority.certificate_pem()).unwrap();
    for usage in [TlsUsage::Server, TlsUsage::Client, TlsUsage::Both] {
        let request = LeafCertificateSpec { usage, ..request() };
        let leaf = authority.issue(&request, at(NOW)).unwrap();
        let facts = inspect_certificate(&leaf.certificate_pem).unwrap();
        assert_eq!(facts.common_name, request.common_name);
        assert_eq!(facts.organizations, request.organizations);
        assert_eq!((&facts.dns, &facts.ips), (&request.dns, &request.ips));
        assert_eq!(facts.usage, Some(usage));
        assert!(!facts.is_ca);
        assert_eq!(
            (facts.not_before, facts.not_after),
            (NOW - 300, NOW + 365 * DAY)
        );
        assert_eq!(facts.issuer_common_name, "kubernetes");
        assert!(ca.subject_key_id.is_some());
        assert_eq!(facts.authority_key_id, ca.subject_key_id);
        assert_eq!(facts.serial.replace(':', "").len(), 32, "128 bits");
        assert!(is_issued_by(
            &leaf.certificate_pem,
            authority.certificate_pem()
        ));
        assert!(key_matches_certificate(&leaf.certificate_pem, &leaf.key));
        assert!(!key_matches_certificate(
            &leaf.certificate_pem,
            authority.key_pem()
        ));
    }
}

#[test]
fn each_issued_certificate_has_a_unique_serial_number_and_key() {
    let authority = CertificateAuthority::generate(CaKind::Etcd, at(NOW)).unwrap();
    let issue = || {
        inspect_certificate(
            &authority
                .issue(&request(), at(NOW))
                .unwrap()
                .certificate_pem,
        )
        .unwrap()
    };
    let (a, b) = (issue(), issue());
    assert_ne!(a.serial, b.serial);
    assert_ne!(a.spki_sha256, b.spki_sha256);
}

#[test]
fn certificate_does_not_verify_against_another_ca_with_the_same_name() {
    let authority = CertificateAuthority::generate(CaKind::Etcd, at(NOW)).unwrap();
    let other = CertificateAuthority::generate(CaKind::Etcd, at(NOW)).unwrap();
    let leaf = authority
        .issue(&request(), at(NOW))
        .unwrap()
        .certificate_pem;
    assert!(!is_issued_by(&leaf, other.certificate_pem()));
    assert!(!is_issued_by(&leaf, &leaf));
    assert!(!is_issued_by(&leaf, "junk"));
}

#[test]
fn leaf_certificate_validity_stays_within_the_ca_validity() {
    let authority = CertificateAuthority::generate(CaKind::Kubernetes, at(NOW)).unwrap();
    let late = NOW + 3600 * DAY;
    let leaf = authority.issue(&request(), at(late)).unwrap();
    assert_eq!(
        inspect_certificate(&leaf.certificate_pem)
            .unwrap()
            .not_after,
        NOW + 3650 * DAY
    );
    // A leaf certificate that is issued at the start of the CA's validity is not backdated to
    // before that start.
    let (first, last) = (NOW - 300, NOW + 3650 * DAY);
    let leaf = authority.issue(&request(), at(first)).unwrap();
    assert_eq!(
        inspect_certificate(&leaf.certificate_pem)
            .unwrap()
            .not_before,
        first
    );
    for wrong in [first - 1, last, NOW - 365 * DAY, NOW + 20 * 365 * DAY] {
        let error = authority.issue(&request(), at(wrong)).unwrap_err();
        assert!(
            matches!(error, PkiError::OutsideCaValidity { .. }),
            "{error}"
        );
    }
}

#[test]
fn out_of_range_certificate_dates_return_errors() {
    let far = UNIX_EPOCH + Duration::from_secs(u64::from(u32::MAX) * 1000);
    for now in [UNIX_EPOCH, far, UNIX_EPOCH - Duration::from_secs(1)] {
        let error = CertificateAuthority::generate(CaKind::Machine, now).unwrap_err();
        assert!(matches!(error, PkiError::DatesOutOfRange { .. }), "{error}");
    }
    let authority = CertificateAuthority::generate(CaKind::Machine, at(NOW)).unwrap();
    let forever = LeafCertificateSpec {
        lifetime: Duration::MAX,
        ..request()
    };
    assert!(matches!(
        authority.issue(&forever, at(NOW)),
        Err(PkiError::DatesOutOfRange { .. })
    ));
}

#[test]
fn rejects_leaf_request_with_empty_name_two_orgs_or_non_ascii_dns_name() {
    let authority = CertificateAuthority::generate(CaKind::Machine, at(NOW)).unwrap();
    let two = vec!["a".to_owned(), "b".to_owned()];
    let refused = [
        LeafCertificateSpec {
            organizations: two,
            ..request()
        },
        LeafCertificateSpec {
            common_name: String::new(),
            ..request()
        },
        LeafCertificateSpec {
            dns: ["käse".to_owned()].into(),
            ..request()
        },
    ];
    for request in refused {
        let error = authority.issue(&request, at(NOW)).unwrap_err();
        assert!(matches!(error, PkiError::Request { .. }), "{error}");
    }
}

#[test]
fn imported_rsa_ecdsa_and_ed25519_cas_can_issue_certificates() {
    for name in [
        "rsa-pkcs1",
        "rsa-pkcs8",
        "ec-sec1",
        "p384-pkcs8",
        "ed25519",
        "kubeadm",
    ] {
        let authority = import(name).unwrap_or_else(|error| panic!("{name}: {error}"));
        let (certificate, key) = read_fixture(name);
        assert_eq!(
            (authority.certificate_pem(), authority.key_pem()),
            (&*certificate, &key)
        );
        let leaf = authority.issue(&request(), at(NOW)).unwrap();
        assert!(is_issued_by(&leaf.certificate_pem, &certificate), "{name}");
        let (leaf, ca) = (
            inspect_certificate(&leaf.certificate_pem).unwrap(),
            inspect_certificate(&certificate).unwrap(),
        );
        assert_eq!(leaf.issuer_common_name, ca.common_name);
        assert_eq!(leaf.authority_key_id, ca.subject_key_id);
    }
}

#[test]
fn unusable_ca_certificate_or_key_is_rejected_with_the_reason() {
    let error_for = |name: &str| import(name).unwrap_err().to_string();
    assert!(error_for("not-an-authority").contains("do not include CA:TRUE"));
    assert!(error_for("may-not-sign").contains("does not allow signing"));
    assert!(error_for("p521").contains("not supported"));
    assert!(error_for("encrypted").contains("encrypted"));

    let (certificate, key) = read_fixture("ec-sec1");
    let refuse = |certificate: &str, key: &Secret| {
        CertificateAuthority::from_pem(CaKind::Etcd, certificate, key).unwrap_err()
    };
    let (_, other) = read_fixture("rsa-pkcs1");
    assert_eq!(
        refuse(&certificate, &other),
        PkiError::KeyMismatch { kind: CaKind::Etcd }
    );
    let twice = format!("{certificate}{certificate}");
    assert_eq!(
        refuse(&twice, &key),
        PkiError::MultipleCertificates { kind: CaKind::Etcd }
    );
    assert!(matches!(refuse("", &key), PkiError::Pem { .. }));
    let junk = Secret::new("hunter2".to_owned());
    let error = refuse(&certificate, &junk);
    assert!(matches!(error, PkiError::Pem { .. }));
    assert!(!error.to_string().contains("hunter2"));
    let leaf = import("ec-sec1")
        .unwrap()
        .issue(&request(), at(NOW))
        .unwrap();
    assert!(matches!(
        refuse(&leaf.certificate_pem, &leaf.key),
        PkiError::NotACa { .. }
    ));
}

#[test]
fn signing_a_csr_uses_only_its_public_key_and_checks_its_signature() {
    let authority = CertificateAuthority::generate(CaKind::Machine, at(NOW)).unwrap();
    let read = |name: &str| {
        std::fs::read_to_string(format!(
            "{}/tests/imported/{name}",
            env!("CARGO_MANIFEST_DIR")
        ))
    };
    for name in ["greedy.csr", "rsa.csr"] {
        let csr = read(name).unwrap();
        let certificate = authority.sign_csr(&csr, &request(), at(NOW)).unwrap();
        let facts = inspect_certificate(&certificate).unwrap();
        assert_eq!(facts.common_name, "kube-apiserver");
        assert_eq!(facts.dns, request().dns);
        assert!(!facts.is_ca);
        assert!(is_issued_by(&certificate, authority.certificate_pem()));
    }
    let (rsa, key) = (read("rsa.csr").unwrap(), read_fixture("rsa-pkcs1").1);
    assert!(key_matches_certificate(
        &authority.sign_csr(&rsa, &request(), at(NOW)).unwrap(),
        &key
    ));

    // The last twenty characters of the body are part of the signature.
    let body = rsa
        .trim_end()
        .strip_suffix("-----END CERTIFICATE REQUEST-----")
        .unwrap();
    let (head, tail) = body.split_at(body.len() - 20);
    let flipped: String = tail
        .chars()
        .map(|c| if c == 'A' { 'B' } else { c })
        .collect();
    let broken = if flipped == tail {
        tail.replacen(&tail[..1], "A", 1)
    } else {
        flipped
    };
    let broken = format!("{head}{broken}-----END CERTIFICATE REQUEST-----\n");
    for csr in [broken.as_str(), "", "junk", authority.certificate_pem()] {
        let error = authority.sign_csr(csr, &request(), at(NOW)).unwrap_err();
        assert!(matches!(error, PkiError::SigningRequest { .. }), "{error}");
    }
}

#[test]
fn service_account_key_reloads_from_pem_and_matches_only_its_own_public_key() {
    let generated = ServiceAccountKey::generate().unwrap();
    assert!(
        generated
            .public_pem
            .starts_with("-----BEGIN PUBLIC KEY-----")
    );
    assert_eq!(
        ServiceAccountKey::from_pem(&generated.key).unwrap(),
        generated
    );
    assert!(generated.matches_public_key(&generated.public_pem));
    let rsa = ServiceAccountKey::from_pem(&read_fixture("rsa-pkcs1").1).unwrap();
    assert!(!generated.matches_public_key(&rsa.public_pem));
    assert!(!generated.matches_public_key("junk"));
    assert!(ServiceAccountKey::from_pem(&Secret::new("junk".to_owned())).is_err());
    assert!(!format!("{generated:?}").contains("PRIVATE"));
}

#[test]
fn leaf_certificate_request_round_trips_through_json() {
    let text = serde_json::to_string(&request()).unwrap();
    assert_eq!(
        serde_json::from_str::<LeafCertificateSpec>(&text).unwrap(),
        request()
    );
}

#[test]
fn generated_csr_can_be_signed_and_contains_no_private_key() {
    let authority = CertificateAuthority::generate(CaKind::Machine, at(NOW)).unwrap();
    let generated = machine_pki::CsrWithKey::generate("w1").unwrap();
    assert!(!generated.csr_pem.contains("PRIVATE KEY"));
    let certificate = authority
        .sign_csr(&generated.csr_pem, &request(), at(NOW))
        .unwrap();
    assert!(key_matches_certificate(&certificate, &generated.key));
    assert!(is_issued_by(&certificate, authority.certificate_pem()));
}

#[test]
fn imported_ca_cross_signs_its_successor_unless_it_forbids_intermediates() {
    for name in ["rsa-pkcs1", "ec-sec1", "ed25519", "no-intermediates"] {
        let old = import(name).unwrap();
        let now = at(inspect_certificate(old.certificate_pem())
            .unwrap()
            .not_before
            + 60);
        let (new, cross) = old.generate_successor(now).unwrap();
        let new = new.with_cross_certificates(&cross.unwrap_or_default());
        let chain = new.issue(&request(), now).unwrap().certificate_pem;
        let old_clients = machine_pki::TrustBundle::from_pem([old.certificate_pem()]);
        assert_eq!(
            old_clients.is_root_of_chain(&chain),
            name != "no-intermediates",
            "{name}"
        );
    }
}
