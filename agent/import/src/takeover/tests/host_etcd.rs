//! Imports clusters whose etcd runs as a service, and etcd settings that are not flags.

use super::*;

const DIR: &str = "/etc/ssl/etcd/ssl";
const ENVIRONMENT: &str = "# Environment file
ETCD_NAME=etcd1
ETCD_LISTEN_CLIENT_URLS=https://192.0.2.11:2379,https://127.0.0.1:2379
ETCD_LISTEN_PEER_URLS=https://192.0.2.11:2380
ETCD_INITIAL_CLUSTER=etcd1=https://192.0.2.11:2380
ETCD_TRUSTED_CA_FILE=/etc/ssl/etcd/ssl/ca.pem
ETCD_PEER_TRUSTED_CA_FILE=/etc/ssl/etcd/ssl/ca.pem
ETCD_ELECTION_TIMEOUT=1
ETCD_QUOTA_BACKEND_BYTES=\"4294967296\"
ETCD_ELECTION_TIMEOUT=5000
ETCD_FORCE_NEW_CLUSTER=false
ETCD_VERSION=3.6.8
ETCD_DISCOVERY_PASSWORD=hunter2
ETCDCTL_ENDPOINTS=https://127.0.0.1:2379
GOGC=50
";
const TUNING: [&str; 2] = ["quota-backend-bytes=4294967296", "election-timeout=5000"];
const CONFIG_FILE: &str = "name: etcd1
quota-backend-bytes: 4294967296
election-timeout: 5000
wal-dir:
peer-transport-security:
  auto-tls: false
";

/// Returns a cluster with Kubespray's layout, whose etcd directory is in the copy.
fn kubespray(servers: &str) -> OldCluster {
    let mut old = OldCluster::new("1.36.8");
    old.manifests.pop();
    old.add_api_server_flags(&[
        &format!("--etcd-servers={servers}"),
        &format!("--etcd-cafile={DIR}/ca.pem"),
        &format!("--etcd-certfile={DIR}/node-cp1.pem"),
        &format!("--etcd-keyfile={DIR}/node-cp1-key.pem"),
    ]);
    let certificate = old.files.remove(&format!("{PKI}/etcd/ca.crt")).unwrap();
    let key = old.files.remove(&format!("{PKI}/etcd/ca.key")).unwrap();
    for name in ["ca", "node-cp1"] {
        old.files
            .insert(format!("{DIR}/{name}.pem"), certificate.clone());
        old.files
            .insert(format!("{DIR}/{name}-key.pem"), key.clone());
    }
    old.has_etcd_dir = true;
    old
}

fn with_settings(text: &str) -> OldCluster {
    let mut old = kubespray("https://192.0.2.11:2379");
    old.etcd_config = Some(input("etcd.env", text));
    old
}

/// Returns whether etcd is imported as external, and the notes.
fn outcome(old: &mut OldCluster) -> (bool, String) {
    let text = old.secrets_in_years(0).unwrap();
    let secrets = machine_config::parse_secrets_file(text.expose().as_bytes()).unwrap();
    let is_external = secrets.external_etcd.is_some();
    old.live.etcd_version = (!is_external).then(|| "3.6.8".to_owned());
    let imported = old.import().unwrap();
    let cluster = &patch(&imported)["cluster"];
    assert_eq!(cluster["etcd"]["external"].is_null(), !is_external);
    let expected = (!is_external).then(|| old.files[&format!("{DIR}/ca.pem")].clone());
    assert_eq!(secrets.etcd_ca.map(|ca| ca.issuing_certificate), expected);
    (is_external, format!("{:?}", imported.notes))
}

fn etcd_args(old: &OldCluster) -> Vec<String> {
    args(&patch(&old.import().unwrap())["cluster"]["etcd"])
}

