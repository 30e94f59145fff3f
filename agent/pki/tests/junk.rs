//! Checks that the PEM and certificate parsers never panic, on random input or on real certificates
//! with corrupted bytes.

#![allow(clippy::unwrap_used)] // a test may stop at what it did not expect

use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::BASE64;
use machine_pki::{
    CaKind, CertificateAuthority, LeafCertificateSpec, Secret, TlsUsage, inspect_certificate,
    inspect_csr, is_issued_by, key_matches_certificate,
};
use proptest::prelude::*;

static AUTHORITY: LazyLock<CertificateAuthority> =
    LazyLock::new(|| CertificateAuthority::generate(CaKind::Etcd, now()).unwrap());

fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_893_456_000)
}

fn request() -> LeafCertificateSpec {
    LeafCertificateSpec {
        common_name: "node".to_owned(),
        organizations: vec!["group".to_owned()],
        usage: TlsUsage::Both,
        dns: ["node".to_owned()].into(),
        ips: ["10.0.0.1".parse().unwrap()].into(),
        lifetime: Duration::from_secs(3600),
    }
}

fn der(pem: &str) -> Vec<u8> {
    let body: String = pem
        .lines()
        .filter(|line| !line.starts_with("---"))
        .collect();
    BASE64.decode(body.as_bytes()).unwrap()
}

// Wraps the body at 64 characters, like other PEM tools.
fn pem(label: &str, der: &[u8]) -> String {
    let body = BASE64.encode(der);
    let lines: Vec<_> = body.as_bytes().chunks(64).collect();
    let body = String::from_utf8(lines.join(&b'\n')).unwrap();
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
}

fn run_all_parsers(text: &str) {
    let _ = inspect_certificate(text);
    let _ = is_issued_by(text, AUTHORITY.certificate_pem());
    let _ = is_issued_by(AUTHORITY.certificate_pem(), text);
    let _ = key_matches_certificate(text, AUTHORITY.key_pem());
    let _ = key_matches_certificate(AUTHORITY.certificate_pem(), &Secret::new(text.to_owned()));
    let _ = CertificateAuthority::from_pem(CaKind::Etcd, text, AUTHORITY.key_pem());
    let _ = inspect_csr(text);
    let _ = AUTHORITY.sign_csr(text, &request(), now());
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 512,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn parsers_never_panic_on_random_text(text in any::<String>()) {
        run_all_parsers(&text);
    }

    #[test]
    fn parsers_never_panic_on_random_bytes_in_pem(bytes in prop::collection::vec(any::<u8>(), 0..300), label in 0..3_usize) {
        let label = ["CERTIFICATE", "CERTIFICATE REQUEST", "PRIVATE KEY"][label];
        run_all_parsers(&pem(label, &bytes));
    }

    #[test]
    fn parsers_never_panic_on_corrupted_certificates(changes in prop::collection::vec((any::<u16>(), any::<u8>()), 1..6)) {
        static LEAF: LazyLock<Vec<u8>> =
            LazyLock::new(|| der(&AUTHORITY.issue(&request(), now()).unwrap().certificate_pem));
        for source in [LEAF.clone(), der(AUTHORITY.certificate_pem())] {
            let mut bytes = source;
            for (place, byte) in &changes {
                let place = usize::from(*place) % bytes.len();
                bytes[place] = *byte;
            }
            run_all_parsers(&pem("CERTIFICATE", &bytes));
        }
    }

    #[test]
    fn parsers_never_panic_on_corrupted_csrs(changes in prop::collection::vec((any::<u16>(), any::<u8>()), 1..6)) {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/imported/greedy.csr");
        let mut bytes = der(&std::fs::read_to_string(path).unwrap());
        for (place, byte) in changes {
            let place = usize::from(place) % bytes.len();
            bytes[place] = byte;
        }
        run_all_parsers(&pem("CERTIFICATE REQUEST", &bytes));
    }
}
