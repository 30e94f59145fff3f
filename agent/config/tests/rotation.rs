//! Tests the secrets and documents that a rotation of the CAs generates.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::SystemTime;

use machine_config::generate::{
    cluster_id_from_machine_ca, generate_secrets_yaml, generate_successor_secrets,
    render_secrets_yaml, replace_signing_keys_in_yaml, with_signing_keys_of,
};
use machine_config::{ClusterSecrets, RotationScope, SigningKeyKind, parse_secrets_file};
use machine_pki::{
    CaKind, LeafCertificateSpec, Secret, TlsUsage, inspect_certificate, split_certificates,
};

fn parse(text: &Secret) -> ClusterSecrets {
    parse_secrets_file(text.expose().as_bytes()).unwrap()
}

fn new_cluster() -> ClusterSecrets {
    parse(&generate_secrets_yaml(SystemTime::now()).unwrap())
}

fn successor(secrets: &ClusterSecrets) -> ClusterSecrets {
    generate_successor_secrets(secrets, &RotationScope::ALL, SystemTime::now()).unwrap()
}

#[test]
fn rotation_keeps_the_cluster_id_and_the_disk_recovery_keys() {
    let mut first = new_cluster();
    first.disk_recovery.cluster_secret = None;
    let third = parse(&render_secrets_yaml(&successor(&successor(&first))));
    assert_eq!(third.keys_retired_in(&first), SigningKeyKind::ALL);
    assert_eq!(
        cluster_id_from_machine_ca(&third).unwrap(),
        cluster_id_from_machine_ca(&first).unwrap()
    );
    assert_eq!(
        third.effective_disk_recovery_secret(),
        first.effective_disk_recovery_secret()
    );
    assert_eq!(third.encryption, first.encryption);
    let finished = with_signing_keys_of(&first, None, &third, SystemTime::now()).unwrap();
    assert_eq!(finished, third);
}

#[test]
fn clients_of_the_last_three_cas_can_verify_the_newest() {
    let mut all = vec![new_cluster()];
    for index in 0..4 {
        all.push(successor(&all[index]));
    }
    let request = LeafCertificateSpec {
        common_name: "server".to_owned(),
        organizations: Vec::new(),
        usage: TlsUsage::Server,
        dns: [].into(),
        ips: [].into(),
        lifetime: std::time::Duration::from_secs(60),
    };
    let ca = all[4].signing_ca_with_chain(CaKind::Machine).unwrap();
    let chain = ca
        .issue(&request, SystemTime::now())
        .unwrap()
        .certificate_pem;
    let verifies = all
        .iter()
        .map(|one| one.machine_ca.trust_bundle().is_root_of_chain(&chain));
    assert_eq!(
        verifies.collect::<Vec<_>>(),
        [false, true, true, true, true]
    );
    for cross in split_certificates(&chain).skip(1) {
        let facts = inspect_certificate(cross).unwrap();
        assert_ne!(facts.common_name, facts.issuer_common_name);
        assert!(facts.authority_key_id.is_some() && facts.authority_key_id != facts.subject_key_id);
    }
    // Appending the public cross certificates gives an old certificate nothing.
    let old = all[3].signing_ca(CaKind::Machine).unwrap();
    let old = old
        .issue(&request, SystemTime::now())
        .unwrap()
        .certificate_pem;
    let forged = old + &all[4].machine_ca.issuing_certificate;
    assert!(!all[4].machine_ca.trust_bundle().is_root_of_chain(&forged));
}

#[test]
fn new_keys_are_written_without_losing_comments_or_line_endings() {
    let old = new_cluster();
    let new = successor(&old);
    let text = render_secrets_yaml(&old)
        .expose()
        .replace("bootstrapToken", "\n# for kubeadm\nbootstrapToken");
    for line_ending in ["\n", "\r\n"] {
        let text = Secret::new(format!("# production\n{text}").replace('\n', line_ending));
        let edited = replace_signing_keys_in_yaml(&text, &new);
        assert_eq!(parse(&edited), new);
        for comment in ["# production", "# for kubeadm"] {
            assert!(edited.expose().contains(&format!("{comment}{line_ending}")));
        }
    }
}

#[test]
fn damaged_rotation_fields_are_refused_with_their_location() {
    let new = successor(&new_cluster());
    let own = new
        .signing_key(SigningKeyKind::MachineCa)
        .unwrap()
        .fingerprint();
    let foreign = new.etcd_ca.clone().unwrap().history.cross_certificates;
    let key = new.machine_ca.key.clone().unwrap();
    for (retired, cross, expected) in [
        ("abc", "", "machineCA.retired: each entry must be a SHA-256"),
        (&own, "", "machineCA.retired: lists the key that is in use"),
        (
            &"0a".repeat(32),
            &foreign,
            "machineCA.crossCertificates: the first cross certificate is not for",
        ),
        (
            &"0a".repeat(32),
            key.expose(),
            "machineCA.crossCertificates: must contain only PEM certificates",
        ),
    ] {
        let mut damaged = new.clone();
        damaged.machine_ca.history.retired = vec![retired.to_owned()];
        damaged.machine_ca.history.cross_certificates = cross.to_owned();
        let text = render_secrets_yaml(&damaged);
        let problems = parse_secrets_file(text.expose().as_bytes())
            .unwrap_err()
            .to_string();
        assert!(
            problems.contains(expected) && !problems.contains("PRIVATE"),
            "{problems}"
        );
    }
}
