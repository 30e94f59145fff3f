//! Checks that generated configs and secrets are valid, and that each role gets only the secrets it
//! needs.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

use std::time::{Duration, Instant, SystemTime};

use machine_config::generate::{
    ClusterGenerationInput, GenerateError, NodeHostnameAndRole, generate_node_documents,
    generate_secrets_with_external_etcd, generate_secrets_yaml,
};
use machine_config::{
    CaCertAndOptionalKey, ClusterSecrets, DiskRecoverySecrets, EtcdRunAs, KubernetesVersion,
    NetworkAddon, Role, parse_and_validate, parse_secrets_file,
};

fn demo(nodes: Vec<NodeHostnameAndRole>) -> ClusterGenerationInput {
    ClusterGenerationInput {
        name: "demo".into(),
        endpoint: "10.0.2.15:6443".into(),
        kubernetes_version: KubernetesVersion::NEWEST.to_string(),
        nodes,
        ..ClusterGenerationInput::default()
    }
}

fn node(hostname: &str, role: Role) -> NodeHostnameAndRole {
    NodeHostnameAndRole {
        hostname: hostname.into(),
        role,
    }
}

#[test]
fn generated_configs_are_valid_and_workers_get_no_ca_keys() {
    let text = generate_secrets_yaml(SystemTime::now()).unwrap();
    let cluster = parse_secrets_file(text.expose().as_bytes()).unwrap();
    let description = ClusterGenerationInput {
        cert_sans: vec!["127.0.0.1".into(), "api.example".into()],
        pod_subnet: Some("10.1.0.0/16".into()),
        network_addon: Some("none".into()),
        allow_scheduling_on_control_planes: true,
        node_subnets: vec!["10.0.2.0/24".into()],
        ..demo(vec![
            node("cp1", Role::ControlPlane),
            node("w1", Role::Worker),
        ])
    };
    let generated = generate_node_documents(&description, &cluster, SystemTime::now()).unwrap();
    let [cp, worker] = generated.as_slice() else {
        panic!("expected 2 configs, got {}", generated.len())
    };
    let cp_bundle = parse_and_validate(cp.to_yaml_stream().expose().as_bytes()).unwrap();
    let without_recovery_secret = ClusterSecrets {
        disk_recovery: DiskRecoverySecrets::default(),
        ..cluster.clone()
    };
    assert_eq!(cp_bundle.secrets, Some(without_recovery_secret));
    assert_eq!(cp_bundle.config.network_addon(), &NetworkAddon::None);
    assert!(cp_bundle.config.allow_scheduling_on_control_planes());
    let keys = worker
        .to_yaml_stream()
        .expose()
        .matches("BEGIN PRIVATE")
        .count();
    assert_eq!(
        keys, 1,
        "a worker must have only the private key of its own certificate"
    );
    let worker_bundle = parse_and_validate(worker.to_yaml_stream().expose().as_bytes()).unwrap();
    assert_eq!(
        worker_bundle.config.cluster_id(),
        cp_bundle.config.cluster_id()
    );
    let machine_secrets = worker_bundle.secrets.unwrap();
    assert_eq!(machine_secrets.bootstrap_token, cluster.bootstrap_token);
    let certificate =
        |ca: Option<&CaCertAndOptionalKey>| ca.map(|ca| ca.issuing_certificate.clone());
    assert_eq!(
        certificate(machine_secrets.kubernetes_ca.as_ref()),
        certificate(cluster.kubernetes_ca.as_ref())
    );
    assert!(machine_secrets.etcd_ca.is_none() && machine_secrets.service_account.is_none());
    let identity = machine_secrets.machine_identity.unwrap();
    let facts = machine_pki::inspect_certificate(&identity.certificate).unwrap();
    assert_eq!(facts.common_name, "w1");
    for name in ["w1", "api.example"] {
        assert!(facts.dns.contains(name), "{facts:?}");
    }
    assert!(!facts.ips.is_empty(), "{facts:?}");
    let again = generate_node_documents(&description, &cluster, SystemTime::now()).unwrap();
    assert_eq!(
        again.first(),
        generated.first(),
        "the same description must generate the same config"
    );
    assert_eq!(again[1].config, worker.config);
}

