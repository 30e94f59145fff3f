//! Tests `SignCertificate`, with which machines request their certificates from a control plane.

use machine_pki::{
    CsrWithKey, IssuedCertificate, inspect_certificate, is_issued_by, key_matches_certificate,
};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::observed::{NodeAddresses, ObservedPeerNode};
use machined_proto::v1::machine_service_client::MachineServiceClient;
use tonic::Code;

use super::*;
use crate::api::fixture::{channel, cluster, start_api};

async fn request_certificate(
    caller: &IssuedCertificate,
    csr_pem: String,
    purpose: i32,
) -> Result<String, Box<tonic::Status>> {
    let server = start_api().await;
    let (channel, _) = channel(server.address, Some(caller)).await.unwrap();
    let request = v1::SignCertificateRequest { csr_pem, purpose };
    let response = MachineServiceClient::new(channel)
        .sign_certificate(request)
        .await;
    let line = server.audit().pop().unwrap();
    assert_eq!(line["method"], "SignCertificate", "{line}");
    response
        .map(|response| response.into_inner().certificate_pem)
        .map_err(Box::new)
}

const API: i32 = v1::CertificatePurpose::MachineApi as i32;

#[tokio::test]
async fn server_certificate_gets_the_callers_names_and_source_ip_not_the_name_in_the_csr() {
    let caller = cluster().machine("w1");
    let own = inspect_certificate(&caller.certificate_pem).unwrap();
    // The name in the CSR is not trusted.
    let csr = CsrWithKey::generate("cp1").unwrap();
    let certificate = request_certificate(&caller, csr.csr_pem, API)
        .await
        .unwrap();
    assert!(is_issued_by(
        &certificate,
        cluster().authority.certificate_pem()
    ));
    assert!(key_matches_certificate(&certificate, &csr.key));
    let facts = inspect_certificate(&certificate).unwrap();
    assert_eq!(facts.common_name, "w1");
    assert_eq!(facts.organizations, [MACHINE_CERT_ORGANIZATION]);
    assert_eq!(facts.dns, own.dns);
    assert_eq!(facts.ips, ["127.0.0.1".parse().unwrap()].into());
    assert_eq!(facts.usage, Some(machine_pki::TlsUsage::Server));
    let life = facts.not_after - facts.not_before;
    assert!(life <= 24 * 3600 + 300, "{life} s");
}

#[test]
fn source_ip_is_added_only_to_server_certificates_and_not_if_another_machine_owns_it() {
    let bundle = machine_config::parse_and_validate(cluster().control_plane.as_bytes()).unwrap();
    let source: IpAddr = "10.0.0.9".parse().unwrap();
    let sign = |purpose: v1::CertificatePurpose, claimed: &[IpAddr]| {
        let request = v1::SignCertificateRequest {
            csr_pem: CsrWithKey::generate("w2").unwrap().csr_pem,
            purpose: purpose.into(),
        };
        let signed = sign_machine_csr(
            &bundle,
            &w2_calling_from(source),
            &request,
            SystemTime::now(),
            false,
            &claimed.iter().copied().collect(),
        )
        .unwrap();
        inspect_certificate(&signed).unwrap().ips.contains(&source)
    };
    assert!(sign(v1::CertificatePurpose::MachineApi, &[]));
    assert!(!sign(v1::CertificatePurpose::MachineIdentity, &[]));
    // A caller does not get an address that belongs to another machine, even if it calls from that
    // address.
    assert!(!sign(v1::CertificatePurpose::MachineApi, &[source]));
}

#[test]
fn ips_excluded_from_sans_cover_other_machines_and_the_endpoint_but_not_the_caller() {
    let document = cluster().config.replacen(
        "cluster:\n",
        "cluster:\n  etcd: {members: [10.0.0.41]}\n",
        1,
    );
    let config = machine_config::parse_and_validate(document.as_bytes())
        .unwrap()
        .config;
    let ip = |text: &str| text.parse::<IpAddr>().unwrap();
    let peer = |name: &str, addresses: &[&str]| ObservedPeerNode {
        name: name.to_owned(),
        known_by: NodeAddresses {
            addresses: addresses.iter().map(|text| ip(text)).collect(),
            ..NodeAddresses::default()
        },
        ..ObservedPeerNode::default()
    };
    let peers = [
        peer("w2", &["10.0.0.9"]),
        peer("cp2", &["10.0.0.12", "fd00::12"]),
    ];
    let mut observed = ObservedState::default();
    observed.host.addresses = vec![ip("10.0.0.11"), ip("192.168.7.11")];
    observed.kube.peers = Probe::Seen(peers.into());
    let claimed = addresses_excluded_from_sans(&config, &[ip("10.0.0.13")], Some(&observed), "w2");
    let others = [
        "10.0.0.41",    // a dedicated etcd machine
        "10.0.0.12",    // a control plane
        "fd00::12",     // its IPv6 address
        "192.168.7.11", // the signer's second NIC
        "10.0.0.13",    // a control plane from the ledger
        "10.0.2.15",    // the endpoint
    ];
    for other in others {
        assert!(claimed.contains(&ip(other)), "{other}");
    }
    assert!(
        !claimed.contains(&ip("10.0.0.9")),
        "the caller's own address must not be excluded"
    );
}

