use machine_node::testing::cluster::cluster;

use super::*;

fn bundle() -> ConfigBundle {
    machine_config::parse_and_validate(cluster().control_plane.as_bytes()).unwrap()
}

fn request() -> v1::CreateTokenRequest {
    v1::CreateTokenRequest::default()
}

#[test]
fn token_expires_after_a_day_by_default() {
    let now = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    let expires = |request| {
        token_from_request(&bundle(), request, now)
            .unwrap()
            .expires()
    };
    let after = |seconds| Some(now + Duration::from_secs(seconds));
    assert_eq!(expires(request()), after(86_400));
    let short = v1::CreateTokenRequest {
        lifetime_seconds: 60,
        ..request()
    };
    assert_eq!(expires(short.clone()), after(60));
    let never = v1::CreateTokenRequest {
        never_expires: true,
        ..request()
    };
    assert_eq!(expires(never), None);
    let both = v1::CreateTokenRequest {
        never_expires: true,
        ..short
    };
    assert!(token_from_request(&bundle(), both, now).is_err());
}

#[test]
fn generated_tokens_are_unique() {
    let now = SystemTime::now();
    let token = || token_from_request(&bundle(), request(), now).unwrap();
    assert_ne!(token().token(), token().token());
}

#[test]
fn ca_hashes_cover_the_public_key_of_each_kubernetes_ca() {
    let bundle = bundle();
    let ca = &bundle
        .secrets
        .as_ref()
        .unwrap()
        .kubernetes_ca
        .as_ref()
        .unwrap()
        .issuing_certificate;
    let hash = machine_pki::inspect_certificate(ca).unwrap().spki_sha256;
    assert_eq!(ca_hashes(&bundle).unwrap(), [format!("sha256:{hash}")]);
    // During a CA rotation, there are two CA certificates.
    let mut both = bundle.clone();
    let secrets = both.secrets.as_mut().unwrap();
    let etcd_ca_pem = secrets
        .etcd_ca
        .as_ref()
        .unwrap()
        .issuing_certificate
        .clone();
    let ca = secrets.kubernetes_ca.as_mut().unwrap();
    ca.issuing_certificate.push_str(&etcd_ca_pem);
    assert_eq!(ca_hashes(&both).unwrap().len(), 2);
}

#[test]
fn worker_refuses_to_create_tokens() {
    let worker = machine_config::parse_and_validate(cluster().worker.as_bytes()).unwrap();
    let refused = token_from_request(&worker, request(), SystemTime::now()).unwrap_err();
    assert!(
        refused
            .message()
            .contains("send the request to a control plane"),
        "{refused}"
    );
}