#[test]
fn generates_configs_for_100_machines_within_10_seconds() {
    let started = Instant::now();
    let text = generate_secrets_yaml(SystemTime::now()).unwrap();
    let cluster = parse_secrets_file(text.expose().as_bytes()).unwrap();
    let role = |n| {
        if n < 3 {
            Role::ControlPlane
        } else {
            Role::Worker
        }
    };
    let nodes = (0..100)
        .map(|n| node(&format!("node-{n}"), role(n)))
        .collect();
    assert_eq!(
        generate_node_documents(&demo(nodes), &cluster, SystemTime::now())
            .unwrap()
            .len(),
        100
    );
    // The limit allows for a debug build on a busy machine. A release build takes a few hundredths
    // of a second.
    assert!(
        started.elapsed() < Duration::from_secs(10),
        "{:?}",
        started.elapsed()
    );
}

#[test]
fn generation_rejects_invalid_values_duplicate_names_and_missing_secrets() {
    let text = generate_secrets_yaml(SystemTime::now()).unwrap();
    let cluster = parse_secrets_file(text.expose().as_bytes()).unwrap();
    let description = ClusterGenerationInput {
        endpoint: "https://x".into(),
        ..demo(vec![node("CP", Role::Worker)])
    };
    let Err(GenerateError::InvalidConfig { problems, .. }) =
        generate_node_documents(&description, &cluster, SystemTime::now())
    else {
        panic!("accepted")
    };
    let text = problems.to_string();
    assert!(
        text.contains("machine.hostname") && text.contains("controlPlaneEndpoint"),
        "{text}"
    );
    let twice = demo(vec![node("a", Role::Worker), node("a", Role::Worker)]);
    assert!(matches!(
        generate_node_documents(&twice, &cluster, SystemTime::now()),
        Err(GenerateError::DuplicateHostname { .. })
    ));
    let mut incomplete = cluster;
    incomplete.etcd_ca = None;
    assert!(matches!(
        generate_node_documents(&twice, &incomplete, SystemTime::now()),
        Err(GenerateError::IncompleteSecrets { .. })
    ));
}

#[test]
fn worker_certificate_must_match_the_hostname_key_and_machine_ca() {
    let text = generate_secrets_yaml(SystemTime::now()).unwrap();
    let cluster = parse_secrets_file(text.expose().as_bytes()).unwrap();
    let other = generate_secrets_yaml(SystemTime::now()).unwrap();
    let other = parse_secrets_file(other.expose().as_bytes()).unwrap();
    let workers = demo(vec![node("w1", Role::Worker), node("w2", Role::Worker)]);
    let of = |secrets| generate_node_documents(&workers, secrets, SystemTime::now()).unwrap();
    let (mine, foreign) = (of(&cluster), of(&other));
    let part = |text: &str, from: &str, to: &str| {
        let start = text.find(from).unwrap();
        text[start..start + text[start..].find(to).unwrap()].to_owned()
    };
    let identity = |text: &str| part(text, "machineIdentity:", "bootstrapToken:");
    let key = |text: &str| part(&identity(text), "  key: |", "-----END PRIVATE");
    let whole = mine[0].to_yaml_stream().expose().to_owned();
    let at = |secrets: &machine_pki::Secret| identity(secrets.expose());
    let cases = [
        (
            at(&mine[1].secrets),
            "was issued for \"w2\", but the hostname is \"w1\"",
        ),
        (at(&foreign[0].secrets), "is not signed by machineCA"),
        (
            identity(&whole).replace(&key(&whole), &key(mine[1].secrets.expose())),
            "the private key does not match the worker's certificate",
        ),
        (
            format!(
                "machineIdentity:\n  certificate: |\n{}  key: x\n",
                part(&whole, "    -----BEGIN CERT", "kubernetesCA:")
            ),
            "must be a leaf certificate with the organization machined:node",
        ),
    ];
    for (replacement, message) in cases {
        let text = whole.replace(&identity(&whole), &replacement);
        let problems = parse_and_validate(text.as_bytes()).unwrap_err().to_string();
        assert!(problems.contains(message), "{message}: {problems}");
        assert!(problems.contains("machineIdentity."), "{problems}");
    }
    let cp = demo(vec![node("cp1", Role::ControlPlane)]);
    let cp = generate_node_documents(&cp, &cluster, SystemTime::now()).unwrap();
    let stream = cp[0].to_yaml_stream();
    let text = stream
        .expose()
        .replace("bootstrapToken:", &(identity(&whole) + "bootstrapToken:"));
    let problems = parse_and_validate(text.as_bytes()).unwrap_err().to_string();
    assert!(
        problems.contains("machineIdentity: only a worker may have a machineIdentity"),
        "{problems}"
    );
}