#[test]
fn kubelet_certificate_names_the_caller_and_is_refused_during_bootstrap() {
    let bundle = machine_config::parse_and_validate(cluster().control_plane.as_bytes()).unwrap();
    let request = v1::SignCertificateRequest {
        csr_pem: CsrWithKey::generate("system:node:cp1").unwrap().csr_pem,
        purpose: v1::CertificatePurpose::KubeletClient.into(),
    };
    let peer = w2_calling_from("10.0.0.9".parse().unwrap());
    let sign = |bootstrapping| {
        sign_machine_csr(
            &bundle,
            &peer,
            &request,
            SystemTime::now(),
            bootstrapping,
            &BTreeSet::new(),
        )
    };
    let signed = sign(false).unwrap();
    let facts = inspect_certificate(&signed).unwrap();
    assert_eq!(facts.common_name, "system:node:w2");
    assert_eq!(facts.organizations, ["system:nodes"]);
    assert_eq!(facts.usage, Some(machine_pki::TlsUsage::Client));
    assert!(facts.dns.is_empty() && facts.ips.is_empty());
    let secrets = bundle.secrets.as_ref().unwrap();
    assert!(is_issued_by(
        &signed,
        &secrets.kubernetes_ca.as_ref().unwrap().issuing_certificate
    ));
    assert!(!is_issued_by(
        &signed,
        &secrets.machine_ca.issuing_certificate
    ));
    assert_eq!(sign(true).unwrap_err().code(), Code::Unavailable);
}

/// Returns machine w2 as a peer that calls from `address`.
fn w2_calling_from(address: std::net::IpAddr) -> Peer {
    let caller = cluster().machine("w2");
    let der = rustls_pki_types::pem::PemObject::from_pem_slice(caller.certificate_pem.as_bytes());
    let identity = crate::api::peer::PeerIdentity::from_certificate(&der.unwrap());
    Peer::new((address, 1).into(), identity, [0; 32])
}

#[tokio::test]
async fn user_certificates_of_any_role_cannot_request_signing() {
    for group in ["machined:admin", "machined:operator", "machined:enrolment"] {
        let caller = cluster().client("somebody", group);
        let csr = CsrWithKey::generate("w1").unwrap();
        let refused = request_certificate(&caller, csr.csr_pem, API)
            .await
            .unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{group}");
    }
}

#[tokio::test]
async fn server_certificate_cannot_be_used_to_request_signing() {
    let caller = cluster().machine("w1");
    let csr = CsrWithKey::generate("w1").unwrap();
    let certificate_pem = request_certificate(&caller, csr.csr_pem, API)
        .await
        .unwrap();
    let stolen = IssuedCertificate {
        certificate_pem,
        key: csr.key,
    };
    // The TLS handshake rejects a server certificate from a client, so the call never reaches the
    // handler.
    let server = start_api().await;
    let csr = CsrWithKey::generate("w1").unwrap();
    let response = match channel(server.address, Some(&stolen)).await {
        Err(_) => return,
        Ok((channel, _)) => {
            let request = v1::SignCertificateRequest {
                csr_pem: csr.csr_pem,
                purpose: v1::CertificatePurpose::MachineIdentity.into(),
            };
            MachineServiceClient::new(channel)
                .sign_certificate(request)
                .await
        }
    };
    assert!(response.is_err(), "{response:?}");
    assert!(server.audit().is_empty());
}

#[tokio::test]
async fn rejects_invalid_or_oversized_csr_and_unknown_purpose() {
    let caller = cluster().machine("w1");
    let valid = CsrWithKey::generate("w1").unwrap().csr_pem;
    let large = valid.clone() + &"\n".repeat(MAX_CSR_BYTES);
    for (csr, purpose) in [
        (String::new(), API),
        (valid.replace('M', "N"), API),
        (large, API),
        (valid.clone(), 0),
        (valid, 77),
    ] {
        let refused = request_certificate(&caller, csr, purpose)
            .await
            .unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    }
}

#[test]
fn worker_refuses_to_sign_certificates() {
    let bundle = machine_config::parse_and_validate(cluster().worker.as_bytes()).unwrap();
    let request = v1::SignCertificateRequest {
        csr_pem: CsrWithKey::generate("w2").unwrap().csr_pem,
        purpose: API,
    };
    let peer = w2_calling_from("10.0.0.2".parse().unwrap());
    let refused = sign_machine_csr(
        &bundle,
        &peer,
        &request,
        SystemTime::now(),
        false,
        &BTreeSet::new(),
    )
    .unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
}