#[test]
fn etcd_on_the_control_planes_is_adopted() {
    for host in ["192.0.2.11", "CP1", "127.0.0.1", "[::1]", "localhost"] {
        let (is_external, notes) = outcome(&mut kubespray(&format!("https://{host}:2379")));
        assert!(!is_external && notes.contains("--etcd-config"), "{host}");
    }
    let mut old = kubespray("https://192.0.2.11:2379");
    let key = old.files.remove(&format!("{DIR}/ca-key.pem")).unwrap();
    old.files.insert(format!("{DIR}/ca.key"), key);
    assert!(!outcome(&mut old).0);
}

#[test]
fn member_on_a_worker_is_adopted_if_a_control_plane_has_a_member() {
    let with_worker = |servers: &str| {
        let mut old = kubespray(servers);
        old.live.nodes.push(json!({
            "metadata": { "name": "w1" },
            "status": { "addresses": [{ "type": "InternalIP", "address": "192.0.2.13" }] },
        }));
        old
    };
    let mut old = with_worker("https://192.0.2.11:2379,https://192.0.2.13:2379");
    let members = "ETCD_INITIAL_CLUSTER=a=https://192.0.2.13:2380,b=https://198.51.100.1:2380";
    old.etcd_config = Some(input("etcd.env", &format!("{ENVIRONMENT}{members}\n")));
    let (is_external, notes) = outcome(&mut old);
    assert!(!is_external && !notes.contains("192.0.2.13"), "{notes}");
    assert!(notes.contains("198.51.100.1") && notes.contains("member update"));

    let message = problems(with_worker("https://192.0.2.13:2379").import());
    assert!(message.contains("only on workers") && !message.contains("keep etcd external"));
}

#[test]
fn settings_of_another_cluster_are_refused() {
    let advertising = |client: &str, peer: &str| {
        let text = format!(
            "{ENVIRONMENT}ETCD_ADVERTISE_CLIENT_URLS=https://127.0.0.1:2379,https://{client}:2379\n\
             ETCD_INITIAL_ADVERTISE_PEER_URLS=https://{peer}:2380\n"
        );
        with_settings(&text).import()
    };
    advertising("192.0.2.11", "198.51.100.1").unwrap();
    advertising("etcd.example", "192.0.2.11").unwrap();
    assert!(problems(advertising("198.51.100.1", "198.51.100.1")).contains("another cluster"));
}

#[test]
fn log_outputs_and_default_limits_of_a_service_are_not_imported() {
    let lines = "ETCD_LOG_OUTPUTS=systemd/journal\nETCD_MAX_SNAPSHOTS=5\nETCD_MAX_WALS=5\n";
    let old = with_settings(&format!("{ENVIRONMENT}{lines}"));
    assert_eq!(etcd_args(&old), TUNING);
    assert!(format!("{:?}", old.import().unwrap().skipped).contains("LOG_OUTPUTS"));
    let old = with_settings(&format!("{ENVIRONMENT}ETCD_MAX_WALS=9\n"));
    assert!(etcd_args(&old).contains(&"max-wals=9".to_owned()));
}

#[test]
fn etcd_with_the_kubernetes_ca_is_adopted() {
    let mut old = kubespray("https://192.0.2.11:2379");
    old.files.retain(|path, _| !path.starts_with(DIR));
    let ca = old.files[&format!("{PKI}/ca.crt")].clone();
    old.files.insert(format!("{DIR}/ca.pem"), ca);
    assert!(!outcome(&mut old).0);
}

#[test]
fn etcd_that_cannot_be_adopted_stays_external_unless_adoption_was_requested() {
    for (servers, has_key, cause) in [
        ("https://192.0.2.11:2379", false, "ca.pem was not found"),
        ("https://192.0.2.11:2479", true, "port 2379"),
        (
            "https://192.0.2.11:2379,https://192.0.2.31:2379",
            true,
            "192.0.2.31 is not a Node",
        ),
    ] {
        let mut old = kubespray(servers);
        if !has_key {
            old.files.remove(&format!("{DIR}/ca-key.pem"));
        }
        assert!(problems(old.secrets_in_years(0)).contains(cause), "{cause}");
        old.has_etcd_dir = false;
        let (is_external, notes) = outcome(&mut old);
        assert!(is_external && notes.contains(cause), "{notes}");
    }
    let mut old = kubespray("https://192.0.2.11:2379");
    old.add_api_server_flags(&["--etcd-servers-overrides=/events#https://192.0.2.11:2383"]);
    assert!(problems(old.import()).contains("second etcd"));
}