#[test]
fn external_etcd_config_has_a_client_certificate_and_no_etcd_ca() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/documents/accepted/external-etcd.yaml"
    );
    let bundle = parse_and_validate(&std::fs::read(path).unwrap()).unwrap();
    let urls = bundle.config.external_etcd_endpoints().unwrap().iter();
    let urls: Vec<_> = urls.map(|endpoint| endpoint.url()).collect();
    assert_eq!(
        urls,
        [
            "https://10.0.2.21:2379",
            "https://etcd.example:2379",
            "https://[fd00::21]:12379"
        ]
    );
    let client = bundle.secrets.as_ref().unwrap().external_etcd.clone();
    let redacted = bundle.redacted_yaml();
    let key = client.as_ref().unwrap().key.expose().to_owned();
    let line = key.lines().nth(1).unwrap();
    assert!(!redacted.contains(line) && redacted.contains("externalEtcd"));

    let text = generate_secrets_with_external_etcd(client.clone(), SystemTime::now()).unwrap();
    let cluster = parse_secrets_file(text.expose().as_bytes()).unwrap();
    assert!(
        cluster.etcd_ca.is_some(),
        "the cluster secrets may have both an etcd CA and an external etcd client"
    );
    let managed_etcd = demo(vec![
        node("cp1", Role::ControlPlane),
        node("w1", Role::Worker),
    ]);
    let external_etcd = ClusterGenerationInput {
        etcd_endpoints: urls,
        ..managed_etcd.clone()
    };
    for (description, external) in [(&managed_etcd, false), (&external_etcd, true)] {
        let generated = generate_node_documents(description, &cluster, SystemTime::now()).unwrap();
        let [cp, worker] = generated.as_slice() else {
            panic!("expected 2 configs, got {}", generated.len())
        };
        let cp = parse_and_validate(cp.to_yaml_stream().expose().as_bytes()).unwrap();
        assert_eq!(cp.config.external_etcd_endpoints().is_some(), external);
        let machine_secrets = cp.secrets.unwrap();
        assert_eq!(machine_secrets.etcd_ca.is_none(), external);
        assert_eq!(machine_secrets.external_etcd.is_some(), external);
        let worker = parse_and_validate(worker.to_yaml_stream().expose().as_bytes()).unwrap();
        let machine_secrets = worker.secrets.unwrap();
        assert!(machine_secrets.etcd_ca.is_none() && machine_secrets.external_etcd.is_none());
    }
    let without = generate_secrets_yaml(SystemTime::now()).unwrap();
    let without = parse_secrets_file(without.expose().as_bytes()).unwrap();
    assert!(matches!(
        generate_node_documents(&external_etcd, &without, SystemTime::now()),
        Err(GenerateError::IncompleteSecrets {
            missing: "externalEtcd"
        })
    ));
}

