//! Verifies with rustls that a CA with any subject issues valid certificates.

#![allow(clippy::unwrap_used)] // a test may stop at what it did not expect

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use machine_pki::leaf::CertificateLifetime;
use machine_pki::{CaKind, CertificateAuthority, CsrWithKey, LeafCertificateSpec, TlsUsage};
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

/// 2030-01-01, which is within the validity period of the CAs.
const NOW: Duration = Duration::from_secs(1_893_456_000);

fn fixture(name: &str) -> String {
    let path = format!("{}/tests/imported/{name}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(path).unwrap()
}

fn verify(chain: &str, ca: &str) -> Result<(), rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap())?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .unwrap();
    let chain: Vec<_> = CertificateDer::pem_slice_iter(chain.as_bytes())
        .map(Result::unwrap)
        .collect();
    let name = ServerName::try_from("cp1").unwrap();
    let now = UnixTime::since_unix_epoch(NOW);
    verifier
        .verify_server_cert(&chain[0], &chain[1..], &name, &[], now)
        .map(drop)
}

#[test]
fn leaf_and_cross_certificates_verify_for_any_ca_subject() {
    let now = UNIX_EPOCH + NOW;
    let request = LeafCertificateSpec {
        common_name: "cp1".to_owned(),
        organizations: Vec::new(),
        usage: TlsUsage::Server,
        dns: ["cp1".to_owned()].into(),
        ips: [].into(),
        lifetime: CertificateLifetime::LEAF,
    };
    let csr = CsrWithKey::generate("cp1").unwrap();
    for (name, key) in [
        ("subject-domain", "ec-sec1"),
        ("subject-multi-valued", "ec-sec1"),
        ("subject-bmp", "ec-sec1"),
        ("subject-teletex", "ec-sec1"),
        ("two-organizations", "ec-sec1"),
        ("empty-subject", "empty-subject"),
        ("rsa-pkcs1", "rsa-pkcs1"),
        ("ed25519", "ed25519"),
    ] {
        let pem = fixture(&format!("{name}.crt"));
        let key = fixture(&format!("{key}.key")).into();
        let ca = CertificateAuthority::from_pem(CaKind::Kubernetes, &pem, &key).unwrap();
        let (successor, cross) = ca.generate_successor(now).unwrap();
        let successor = successor.with_cross_certificates(&cross.unwrap());
        for chain in [
            ca.issue(&request, now).unwrap().certificate_pem,
            ca.issue_for_key(&csr.key, &request, now).unwrap(),
            ca.sign_csr(&csr.csr_pem, &request, now).unwrap(),
            successor.issue(&request, now).unwrap().certificate_pem,
        ] {
            assert_eq!(verify(&chain, &pem), Ok(()), "{name}");
            // This CA has another subject, and mostly the same key.
            assert!(verify(&chain, &fixture("ec-sec1.crt")).is_err(), "{name}");
        }
    }
}