#[test]
fn etcd_outside_the_cluster_stays_external() {
    let mut old = kubespray("https://192.0.2.31:2379");
    assert!(outcome(&mut old).0);
    old.files.retain(|path, _| !path.starts_with(DIR));
    old.has_etcd_dir = false;
    old.with_copy(|copy| import_kubeadm_client_secrets(copy, SystemTime::now()))
        .unwrap();
    let message = problems(old.secrets_in_years(0));
    assert!(message.contains("--etcd-dir") && !message.contains("add the file"));
}

#[test]
fn tuning_is_imported_from_any_form_of_the_settings() {
    let imported = with_settings(ENVIRONMENT).import().unwrap();
    assert_eq!(args(&patch(&imported)["cluster"]["etcd"]), TUNING);
    let skipped = format!("{:?}", imported.skipped);
    assert!(skipped.contains("GOGC") && skipped.contains("ETCD_VERSION"));
    assert!(!skipped.contains("ETCDCTL"));

    for text in [
        "[Service]\nEnvironmentFile=-/etc/etcd.env\nExecStart=/usr/local/bin/etcd\n",
        "[Service]\nExecStart=/usr/bin/etcd --force-new-cluster\n[Service]\nExecStart=\n\
         Environment=\"SIZE=4294967296\" 'OPTS=--election-timeout 5000'\n\
         ExecStart=/usr/bin/ionice -c2 /usr/bin/etcd \\\n  --name etcd \\\n# --peer-auto-tls \\\n  \
         --client-cert-auth --quota-backend-bytes=${SIZE} $OPTS\n",
        "[Service]\nExecStart=/bin/bash -c \"GOMAXPROCS=$(nproc) /usr/bin/etcd \
         --quota-backend-bytes=\\\"4294967296\\\" --election-timeout=5000\"\n",
        "[Service]\nExecStart=/usr/bin/etcd --config-file /etc/etcd.yaml --max-wals=1\n",
        CONFIG_FILE,
    ] {
        let mut old = with_settings(text);
        old.files.insert("/etc/etcd.env".into(), ENVIRONMENT.into());
        old.files
            .insert("/etc/etcd.yaml".into(), CONFIG_FILE.into());
        assert_eq!(etcd_args(&old), TUNING, "{text}");
    }
}