#[test]
fn etcd_machines_get_the_machine_and_etcd_cas_but_no_kubernetes_secrets() {
    let text = generate_secrets_yaml(SystemTime::now()).unwrap();
    let cluster = parse_secrets_file(text.expose().as_bytes()).unwrap();
    let description = ClusterGenerationInput {
        etcd_members: vec!["10.0.2.21".into(), "fd00::22".into()],
        ..demo(vec![
            node("etcd1", Role::Etcd),
            node("cp1", Role::ControlPlane),
            node("w1", Role::Worker),
        ])
    };
    let generated = generate_node_documents(&description, &cluster, SystemTime::now()).unwrap();
    let read_again = |index: usize| {
        let stream = generated[index].to_yaml_stream();
        parse_and_validate(stream.expose().as_bytes()).unwrap()
    };
    let [etcd, cp, worker] = [read_again(0), read_again(1), read_again(2)];
    for bundle in [&etcd, &cp, &worker] {
        let members = bundle.config.dedicated_etcd_addresses().unwrap();
        assert_eq!(members.len(), 2);
    }
    assert!(etcd.config.has_etcd_member() && !etcd.config.uses_remote_etcd());
    assert!(!cp.config.has_etcd_member() && cp.config.uses_remote_etcd());
    assert!(!worker.config.has_etcd_member() && !worker.config.uses_remote_etcd());
    assert_eq!(etcd.config.etcd_run_as(), EtcdRunAs::Unit);
    let machine_secrets = etcd.secrets.unwrap();
    assert_eq!(
        (machine_secrets.machine_ca, machine_secrets.etcd_ca),
        (cluster.machine_ca.clone(), cluster.etcd_ca.clone())
    );
    assert!(machine_secrets.kubernetes_ca.is_none() && machine_secrets.front_proxy_ca.is_none());
    assert!(
        machine_secrets.service_account.is_none() && machine_secrets.machine_identity.is_none()
    );
    assert!(machine_secrets.bootstrap_token.is_none() && machine_secrets.encryption.key.is_none());
    assert_eq!(cp.secrets.unwrap().etcd_ca, cluster.etcd_ca);
}

#[test]
fn control_plane_addresses_are_omitted_for_a_single_control_plane_with_local_etcd() {
    let text = generate_secrets_yaml(SystemTime::now()).unwrap();
    let cluster = parse_secrets_file(text.expose().as_bytes()).unwrap();
    let named = |nodes: &[&str], control_planes: &[&str], etcd_members: &[&str]| {
        let texts = |list: &[&str]| list.iter().map(|ip| (*ip).to_owned()).collect();
        let description = ClusterGenerationInput {
            control_planes: texts(control_planes),
            etcd_members: texts(etcd_members),
            ..demo(nodes.iter().map(|n| node(n, Role::ControlPlane)).collect())
        };
        let generated = generate_node_documents(&description, &cluster, SystemTime::now()).unwrap();
        let stream = generated[0].to_yaml_stream();
        let bundle = parse_and_validate(stream.expose().as_bytes()).unwrap();
        bundle.config.control_plane_addresses().len()
    };
    let two = ["cp1", "cp2"];
    assert_eq!(named(&two, &["10.0.2.11", "fd00::12"], &[]), 2);
    assert_eq!(
        named(&two, &["10.0.2.11"], &[]),
        1,
        "the second control plane needs the address of the first"
    );
    let alone = named(&two[..1], &["10.0.2.11"], &[]);
    assert_eq!(
        alone, 0,
        "a single control plane would only discover itself"
    );
    let elsewhere = named(&two[..1], &["10.0.2.11"], &["10.0.9.21"]);
    assert_eq!(
        elsewhere, 1,
        "dedicated etcd machines need the address to admit the control plane"
    );
}

#[test]
fn etcd_run_as_is_written_only_if_specified() {
    let text = generate_secrets_yaml(SystemTime::now()).unwrap();
    let cluster = parse_secrets_file(text.expose().as_bytes()).unwrap();
    for (run_as, expected) in [
        (None, EtcdRunAs::Pod),
        (Some("pod"), EtcdRunAs::Pod),
        (Some("unit"), EtcdRunAs::Unit),
    ] {
        let description = ClusterGenerationInput {
            etcd_run_as: run_as.map(str::to_owned),
            ..demo(vec![node("cp1", Role::ControlPlane)])
        };
        let generated = generate_node_documents(&description, &cluster, SystemTime::now()).unwrap();
        assert_eq!(generated[0].config.contains("runAs"), run_as.is_some());
        let bundle = parse_and_validate(generated[0].config.as_bytes()).unwrap();
        assert_eq!(bundle.config.etcd_run_as(), expected);
    }
    let wrong = ClusterGenerationInput {
        etcd_run_as: Some("systemd".to_owned()),
        ..demo(vec![node("cp1", Role::ControlPlane)])
    };
    let error = generate_node_documents(&wrong, &cluster, SystemTime::now()).unwrap_err();
    assert!(error.to_string().contains("cluster.etcd.runAs"), "{error}");
}
