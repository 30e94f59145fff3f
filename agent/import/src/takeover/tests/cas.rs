//! Refuses the CAs that new control planes cannot use or publish.

use super::*;

#[test]
fn root_ca_file_must_have_no_other_ca() {
    let mut old = OldCluster::new("1.36.8");
    let manifest = String::from_utf8(old.manifests[1].bytes.clone()).unwrap();
    let flag = format!("    - --root-ca-file={PKI}/ca.crt\n");
    let edited = manifest.replace(&flag, &flag.replace("ca.crt", "bundle.crt"));
    old.manifests[1].bytes = edited.into_bytes();
    assert!(problems(old.secrets_in_years(0)).contains("bundle.crt: not found"));

    let own = old.files[&format!("{PKI}/ca.crt")].clone();
    old.add_file("pki/bundle.crt", &own);
    old.secrets_in_years(0).unwrap();

    let other = old.files[&format!("{PKI}/front-proxy-ca.crt")].clone();
    old.add_file("pki/bundle.crt", &format!("{own}\n{other}"));
    assert!(problems(old.secrets_in_years(0)).contains("remove --root-ca-file"));
    old.manifests[1].bytes = manifest.replace(&flag, "").into_bytes();
    old.secrets_in_years(0).unwrap();
}

#[test]
fn p521_ca_is_reported_as_unsupported() {
    let mut old = OldCluster::new("1.36.8");
    let certificate = include_str!("../../../../pki/tests/imported/p521.crt");
    old.add_file("pki/ca.crt", certificate);
    old.add_file(
        "pki/ca.key",
        include_str!("../../../../pki/tests/imported/p521.key"),
    );
    old.add_file("pki/apiserver.crt", certificate);
    let message = problems(old.secrets_in_years(0));
    assert!(
        message.contains("not supported") && !message.contains("another cluster"),
        "{message}"
    );
}