#[test]
fn settings_that_prevent_a_join_are_refused() {
    for (line, expected) in [
        ("FORCE_NEW_CLUSTER=True", "remove all new members"),
        ("LISTEN_PEER_URLS=http://192.0.2.11:2380", "plain http"),
        ("LISTEN_PEER_URLS=", "without listen-peer-urls"),
        ("PEER_AUTO_TLS=true", "self-signed"),
        ("PEER_CERT_ALLOWED_CN=etcd", "peer-cert-allowed-cn"),
        ("PEER_CERT_ALLOWED_HOSTNAME=a", "peer-cert-allowed-hostname"),
        ("LISTEN_CLIENT_URLS=https://192.0.2.11:2479", "port 2379"),
        ("LISTEN_CLIENT_URLS=https://127.0.0.1:2379", "port 2379"),
        ("TLS_MAX_VERSION=TLS1.2", "TLS 1.3"),
        ("PEER_TRUSTED_CA_FILE=/etc/kubernetes/pki/ca.crt", "differs"),
        ("PEER_CERT_FILE=/etc/kubernetes/pki/ca.crt", "is not from"),
        ("PEER_TRUSTED_CA_FILE=/srv/ca", "--file /srv/ca=FILE"),
        ("CONFIG_FILE=/srv/etcd", "--file /srv/etcd=FILE"),
    ] {
        let old = with_settings(&format!("{ENVIRONMENT}ETCD_{line}\n"));
        assert!(problems(old.import()).contains(expected), "{line}");
    }
    for (text, expected) in [
        ("# empty\n", "has no etcd settings"),
        ("[Service]\nExecStart=/opt/start.sh\n", "named etcd"),
        ("[Service]\nEnvironmentFile=/srv/e\n", "--file /srv/e=FILE"),
        ("peer-transport-security: {allowed-cn: [a]}\n", "allowed-cn"),
    ] {
        let message = problems(with_settings(text).import());
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn static_pod_supplies_its_variables_and_config_file() {
    let edited = |lines: &str| {
        let mut old = OldCluster::new("1.36.8");
        let text = std::str::from_utf8(&old.manifests[3].bytes).unwrap();
        let text = text.replace("    image:", &format!("    {lines}\n    image:"));
        old.manifests[3].bytes = text.into_bytes();
        old
    };
    let old = edited("env: [{name: ETCD_QUOTA_BACKEND_BYTES, value: '4294967296'}]");
    assert_eq!(etcd_args(&old), TUNING[..1]);
    assert!(!format!("{:?}", old.import().unwrap().skipped).contains("QUOTA"));
    let old = edited("env: [{name: ETCD_FORCE_NEW_CLUSTER, value: 'true'}]");
    assert!(problems(old.import()).contains("force-new-cluster"));
    for (line, expected) in [
        ("- --peer-cert-allowed-cn=etcd", "rejects the new machines"),
        ("- --tls-max-version=TLS1.2", "disables TLS 1.3"),
    ] {
        assert!(problems(edited(line).import()).contains(expected), "{line}");
    }

    let mut old = edited("- --config-file=/etc/kubernetes/etcd.yaml");
    assert!(problems(old.import()).contains("--file /etc/kubernetes/etcd.yaml=FILE"));
    old.add_file("etcd.yaml", CONFIG_FILE);
    assert_eq!(etcd_args(&old), TUNING);
    old.etcd_config = Some(input("etcd.env", ENVIRONMENT));
    assert!(problems(old.import()).contains("omit --etcd-config"));
}

#[test]
fn static_pod_must_use_the_etcd_ca_for_its_peers() {
    let edited = |from: &str, to: &str| {
        let mut old = OldCluster::new("1.36.8");
        let text = std::str::from_utf8(&old.manifests[3].bytes).unwrap();
        old.manifests[3].bytes = text.replace(from, to).into_bytes();
        old
    };
    let flag = format!("--peer-trusted-ca-file={PKI}/etcd/ca.crt");
    let mut old = edited(&flag, &flag.replace("ca.crt", "peer-ca.crt"));
    let other = old.files[&format!("{PKI}/ca.crt")].clone();
    old.add_file("pki/etcd/peer-ca.crt", &other);
    assert!(problems(old.import()).contains("differs"));

    let mut old = edited(&format!(" path: {PKI}/etcd"), " path: /srv/etcd");
    old.import().unwrap();
    old.files.insert("/srv/etcd/peer.crt".into(), other);
    assert!(problems(old.import()).contains("is not from"));

    let old = edited("    image:", "    - --peer-auto-tls\n    image:");
    assert!(etcd_args(&old).is_empty());
    let flags =
        "    - --peer-auto-tls\n    - --peer-cert-file=\n    - --peer-key-file=\n    image:";
    assert!(problems(edited("    image:", flags).import()).contains("self-signed"));
}

#[test]
fn auto_tls_beside_certificates_is_ignored() {
    let lines = "ETCD_AUTO_TLS=true\nETCD_PEER_AUTO_TLS=true\nETCD_PEER_CERT_FILE=/srv/peer.pem\n";
    assert_eq!(
        etcd_args(&with_settings(&format!("{ENVIRONMENT}{lines}"))),
        TUNING
    );
}

#[test]
fn flags_in_a_variable_are_checked_and_imported() {
    let unit = |variable: &str| {
        format!(
            "[Service]\nEnvironmentFile=-/etc/default/%p\nEnvironmentFile=/etc/%N/%n.env\n\
             ExecStart=/bin/bash -c \"GOMAXPROCS=$(nproc) /usr/bin/etcd {variable}\"\n"
        )
    };
    let import = |unit: Option<&str>, flags: &str| {
        let variables = format!("ETCD_NAME=etcd1\nDAEMON_ARGS=\"{flags}\"\n");
        let mut old = with_settings(unit.unwrap_or(&variables));
        old.files.insert("/etc/default/etcd".into(), variables);
        old.files
            .insert("/etc/etcd/etcd.service.env".into(), String::new());
        old
    };
    let (braced, bare) = (unit("${DAEMON_ARGS}"), unit("$DAEMON_ARGS"));
    for unit in [None, Some(braced.as_str()), Some(bare.as_str())] {
        let old = import(
            unit,
            "--quota-backend-bytes=4294967296 --election-timeout 5000",
        );
        assert_eq!(etcd_args(&old), TUNING);
        let old = import(unit, "--max-wals=9 --force-new-cluster");
        assert!(problems(old.import()).contains("remove all new members"));
    }
}

#[test]
fn settings_that_need_the_old_machine_are_not_imported() {
    for (line, expected) in [
        (
            "AUTH_TOKEN=jwt,priv-key=/srv/jwt.key",
            Some("simple tokens"),
        ),
        (
            "LISTEN_CLIENT_HTTP_URLS=https://127.0.0.1:2382",
            Some("port 2379"),
        ),
        ("CLIENT_CRL_FILE=/srv/crl.pem", Some("no longer applies")),
        ("PEER_CLIENT_KEY_FILE=/srv/key.pem", None),
        ("CLIENT_CERT_FILE=/srv/client.pem", None),
    ] {
        let old = with_settings(&format!("ETCD_NAME=etcd1\nETCD_{line}\n"));
        assert!(etcd_args(&old).is_empty(), "{line}");
        let skipped = format!("{:?}", old.import().unwrap().skipped);
        assert!(!skipped.contains("--file"), "{skipped}");
        assert!(
            expected.is_none_or(|text| skipped.contains(text)),
            "{skipped}"
        );
    }
}

#[test]
fn experimental_flags_are_never_imported_under_their_names() {
    for (flags, expected) in [
        ("initial-corrupt-check=True", ""),
        ("watch-progress-notify-interval=5s", ""),
        ("unknown=1", ""),
        ("corrupt-check-time=4h", "corrupt-check-time=4h"),
        (
            "corrupt-check-time=4h --corrupt-check-time=1h",
            "corrupt-check-time=1h",
        ),
        (
            "initial-corrupt-check=false",
            "feature-gates=InitialCorruptCheck=false",
        ),
        (
            "compact-hash-check-enabled --feature-gates=LeaseCheckpoint=true",
            "feature-gates=CompactHashCheck=true,InitialCorruptCheck=true,LeaseCheckpoint=true",
        ),
    ] {
        let unit = format!("[Service]\nExecStart=/usr/bin/etcd --experimental-{flags}\n");
        assert_eq!(etcd_args(&with_settings(&unit)).join(" "), expected);
    }
}

#[test]
fn durations_in_the_config_file_are_nanoseconds() {
    let text = "backend-batch-interval: 100000000\nexperimental-corrupt-check-time: 60000000000\n\
                max-txn-ops: 250\n";
    assert_eq!(
        etcd_args(&with_settings(text)),
        [
            "backend-batch-interval=100000000ns",
            "corrupt-check-time=60000000000ns",
            "max-txn-ops=250"
        ]
    );
}
