//! Issues real certificates and kubeconfigs and compares them with kubeadm's for the same clusters,
//! in several Kubernetes versions. kubeadm's output is recorded in `kubeadm_certs/<version>/*.json`
//! by `kubeadm_certs/capture.py`.
//!
//! Every field that differs must be listed in [`DIFFERENCES`], and every listed difference must
//! occur.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // a test may read files and stop at what it did not expect

mod clusters;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clusters::{Cluster, clusters_in};
use machine_pki::{
    CaKind, TlsUsage, inspect_certificate, inspect_certificate_key, is_issued_by,
    key_matches_certificate,
};
use machine_plan::render::{self, LeafLocation};
use serde_json::Value;

/// The certificate name (`*` for all), the field and the reason.
type Difference = (&'static str, &'static str, &'static str);

/// The recorded kubeadm versions, each with the differences specific to it.
const VERSIONS: [(&str, &[Difference]); 4] = [
    ("1.20.2", &[]),
    ("1.35.12", SINCE_1_35),
    ("1.36.8", SINCE_1_35),
    ("1.37.3", SINCE_1_35),
];

/// Differences in every version.
const DIFFERENCES: &[Difference] = &[
    (
        "*",
        "key",
        "ECDSA P-256 keys are smaller, and ten times faster to generate and use",
    ),
    (
        "*",
        "keyUsage",
        "ECDSA keys cannot do keyEncipherment; CAs also get cRLSign",
    ),
    (
        "apiserver",
        "ips",
        "includes every node address, so that clients can reach the API server at any of them",
    ),
    (
        "etcd/server",
        "ips",
        "includes every node address, because health checks may use any of them",
    ),
    (
        "etcd/peer",
        "ips",
        "includes every node address, because etcd rejects a peer whose source address is not in its certificate",
    ),
];

const CA_IS_NOT_A_SERVER: &str = "a CA is not a server, so it needs a common name but no DNS name";
const SINCE_1_35: &[Difference] = &[
    ("ca", "dns", CA_IS_NOT_A_SERVER),
    ("etcd/ca", "dns", CA_IS_NOT_A_SERVER),
    ("front-proxy-ca", "dns", CA_IS_NOT_A_SERVER),
];
fn clusters() -> impl Iterator<Item = Cluster> {
    VERSIONS
        .into_iter()
        .flat_map(|(version, _)| clusters_in(version))
}

type Fields = BTreeMap<&'static str, BTreeSet<String>>;

/// Returns the fields of a kubeadm certificate, as recorded with openssl.
fn kubeadm_fields(facts: &Value) -> Fields {
    let list = |field: &str| -> BTreeSet<String> {
        let items = facts[field].as_array().unwrap();
        items
            .iter()
            .map(|item| item.as_str().unwrap().to_owned())
            .collect()
    };
    let word = |field: &str| BTreeSet::from([facts[field].to_string().replace('"', "")]);
    let usage = |name: &String| match name.as_str() {
        "Digital Signature" => "digitalSignature".to_owned(),
        "Key Encipherment" => "keyEncipherment".to_owned(),
        "Certificate Sign" => "keyCertSign".to_owned(),
        "TLS Web Server Authentication" => "server".to_owned(),
        "TLS Web Client Authentication" => "client".to_owned(),
        other => panic!("unknown key usage {other}"),
    };
    let ip = |text: &String| text.parse::<IpAddr>().unwrap().to_string();
    BTreeMap::from([
        ("commonName", word("commonName")),
        ("organizations", list("organizations")),
        ("issuer", word("issuer")),
        ("authority", word("authority")),
        ("keyUsage", list("keyUsage").iter().map(usage).collect()),
        (
            "extendedKeyUsage",
            list("extendedKeyUsage").iter().map(usage).collect(),
        ),
        ("dns", list("dns")),
        ("ips", list("ips").iter().map(ip).collect()),
        ("days", word("days")),
        ("key", word("key")),
    ])
}

/// Returns the same fields for one of our certificates.
fn our_fields(pem: &str) -> Fields {
    let facts = inspect_certificate(pem).unwrap();
    let key = inspect_certificate_key(pem).unwrap();
    let usage: &[&str] = match facts.usage {
        Some(TlsUsage::Server) => &["server"],
        Some(TlsUsage::Client) => &["client"],
        Some(TlsUsage::Both) => &["client", "server"],
        None => &[],
    };
    let days = (facts.not_after - facts.not_before) / (24 * 60 * 60);
    BTreeMap::from([
        ("commonName", [facts.common_name].into()),
        ("organizations", facts.organizations.into_iter().collect()),
        ("issuer", [facts.issuer_common_name].into()),
        ("authority", [facts.is_ca.to_string()].into()),
        ("keyUsage", key.usages.into_iter().collect()),
        (
            "extendedKeyUsage",
            usage.iter().map(|word| (*word).to_owned()).collect(),
        ),
        ("dns", facts.dns),
        ("ips", facts.ips.iter().map(ToString::to_string).collect()),
        ("days", [days.to_string()].into()),
        ("key", [key.algorithm].into()),
    ])
}

#[test]
fn certificates_match_kubeadm_except_for_listed_differences() {
    for (version, own) in VERSIONS {
        let differences = [DIFFERENCES, own].concat();
        assert_only_listed_differences(version, &differences);
    }
}

fn assert_only_listed_differences(version: &str, differences: &[Difference]) {
    let mut used = BTreeSet::new();
    let mut wrong = Vec::new();
    for cluster in clusters_in(version) {
        let mut expected: BTreeMap<String, Fields> = BTreeMap::new();
        for (name, facts) in cluster.kubeadm["certificates"].as_object().unwrap() {
            expected.insert(name.clone(), kubeadm_fields(facts));
        }
        for (name, facts) in cluster.kubeadm["kubeconfigs"].as_object().unwrap() {
            expected.insert(name.clone(), kubeadm_fields(&facts["certificate"]));
        }
        let found = cluster.certificates();
        assert!(
            found.keys().eq(expected.keys()),
            "{:?}\n{:?}",
            found.keys(),
            expected.keys()
        );
        for (name, pem) in &found {
            for (field, value) in our_fields(pem) {
                if expected[name][field] == value {
                    continue;
                }
                let listed = differences
                    .iter()
                    .position(|(file, f, _)| (*file == "*" || file == name) && *f == field);
                match listed {
                    Some(row) => drop(used.insert(row)),
                    None => wrong.push(format!(
                        "{name} {field}: ours is {value:?}, kubeadm's is {:?}",
                        expected[name][field]
                    )),
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{version}:\n{}", wrong.join("\n"));
    let stale = (0..differences.len()).find(|row| !used.contains(row));
    let stale = stale.map(|row| differences[row]);
    assert_eq!(stale, None, "{version}: a listed difference does not occur");
}

/// `DIFFERENCES` lists the fields that may differ. This test checks that they differ only as
/// described there.
#[test]
fn key_usages_are_kubeadms_without_key_encipherment_and_with_crl_sign_for_cas() {
    for cluster in clusters() {
        for (name, pem) in cluster.certificates() {
            let in_kubeconfig = cluster.kubeadm["kubeconfigs"].get(&name);
            let theirs = match in_kubeconfig {
                Some(kubeconfig) => kubeadm_fields(&kubeconfig["certificate"]),
                None => kubeadm_fields(&cluster.kubeadm["certificates"][&name]),
            };
            let ours = our_fields(&pem);
            assert_eq!(ours["key"], BTreeSet::from(["id-ecPublicKey".to_owned()]));
            let mut usages = theirs["keyUsage"].clone();
            usages.remove("keyEncipherment");
            if theirs["authority"].contains("true") {
                usages.insert("cRLSign".to_owned());
            }
            assert_eq!(ours["keyUsage"], usages, "{name}");
        }
    }
}

#[test]
fn ip_sans_are_those_of_kubeadm_plus_all_node_addresses() {
    for cluster in clusters() {
        let own = BTreeSet::from(["203.0.113.5".to_owned()]);
        for name in ["apiserver", "etcd/server", "etcd/peer"] {
            let leaf = cluster
                .leaves()
                .into_iter()
                .find(|leaf| leaf.name == name)
                .unwrap();
            let theirs = &kubeadm_fields(&cluster.kubeadm["certificates"][name])["ips"];
            let ours: BTreeSet<_> = leaf.request.ips.iter().map(ToString::to_string).collect();
            assert_eq!(ours, theirs | &own, "{name}");
        }
    }
}

#[test]
fn kubeconfigs_have_the_same_fields_as_kubeadm() {
    for cluster in clusters() {
        let ca = cluster.cas[&CaKind::Kubernetes].certificate_pem();
        let mut expected = cluster.kubeadm["kubeconfigs"].as_object().unwrap().clone();
        for leaf in cluster.leaves() {
            let LeafLocation::Kubeconfig {
                path,
                server,
                user,
                cluster: name,
            } = &leaf.place
            else {
                continue;
            };
            let theirs = expected
                .remove(leaf.name)
                .unwrap_or_else(|| panic!("kubeadm does not write {path}"));
            assert_eq!(path, &format!("/etc/kubernetes/{}", leaf.name));
            assert_eq!(leaf.kubeconfig_server(), theirs["server"].as_str());
            let (certificate, key) = cluster.issue(&leaf);
            let text = render::client_cert_kubeconfig(name, server, ca, user, &certificate, &key);
            let shape: Vec<String> = text.expose().lines().map(without_data).collect();
            // `preferences` is always empty, and later versions omit it.
            let yaml = |text: &str| -> Value {
                serde_saphyr::from_str(&text.replace("preferences: {}\n", "")).unwrap()
            };
            assert_eq!(
                yaml(&shape.join("\n")),
                yaml(theirs["shape"].as_str().unwrap())
            );
        }
        assert!(
            expected.is_empty(),
            "kubeadm also writes {:?}",
            expected.keys()
        );
    }
}

fn without_data(line: &str) -> String {
    match line.split_once("-data: ") {
        Some((name, _)) => format!("{name}-data: omitted"),
        None => line.to_owned(),
    }
}

#[test]
fn pki_files_have_the_same_paths_and_modes_as_kubeadm() {
    for cluster in clusters() {
        let mut found = BTreeMap::new();
        for file in render::ca_files(&cluster.config, &cluster.secrets()) {
            found.insert(file.path, format!("{:04o}", file.mode));
        }
        for leaf in cluster.leaves() {
            if let LeafLocation::Pair { certificate, key } = leaf.place {
                found.insert(certificate, "0644".to_owned());
                found.insert(key, "0600".to_owned());
            }
        }
        // kubeadm signs with ca.crt, which has two certificates during a rotation.
        let signing = found.remove("/etc/kubernetes/pki/ca-signing.crt");
        assert_eq!(signing.as_deref(), Some("0644"));
        let expected: BTreeMap<_, _> = cluster.kubeadm["files"]
            .as_object()
            .unwrap()
            .iter()
            .map(|(name, mode)| {
                (
                    format!("/etc/kubernetes/pki/{name}"),
                    mode.as_str().unwrap().to_owned(),
                )
            })
            .collect();
        assert_eq!(found, expected);
    }
}

#[test]
fn newly_issued_certificates_verify_and_need_no_renewal() {
    let [cluster, _] = clusters_in(VERSIONS[0].0);
    for leaf in cluster.leaves() {
        let (certificate, key) = cluster.issue(&leaf);
        assert!(is_issued_by(
            &certificate,
            cluster.cas[&leaf.authority].certificate_pem()
        ));
        assert!(key_matches_certificate(&certificate, &key));
        assert_eq!(
            leaf.check_identity_and_validity(
                &inspect_certificate(&certificate).unwrap(),
                i64::MAX,
                1_893_456_000
            ),
            Ok(()),
            "{}",
            leaf.name
        );
    }
}
