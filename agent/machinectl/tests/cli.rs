//! Tests the machinectl commands that need no machine, including common mistakes.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic is how a test reports failure"
)]

mod common;
#[path = "../../config/tests/seed_forms/mod.rs"]
mod seed_forms;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use assert_cmd::Command;
use tempfile::TempDir;

/// Runs machinectl and returns its exit code, standard output and standard error.
fn run(home: &TempDir, args: &[&str]) -> (i32, String, String) {
    common::run_and_capture(common::at_home(home.path()).args(args))
}

fn run_ok(home: &TempDir, args: &[&str]) -> String {
    let (code, out, err) = run(home, args);
    assert_eq!(code, 0, "{args:?}: {err}");
    out
}

fn home() -> TempDir {
    tempfile::tempdir().unwrap()
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

fn generate_demo_cluster(home: &TempDir) {
    run_ok(
        home,
        &[
            "gen",
            "config",
            "--name",
            "demo",
            "--endpoint",
            "10.0.2.15",
            "--control-planes",
            "cp1=127.0.0.1:1",
            "--workers",
            "w1",
        ],
    );
}

#[test]
fn commands_complete_when_stderr_is_not_writable() {
    let home = tempfile::tempdir().unwrap();
    let full = || {
        std::fs::OpenOptions::new()
            .write(true)
            .open("/dev/full")
            .unwrap()
    };
    let run = |args: &[&str]| {
        std::process::Command::new(env!("CARGO_BIN_EXE_machinectl"))
            .args(args)
            .current_dir(home.path())
            .env("MACHINECTL_CONFIG", home.path().join("contexts.yaml"))
            .stderr(full())
            .stdout(std::process::Stdio::null())
            .status()
            .unwrap()
            .code()
    };
    let gen_config = [
        "gen",
        "config",
        "--name",
        "demo",
        "--endpoint",
        "192.0.2.1",
        "--control-planes",
    ];
    assert_eq!(run(&[&gen_config[..], &["cp1,cp2,cp3"]].concat()), Some(0));
    for name in ["secrets", "cp1", "cp2", "cp3"] {
        assert!(
            home.path().join(format!("demo/{name}.yaml")).exists(),
            "{name}"
        );
    }
    std::fs::write(home.path().join("bad.yaml"), "a: b\n").unwrap();
    assert_eq!(run(&["validate", "bad.yaml"]), Some(3));
    assert_eq!(run(&["status", "-n", "cp1=127.0.0.1:1"]), Some(4));
}

#[test]
fn gen_config_for_a_new_worker_keeps_the_context_role_and_the_current_context() {
    let home = tempfile::tempdir().unwrap();
    let run = |args: &[&str]| {
        let ran = Command::new(env!("CARGO_BIN_EXE_machinectl"))
            .args(args)
            .current_dir(home.path())
            .env("MACHINECTL_CONFIG", home.path().join("contexts.yaml"))
            .env("MACHINECTL_CONTEXT", "")
            .env("USER", "")
            .output()
            .unwrap();
        let err = String::from_utf8(ran.stderr).unwrap();
        assert!(ran.status.success(), "{args:?}: {err}");
        String::from_utf8(ran.stdout).unwrap()
    };
    for name in ["demo", "prod"] {
        run(&[
            "gen",
            "config",
            "--name",
            name,
            "--endpoint",
            "192.0.2.1",
            "--control-planes",
            "cp1=192.0.2.1",
        ]);
    }
    let secrets = ["--secrets", "demo/secrets.yaml"];
    run(&[
        &[
            "context",
            "add",
            "demo",
            "--role",
            "reader",
            "--keep-current",
        ],
        &secrets[..],
    ]
    .concat());
    let worker = [
        "--endpoint",
        "192.0.2.1",
        "--workers",
        "w2=192.0.2.2",
        "-o",
        "w2",
    ];
    run(&[&["gen", "config", "--name", "demo"], &secrets[..], &worker].concat());
    let all: serde_json::Value =
        serde_json::from_str(&run(&["context", "list", "-o", "json"])).unwrap();
    let of = |name: &str| {
        all.as_array()
            .unwrap()
            .iter()
            .find(|c| c["name"] == name)
            .unwrap()
            .clone()
    };
    assert_eq!(
        (&of("demo")["role"], &of("demo")["current"]),
        (&"reader".into(), &false.into())
    );
    assert_eq!(of("prod")["current"], true);
    assert_eq!(of("demo")["nodes"].as_array().unwrap().len(), 2);
}

#[test]
fn validate_reports_all_files_even_if_one_is_unreadable() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("bad.yaml"), "a: b\n").unwrap();
    let ran = Command::new(env!("CARGO_BIN_EXE_machinectl"))
        .args(["validate", "bad.yaml", "none.yaml", "bad.yaml"])
        .current_dir(home.path())
        .output()
        .unwrap();
    let err = String::from_utf8(ran.stderr).unwrap();
    assert_eq!(ran.status.code(), Some(2), "{err}");
    assert!(
        err.contains("none.yaml: no such file") && err.contains("bad.yaml:1:1"),
        "{err}"
    );
}

#[test]
fn gen_config_writes_valid_private_configs_and_a_context() {
    let home = home();
    generate_demo_cluster(&home);
    let dir = home.path().join("demo");
    for name in ["cp1.yaml", "w1.yaml", "secrets.yaml"] {
        assert_eq!(mode(&dir.join(name)), 0o600, "{name}");
    }
    assert_eq!(
        mode(&home.path().join(".config/machinectl/config.yaml")),
        0o600
    );
    let out = run_ok(&home, &["validate", "demo/cp1.yaml", "demo/w1.yaml"]);
    assert_eq!(out.lines().count(), 2, "{out}");
    let worker = std::fs::read_to_string(dir.join("w1.yaml")).unwrap();
    let keys = worker.matches("BEGIN PRIVATE KEY").count();
    assert_eq!(
        keys, 1,
        "a worker's config must contain only its own private key"
    );
    let shown = run_ok(&home, &["context", "show"]);
    assert!(
        shown.contains("user: ann") && !shown.contains("PRIVATE"),
        "{shown}"
    );
    let list = run_ok(&home, &["context", "list"]);
    assert!(list.contains("demo") && list.contains("admin"), "{list}");
}

#[test]
fn gen_secrets_and_gen_config_refuse_to_overwrite_files_without_force() {
    let home = home();
    run_ok(&home, &["gen", "secrets"]);
    let path = home.path().join("secrets.yaml");
    let before = std::fs::read(&path).unwrap();
    let (code, _, err) = run(&home, &["gen", "secrets"]);
    assert_eq!(code, 2);
    assert!(
        err.contains("already exists") && err.contains("--force"),
        "{err}"
    );
    assert_eq!(std::fs::read(&path).unwrap(), before);
    run_ok(&home, &["gen", "secrets", "--force"]);
    assert_ne!(std::fs::read(&path).unwrap(), before);

    generate_demo_cluster(&home);
    let secrets = std::fs::read(home.path().join("demo/secrets.yaml")).unwrap();
    let again = [
        "gen",
        "config",
        "--name",
        "demo",
        "--endpoint",
        "10.0.2.15",
        "--control-planes",
        "cp1",
    ];
    assert_eq!(run(&home, &again).0, 2);
    let forced: Vec<&str> = again.iter().copied().chain(["--force"]).collect();
    run_ok(&home, &forced);
    assert_eq!(
        std::fs::read(home.path().join("demo/secrets.yaml")).unwrap(),
        secrets
    );
}

#[test]
fn invalid_config_is_rejected_with_every_problem_and_its_position() {
    let home = home();
    std::fs::write(
        home.path().join("bad.yaml"),
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  rolle: worker\n  hostname: \
         A_b\n",
    )
    .unwrap();
    let (code, _, err) = run(&home, &["validate", "bad.yaml"]);
    assert_eq!(code, 3, "{err}");
    assert!(
        err.contains("bad.yaml:4:3 ") && err.contains("bad.yaml:5:"),
        "{err}"
    );
    for bytes in [
        &b"a: [\n"[..],
        b"",
        b"\xff\xfe",
        b"- 1\n",
        b"apiVersion: v1\nkind: Pod\n",
    ] {
        std::fs::write(home.path().join("bad.yaml"), bytes).unwrap();
        let (code, _, err) = run(&home, &["validate", "bad.yaml"]);
        assert_eq!(code, 3, "{bytes:?}: {err}");
        assert!(err.starts_with("error: bad.yaml: "), "{err}");
    }
}

#[test]
fn validate_accepts_and_rejects_the_same_forms_as_the_seed_reader() {
    let home = home();
    let validate = |name: &str, bytes: &[u8]| {
        std::fs::write(home.path().join(name), bytes).unwrap();
        run(&home, &["validate", name])
    };
    for (name, bytes) in seed_forms::accepted() {
        let (code, out, err) = validate(name, &bytes);
        assert_eq!(code, 0, "{name}: {err}");
        let expected = format!("{name}: valid: worker {} ", seed_forms::HOSTNAME);
        assert!(out.starts_with(&expected), "{out}");
    }
    for (name, bytes) in seed_forms::rejected() {
        let (code, out, err) = validate(name, &bytes);
        assert_eq!((code, out.as_str()), (3, ""), "{name}: {err}");
    }
}

/// The `network-config` that Proxmox writes for a VM with a static address.
const PROXMOX_NETWORK_CONFIG: &str = "\
version: 1
config:
    - type: physical
      name: eth0
      mac_address: 'bc:24:11:00:00:01'
      subnets:
      - type: static
        address: '192.0.2.11'
        netmask: '255.255.255.0'
        gateway: '192.0.2.1'
    - type: nameserver
      address:
      - '192.0.2.1'
      search:
      - 'example'
";

#[test]
fn validate_checks_the_network_config_of_a_proxmox_seed() {
    let home = home();
    let path = home.path().join("network-config");
    std::fs::write(&path, PROXMOX_NETWORK_CONFIG).unwrap();
    assert_eq!(
        run_ok(&home, &["validate", "network-config"]),
        "network-config: valid: the network-config of a NoCloud seed\n"
    );
    let json = run_ok(&home, &["validate", "network-config", "-o", "json"]);
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&json).unwrap(),
        serde_json::json!([{ "file": "network-config", "valid": true, "kind": "SeedNetworkConfig", "warnings": [] }])
    );

    let invalid = PROXMOX_NETWORK_CONFIG.replace("192.0.2.11", "192.0.2.311");
    std::fs::write(&path, invalid).unwrap();
    let (code, out, err) = run(&home, &["validate", "network-config"]);
    assert_eq!((code, out.as_str()), (3, ""), "{err}");
    assert!(err.contains("network-config:8:"), "{err}");
}

#[test]
fn validate_reports_misspelt_keys_and_unlikely_names_in_a_network_config() {
    const DHCP: &str = "version: 2\nethernets:\n  eth0:\n    dhcp4: true\n";
    let home = home();
    let misspelt = DHCP.replace("dhcp4", "dchp4");
    for (name, text, expected_code, expected) in [
        ("net.yaml", DHCP, 0, "warning: net.yaml:3:3 the name eth0"),
        ("net.yaml", misspelt.as_str(), 3, "did you mean dhcp4?"),
        (
            "network-config",
            "# version: 1\n",
            0,
            "valid: the network-config",
        ),
    ] {
        std::fs::write(home.path().join(name), text).unwrap();
        let (code, out, err) = run(&home, &["validate", name]);
        assert_eq!(code, expected_code, "{err}");
        assert!(
            out.contains(expected) || err.contains(expected),
            "{out}{err}"
        );
    }
}

#[test]
fn validate_reports_missing_files_and_accepts_directories() {
    let home = home();
    let (code, _, err) = run(&home, &["validate", "nowhere.yaml"]);
    assert_eq!(
        (code, err.as_str()),
        (
            2,
            "error: cannot read nowhere.yaml: no such file or directory\n"
        )
    );
    let (code, _, err) = run(&home, &["validate", "."]);
    assert!(code == 2 && err.contains("contains no YAML files"), "{err}");
    // All files in a directory are validated, individually and against each other.
    generate_demo_cluster(&home);
    let out = run_ok(&home, &["validate", "demo"]);
    assert_eq!(out.lines().count(), 3, "{out}");
    assert_eq!(run(&home, &["validate"]).0, 2);
    assert_eq!(run(&home, &["gen", "enrolment", "cp1"]).0, 2);
}

#[test]
fn missing_context_error_explains_how_to_create_a_context() {
    let home = home();
    for args in [
        &["status"][..],
        &["reboot"],
        &["kubeconfig"],
        &["logs", "kubelet"],
    ] {
        let (code, _, err) = run(&home, args);
        assert_eq!(code, 2, "{args:?}");
        assert!(err.contains("no context") && err.contains("next:"), "{err}");
    }
    let (code, _, err) = run(&home, &["-c", "demo", "status"]);
    assert!(code == 2 && err.contains("no context named demo"), "{err}");
}

#[test]
fn gen_config_accepts_empty_or_comment_only_patch_files() {
    let home = home();
    for (index, text) in ["", "---\n", "# a template left nothing\n"]
        .into_iter()
        .enumerate()
    {
        std::fs::write(home.path().join("patch.yaml"), text).unwrap();
        let line = format!(
            "gen config --name a --endpoint 192.0.2.11 --control-planes cp1=192.0.2.11 -o out{index} --no-context --patch @patch.yaml"
        );
        run_ok(&home, &line.split(' ').collect::<Vec<_>>());
        run_ok(&home, &["validate", &format!("out{index}/cp1.yaml")]);
    }
}

#[test]
fn gen_config_rejects_a_talos_patch_and_names_the_equivalent_settings() {
    let home = home();
    let patch = "cluster:\n  network:\n    cni:\n      name: none\n  proxy:\n    disabled: true\n";
    std::fs::write(home.path().join("talos.yaml"), patch).unwrap();
    let line = "gen config --name a --endpoint 192.0.2.11 --control-planes cp1=192.0.2.11 -o out --no-context --patch talos.yaml";
    let (code, _, err) = run(&home, &line.split(' ').collect::<Vec<_>>());
    assert_ne!(code, 0, "{err}");
    for expected in [
        "talos.yaml:",
        "cluster.networkAddon.type: none",
        "cluster.proxy.enabled: false",
    ] {
        assert!(err.contains(expected), "{err}");
    }
}

#[test]
fn refused_connection_exits_with_4_and_an_out_of_range_port_exits_with_2() {
    let home = home();
    generate_demo_cluster(&home);
    let (code, _, err) = run(&home, &["status", "-n", "cp1"]);
    assert_eq!(code, 4, "{err}");
    assert!(err.contains("connection refused"), "{err}");
    let (code, out, _) = run(&home, &["status", "-n", "cp1", "-o", "json"]);
    assert_eq!(code, 4);
    let value: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(value[0]["error"]["code"], 4);
    let (code, _, err) = run(&home, &["status", "-n", "cp1=10.0.0.1:99999"]);
    assert!(
        code == 2 && err.contains("is not a number from 1 to 65535"),
        "{err}"
    );
    let (code, out, _) = run(&home, &["health"]);
    assert!(code == 4 && out.contains("connection"), "{out}");
}

#[test]
fn unknown_node_error_lists_known_nodes_and_other_contexts() {
    let home = home();
    generate_demo_cluster(&home);
    let (code, _, err) = run(&home, &["status", "-n", "localhost:1"]);
    assert_eq!(code, 4, "{err}");
    assert!(
        err.contains("context demo has no node named localhost (known nodes: cp1)")
            && err.contains("-n localhost=ADDRESS"),
        "{err}"
    );
    // Another context has a node with that name.
    let add = [
        "context",
        "add",
        "other",
        "--secrets",
        "demo/secrets.yaml",
        "-n",
        "localhost=127.0.0.1:1",
        "--keep-current",
    ];
    run_ok(&home, &add);
    let (_, _, err) = run(&home, &["status", "-n", "localhost:1"]);
    assert!(
        err.contains("context other has a node with that name: --context other"),
        "{err}"
    );
}

#[test]
fn node_name_without_n_flag_or_in_typographic_quotes_gets_a_corrected_command() {
    let home = home();
    generate_demo_cluster(&home);
    for (typed, meant) in [
        (&["status", "cp1"][..], "machinectl status -n cp1"),
        (
            &["logs", "cp1", "kubelet"],
            "machinectl logs kubelet -n cp1",
        ),
        (&["status", "-n", "„cp1“"], "machinectl status -n cp1"),
    ] {
        let (code, _, err) = run(&home, typed);
        assert_eq!(code, 2, "{err}");
        assert!(err.ends_with(&format!("next: {meant}\n")), "{err}");
    }
}

#[test]
fn apply_config_rejects_a_config_for_another_machine() {
    let home = home();
    generate_demo_cluster(&home);
    let (code, _, err) = run(&home, &["apply-config", "-n", "cp1", "-f", "demo/w1.yaml"]);
    assert_eq!(code, 3, "{err}");
    assert!(err.contains("is for machine w1, not for cp1"), "{err}");
    let (code, _, err) = run(&home, &["apply-config", "-f", "demo/w1.yaml"]);
    assert!(code == 2 && err.contains("has no node named w1"), "{err}");
    let (code, _, err) = run(
        &home,
        &[
            "apply-config",
            "-n",
            "cp1",
            "-n",
            "w1",
            "-f",
            "demo/w1.yaml",
        ],
    );
    assert!(
        code == 2 && err.contains("got 1 config for 2 machines"),
        "{err}"
    );
}

#[test]
fn mistyped_enrolment_code_is_rejected_before_connecting() {
    let home = home();
    generate_demo_cluster(&home);
    let args = [
        "apply-config",
        "-n",
        "cp1",
        "-f",
        "demo/cp1.yaml",
        "--code",
        "ABCDE-12345",
    ];
    let (code, _, err) = run(&home, &args);
    assert!(code == 2 && err.contains("code"), "{err}");
}

#[test]
fn render_redacts_secrets_unless_show_secrets_is_set() {
    let home = home();
    generate_demo_cluster(&home);
    let args = ["render", "demo/cp1.yaml", "--node-ip", "10.0.2.15"];
    let out = run_ok(&home, &args);
    assert!(
        out.contains("/etc/kubernetes/manifests/kube-apiserver.yaml"),
        "{out}"
    );
    assert!(out.contains("<redacted>") && !out.contains("PRIVATE KEY"));
    run_ok(
        &home,
        &["render", "demo/cp1.yaml", "-o", "out", "--show-secrets"],
    );
    let key = home.path().join("out/cp1/etc/kubernetes/pki/ca.key");
    assert_eq!(mode(&key), 0o600);
    assert!(
        std::fs::read_to_string(key)
            .unwrap()
            .contains("PRIVATE KEY")
    );
}

#[test]
fn render_uses_a_sole_static_ipv4_address_without_dhcp_as_node_ip_else_a_placeholder() {
    let home = home();
    generate_demo_cluster(&home);
    let config = home.path().join("demo/cp1.yaml");
    let text = std::fs::read_to_string(&config).unwrap();
    for (network, known) in [
        (
            "{name: eth0, addresses: [10.7.0.15/24, 'fd00::15/64']}",
            true,
        ),
        ("{name: eth0, dhcp: true, addresses: [10.7.0.15/24]}", false),
        (
            "{name: eth0, addresses: [10.7.0.15/24, 10.8.0.15/24]}",
            false,
        ),
    ] {
        let machine = format!("machine:\n  network: {{interfaces: [{network}]}}\n");
        std::fs::write(&config, text.replacen("machine:\n", &machine, 1)).unwrap();
        let (code, out, err) = run(&home, &["render", "demo/cp1.yaml"]);
        assert_eq!(code, 0, "{err}");
        assert_eq!(!err.contains("as a placeholder"), known, "{network}: {err}");
        assert_eq!(out.contains("10.7.0.15:2379"), known, "{network}");
    }
}

#[test]
fn render_previews_the_firewall_rules_for_node_subnets() {
    let home = home();
    generate_demo_cluster(&home);
    let config = home.path().join("demo/cp1.yaml");
    let text = std::fs::read_to_string(&config).unwrap();
    for (setting, subnet) in [
        ("dhcp: true", "192.0.2.0/24"),
        ("addresses: [10.7.1.15/22]", "10.7.0.0/22"),
    ] {
        let machine = format!("machine:\n  network: {{interfaces: [{{name: eth0, {setting}}}]}}\n");
        std::fs::write(&config, text.replacen("machine:\n", &machine, 1)).unwrap();
        let (code, out, err) = run(&home, &["render", "demo/cp1.yaml"]);
        assert_eq!(code, 0, "{err}");
        assert!(out.contains(subnet), "{out}");
        assert!(out.contains("@nodes4 tcp dport { 10250, 10256 }"), "{out}");
    }
}

#[test]
fn render_includes_the_kubernetes_objects_with_secrets_redacted() {
    let home = home();
    generate_demo_cluster(&home);
    let config = home.path().join("demo/cp1.yaml");
    let text = std::fs::read_to_string(&config).unwrap();
    let secret = "cluster:\n  extraManifests:\n    - \"{apiVersion: v1, kind: Secret, metadata: {name: pull}, \
                  stringData: {password: hunter2}}\"\n";
    std::fs::write(&config, text.replacen("cluster:\n", secret, 1)).unwrap();
    let args = ["render", "demo/cp1.yaml", "--node-ip", "10.0.2.15"];
    let out = run_ok(&home, &args);
    let (_, objects) = out.split_once("# cp1: objects in the cluster\n").unwrap();
    assert!(objects.contains("\nkind: DaemonSet\n") && objects.contains("name: coredns"));
    assert!(objects.contains("password: \"<redacted>\"") && !objects.contains("hunter2"));
    let folder = [&args[..], &["-o", "out"]].concat();
    for _ in 0..2 {
        let (code, _, err) = run(&home, &folder);
        assert!(code == 0 && !err.contains("warning"), "{err}");
    }
    let manifest = home.path().join("out/cp1/objects.yaml");
    assert_eq!(
        std::fs::read_to_string(manifest).unwrap(),
        objects.trim_end_matches('\n').to_owned() + "\n"
    );
}

#[test]
fn enrolment_bundle_holds_leaf_certificate_ca_and_key_in_order() {
    let home = home();
    run_ok(&home, &["gen", "secrets"]);
    run_ok(&home, &["gen", "enrolment", "cp1", "--ip", "10.0.2.15"]);
    let path = home.path().join("cp1.enrolment");
    assert_eq!(mode(&path), 0o600);
    let text = std::fs::read_to_string(path).unwrap();
    let labels: Vec<&str> = text
        .lines()
        .filter(|line| line.starts_with("-----BEGIN"))
        .collect();
    assert_eq!(
        labels,
        [
            "-----BEGIN CERTIFICATE-----",
            "-----BEGIN CERTIFICATE-----",
            "-----BEGIN PRIVATE KEY-----"
        ]
    );
    let leaf = machine_pki::inspect_certificate(&text).unwrap();
    assert_eq!((leaf.common_name.as_str(), leaf.is_ca), ("cp1", false));
    assert_eq!(leaf.organizations, ["machined:enrolment"]);
    assert_eq!(
        run(&home, &["gen", "enrolment", "cp1"]).0,
        2,
        "a second run must not overwrite the bundle"
    );
}

#[test]
fn contexts_are_added_used_and_removed() {
    let home = home();
    run_ok(&home, &["gen", "secrets"]);
    run_ok(
        &home,
        &[
            "context",
            "add",
            "a",
            "--secrets",
            "secrets.yaml",
            "--role",
            "reader",
            "--user",
            "bob",
            "-n",
            "cp1=10.0.0.1",
        ],
    );
    run_ok(&home, &["gen", "secrets", "-o", "other.yaml"]);
    let (code, _, err) = run(&home, &["context", "add", "a", "--secrets", "other.yaml"]);
    assert!(code == 2 && err.contains("another cluster"), "{err}");
    run_ok(&home, &["context", "add", "b", "--secrets", "other.yaml"]);
    assert!(run_ok(&home, &["context", "show", "a"]).contains("role: reader"));
    run_ok(&home, &["context", "use", "a"]);
    run_ok(&home, &["context", "remove", "a"]);
    assert_eq!(run(&home, &["context", "use", "a"]).0, 2);
    assert_eq!(run(&home, &["context", "add", "c"]).0, 2);
}

#[test]
fn man_pages_completions_and_schema_are_generated() {
    let home = home();
    run_ok(&home, &["man", "pages"]);
    let page = home.path().join("pages/machinectl-gen-config.1");
    assert!(
        std::fs::read_to_string(page)
            .unwrap()
            .contains("machinectl gen config")
    );
    for shell in ["bash", "zsh", "fish"] {
        assert!(
            run_ok(&home, &["completions", shell]).contains("apply-config"),
            "{shell}"
        );
    }
    let schema = run_ok(&home, &["gen", "schema"]);
    assert!(
        serde_json::from_str::<serde_json::Value>(&schema)
            .unwrap()
            .is_object()
    );
    assert!(run_ok(&home, &["version"]).starts_with("machinectl "));
    assert_eq!(run(&home, &["no-such-command"]).0, 2);
    assert_eq!(run(&home, &[]).0, 2);
}

#[test]
fn cluster_create_rejects_a_missing_image_and_destroy_an_invalid_or_unknown_name() {
    let home = home();
    let (code, _, err) = run(&home, &["cluster", "create"]);
    assert!(code == 2 && err.contains("--image"), "{err}");
    let (code, _, err) = run(&home, &["cluster", "create", "--image", "nowhere"]);
    assert!(
        code == 2 && err.contains("image nowhere: no such file"),
        "{err}"
    );
    let (code, _, err) = run(&home, &["cluster", "create", "--image", "."]);
    assert!(
        code == 2 && err.contains("lacks the required file vmlinuz"),
        "{err}"
    );
    let (code, _, err) = run(&home, &["cluster", "destroy", "../x"]);
    assert!(code == 2 && err.contains("invalid cluster name"), "{err}");
    assert_eq!(run(&home, &["cluster", "destroy", "local"]).0, 2);
    assert_eq!(run_ok(&home, &["cluster", "list", "-o", "json"]), "[]\n");
}

/// Starts a process that has `argument` on its command line and runs until its standard input is
/// closed.
fn spawn_idle_process(argument: &Path) -> std::process::Child {
    // The shell blocks without starting a child process, which would outlive it.
    let script = "echo begun; read line; true";
    let mut shell = std::process::Command::new("sh")
        .args(["-c", script])
        .arg(argument)
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    // Wait for output, because `spawn` returns just before the kernel exposes the new command line.
    let mut greeting = [0; 5];
    std::io::Read::read_exact(&mut shell.stdout.take().unwrap(), &mut greeting).unwrap();
    shell
}

#[test]
fn destroy_stops_machines_even_if_the_state_file_is_corrupt() {
    let home = home();
    let folder = home.path().join(".local/state/machinectl/clusters/local");
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("cluster.json"), "{\"name\": \"lo").unwrap();
    let mut ours = spawn_idle_process(&folder.join("cp1.pid"));
    std::fs::write(folder.join("cp1.pid"), format!("{}\n", ours.id())).unwrap();
    let held = ours.stdin.take();
    let (code, _, err) = run(&home, &["cluster", "list"]);
    assert!(code == 0 && err.contains("cluster destroy local"), "{err}");
    let waiting = std::thread::spawn(move || ours.wait().unwrap());
    let (code, _, err) = run(&home, &["cluster", "destroy"]);
    assert!(code == 0 && err.contains("cp1: stopped"), "{err}");
    assert!(!waiting.join().unwrap().success());
    drop(held);
    assert!(!folder.exists());
}

#[test]
fn cluster_destroy_kills_its_vm_but_not_a_process_that_reused_a_stale_pid() {
    let home = home();
    let folder = home.path().join(".local/state/machinectl/clusters/local");
    std::fs::create_dir_all(&folder).unwrap();
    let machine = |name: &str| {
        serde_json::json!({ "name": name, "apiPort": 1, "kubernetesPort": 2, "id": "00",
            "address": null })
    };
    let state = serde_json::json!({ "name": "local", "sharedPort": null,
        "machines": [machine("cp1"), machine("w1")] });
    std::fs::write(folder.join("cluster.json"), state.to_string()).unwrap();
    // The first process has its pidfile among its arguments, as QEMU does. The second is an
    // unrelated process that reused a stale PID.
    let mut ours = spawn_idle_process(&folder.join("cp1.pid"));
    let mut stranger = spawn_idle_process(Path::new("elsewhere"));
    std::fs::write(folder.join("cp1.pid"), format!("{}\n", ours.id())).unwrap();
    std::fs::write(folder.join("w1.pid"), format!("{}\n", stranger.id())).unwrap();
    // Keep standard input open: `wait` would close it, and the shell would exit.
    let held = (ours.stdin.take(), stranger.stdin.take());
    let list = run_ok(&home, &["cluster", "list"]);
    assert!(
        list.contains("running") && list.contains("stopped"),
        "{list}"
    );
    let waiting = std::thread::spawn(move || ours.wait().unwrap());
    run_ok(&home, &["cluster", "destroy"]);
    assert!(!waiting.join().unwrap().success());
    assert!(
        stranger.try_wait().unwrap().is_none(),
        "the unrelated process must keep running"
    );
    drop(held);
    stranger.kill().unwrap();
    stranger.wait().unwrap();
    assert!(!folder.exists());
}

#[test]
fn adding_a_worker_requires_the_secrets_and_keeps_the_context_nodes() {
    let home = home();
    generate_demo_cluster(&home);
    let before = run_ok(&home, &["context", "show", "demo", "-o", "json"]);
    let words = ["gen", "config", "--name", "demo", "--endpoint", "10.0.2.15"];
    let further = |worker: &str, rest: &[&str]| {
        run(&home, &[&words[..], &["--workers", worker], rest].concat())
    };
    let (code, _, err) = further("w9", &["-o", "new"]);
    assert!(
        code == 2 && err.contains("needs at least one control plane"),
        "{err}"
    );
    let secrets = ["--secrets", "demo/secrets.yaml", "-o"];
    let original = std::fs::read(home.path().join("demo/secrets.yaml")).unwrap();
    let (code, _, err) = further("secrets", &[&secrets[..], &["demo", "--force"]].concat());
    assert!(code == 2 && err.contains("secrets.yaml"), "{err}");
    assert_eq!(
        original,
        std::fs::read(home.path().join("demo/secrets.yaml")).unwrap()
    );

    let (code, _, err) = further("w9=10.0.0.9", &[&secrets[..], &["w9"]].concat());
    assert_eq!(code, 0, "{err}");
    let after = run_ok(&home, &["context", "show", "demo", "-o", "json"]);
    let nodes = |text: &str| -> Vec<String> {
        let value: serde_json::Value = serde_json::from_str(text).unwrap();
        let nodes = value["nodes"].as_array().unwrap().iter();
        nodes.map(|node| node["name"].to_string()).collect()
    };
    let (before, after) = (nodes(&before), nodes(&after));
    assert!(!before.is_empty() && before.iter().all(|node| after.contains(node)));
    assert!(after.contains(&"\"w9\"".to_owned()), "{after:?}");

    // A worker's config takes its subset of the full cluster secrets. Problems in the secrets are
    // reported at their position in the secrets file.
    let stream = std::fs::read_to_string(home.path().join("w9/w9.yaml")).unwrap();
    let (config, _) = stream.split_once("---\n").unwrap();
    std::fs::write(home.path().join("bare.yaml"), config).unwrap();
    // A file with only comments is rejected as a secrets file.
    std::fs::write(home.path().join("none.yaml"), "# later\n").unwrap();
    let (code, _, err) = run(&home, &["validate", "bare.yaml", "--secrets", "none.yaml"]);
    assert!(
        code == 3 && err.contains("none.yaml: the file contains no cluster secrets"),
        "{err}"
    );
    let words = ["validate", "bare.yaml", "--secrets", "demo/secrets.yaml"];
    let valid = run_ok(&home, &words);
    assert!(
        valid.contains("worker w9") && valid.contains("with secrets"),
        "{valid}"
    );
    let text = String::from_utf8(original)
        .unwrap()
        .replace("\netcdCA:", "\netcdCB:");
    let line = 1 + text.lines().position(|line| line == "etcdCB:").unwrap();
    std::fs::write(home.path().join("odd.yaml"), text).unwrap();
    let (code, _, err) = run(&home, &["validate", "bare.yaml", "--secrets", "odd.yaml"]);
    assert_eq!(code, 3, "{err}");
    assert!(err.contains(&format!("odd.yaml:{line}:1 etcdCB")), "{err}");
    assert!(!err.contains("remove"), "{err}");
}

#[test]
fn external_etcd_requires_client_credentials_in_the_secrets() {
    let home = home();
    let now = std::time::SystemTime::now();
    let ca = machine_pki::CertificateAuthority::generate(machine_pki::CaKind::Etcd, now).unwrap();
    let request = machine_pki::LeafCertificateSpec {
        common_name: "client".to_owned(),
        organizations: Vec::new(),
        usage: machine_pki::TlsUsage::Client,
        dns: [].into(),
        ips: [].into(),
        lifetime: std::time::Duration::from_secs(3600),
    };
    let issued = ca.issue(&request, now).unwrap();
    let put = |name: &str, text: &str| std::fs::write(home.path().join(name), text).unwrap();
    put("ca", ca.certificate_pem());
    put("crt", &issued.certificate_pem);
    put("key", issued.key.expose());
    let secrets = ["--etcd-ca", "ca", "--etcd-certificate", "crt", "--etcd-key"];
    let secrets = |key| [&["gen", "secrets"], &secrets[..], &[key]].concat();
    let (code, _, err) = run(&home, &secrets("crt"));
    assert!(code == 3 && err.contains("externalEtcd.key"), "{err}");
    run_ok(&home, &secrets("key"));
    let words = [
        "gen",
        "config",
        "--name=demo",
        "--endpoint=10.0.2.15",
        "--control-planes=cp1",
        "--no-context",
        "--secrets=secrets.yaml",
    ];
    let endpoints = "--etcd-endpoints=https://192.0.2.21:2379,https://192.0.2.22:2379";
    let (code, _, err) = run(&home, &[&words[..], &[endpoints]].concat());
    assert_eq!(code, 0, "{err}");
    assert!(
        err.contains("warning: an etcd cluster of 2 members"),
        "{err}"
    );
    let generated = std::fs::read_to_string(home.path().join("demo/cp1.yaml")).unwrap();
    assert!(generated.contains("externalEtcd:") && !generated.contains("etcdCA:"));
    let (code, out, err) = run(&home, &["validate", "demo/cp1.yaml"]);
    assert!(code == 0 && out.contains("valid"), "{err}");
    assert!(
        err.contains("warning: demo/cp1.yaml: an etcd cluster of 2 members"),
        "{err}"
    );

    // Secrets without external etcd credentials are rejected.
    run_ok(&home, &["gen", "secrets", "-o", "own.yaml"]);
    let words = words.map(|word| {
        word.replace("secrets.yaml", "own.yaml")
            .replace("demo", "own")
    });
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (code, _, err) = run(&home, &[&words[..], &[endpoints]].concat());
    assert!(
        code == 3 && err.contains("externalEtcd is missing"),
        "{err}"
    );
    assert!(err.contains("gen secrets --etcd-ca"), "{err}");
    let even = "--control-planes=a,b";
    let new = [
        "gen",
        "config",
        "--name=even",
        "--virtual-ip=192.0.2.9",
        "--no-context",
        even,
    ];
    let (code, _, err) = run(&home, &new);
    assert!(
        code == 0 && err.contains("warning: an etcd cluster of 2 members"),
        "{err}"
    );
}

#[test]
fn gen_config_can_run_etcd_as_a_systemd_unit() {
    let home = tempfile::tempdir().unwrap();
    let with = |name: &str, more: &[&str]| {
        let name = format!("--name={name}");
        let nodes = [
            "--endpoint=10.0.2.15",
            "--control-planes=cp1",
            "--no-context",
        ];
        let words = [&["gen", "config", &name][..], &nodes, more].concat();
        run(&home, &words)
    };
    let (code, _, err) = with("demo", &["--etcd-run-as=unit"]);
    assert_eq!(code, 0, "{err}");
    let generated = std::fs::read_to_string(home.path().join("demo/cp1.yaml")).unwrap();
    assert!(
        generated.contains("  etcd:\n    runAs: unit\n"),
        "{generated}"
    );
    let (_, out, err) = run(&home, &["render", "demo/cp1.yaml"]);
    assert!(out.contains("/etc/etcd/etcd.env"), "{out}{err}");
    assert!(!out.contains("manifests/etcd.yaml"), "{out}");
    let (code, _, err) = with("other", &["--etcd-run-as=process"]);
    assert!(code == 3 && err.contains("cluster.etcd.runAs"), "{err}");
    assert!(err.contains("pod, unit"), "{err}");
}

#[test]
fn gen_config_supports_dedicated_etcd_machines_with_addresses() {
    let home = tempfile::tempdir().unwrap();
    let with = |more: &[&str]| {
        let words = [
            "gen",
            "config",
            "--name=demo",
            "--endpoint=10.0.2.15",
            "--no-context",
        ];
        run(&home, &[&words[..], more].concat())
    };
    let nodes = "--etcd-nodes=etcd1=10.0.2.21,etcd2=10.0.2.22";
    let (code, _, err) = with(&["--control-planes=cp1", nodes]);
    assert!(
        code == 0 && err.contains("warning: an etcd cluster of 2 members"),
        "{err}"
    );
    let read = |name: &str| std::fs::read_to_string(home.path().join(name)).unwrap();
    let (etcd, cp) = (read("demo/etcd1.yaml"), read("demo/cp1.yaml"));
    for generated in [&etcd, &cp] {
        let members = "  etcd:\n    members:\n      - \"10.0.2.21\"\n      - \"10.0.2.22\"\n";
        assert!(generated.contains(members), "{generated}");
    }
    assert!(etcd.contains("role: etcd") && etcd.contains("etcdCA:"));
    assert!(!etcd.contains("kubernetesCA:") && !etcd.contains("bootstrapToken"));
    assert!(cp.contains("etcdCA:") && cp.contains("kubernetesCA:"));
    let (_, out, err) = run(&home, &["render", "demo/etcd1.yaml", "--node-ip=10.0.2.21"]);
    assert!(out.contains("/etc/etcd/etcd.env"), "{out}{err}");
    assert!(
        !out.contains("kubelet") && !out.contains("containerd"),
        "{out}"
    );
    let (_, out, err) = run(&home, &["render", "demo/cp1.yaml", "--node-ip=10.0.2.11"]);
    let servers = "--etcd-servers=https://10.0.2.21:2379,https://10.0.2.22:2379";
    assert!(out.contains(servers), "{out}{err}");

    // Add another control plane to the existing cluster.
    let later = [
        "--control-planes=cp2",
        "--secrets=demo/secrets.yaml",
        "--etcd-members=10.0.2.21,10.0.2.22",
    ];
    let (code, _, err) = with(&later);
    assert_eq!(code, 0, "{err}");
    assert!(read("demo/cp2.yaml").contains("      - \"10.0.2.22\"\n"));
    let (code, _, err) = with(&["--control-planes=cp3", "--etcd-nodes=etcd4"]);
    assert!(code == 2 && err.contains("etcd4 has no address"), "{err}");
    let (code, _, err) = with(&["--control-planes=cp3", nodes, "--etcd-run-as=pod"]);
    assert!(code == 2 && err.contains("cannot be used with"), "{err}");
}

#[test]
fn gen_config_refuses_a_subnet_or_secrets_that_differ_from_the_existing_configs() {
    let home = home();
    let words = |text: &str| -> Vec<String> { text.split(' ').map(str::to_owned).collect() };
    let run = |text: &str| {
        let words = words(text);
        run(&home, &words.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let base_command = "gen config --name demo --endpoint api.example --no-context --output demo";
    let (code, _, err) = run(&format!(
        "{base_command} --control-planes cp1 --service-subnet 172.30.0.0/16"
    ));
    assert_eq!(code, 0, "{err}");
    let (code, _, err) = run(&format!(
        "{base_command} --workers w1 --service-subnet 172.29.0.0/16"
    ));
    assert_eq!(code, 2, "{err}");
    assert!(
        err.contains("cluster.networking.serviceSubnet: 172.30.0.0/16 in the existing config"),
        "{err}"
    );
    let (code, _, err) = run(&format!("{base_command} --workers w1"));
    assert_eq!(code, 0, "{err}");
    // A control plane that is added later lists the existing control planes too, although the
    // command names only the new machine.
    let grown = base_command.replace("--output demo", "--output grown");
    let (code, _, err) = run(&format!(
        "{grown} --control-planes cp1=10.0.0.1,cp2=10.0.0.2"
    ));
    assert_eq!(code, 0, "{err}");
    let (code, _, err) = run(&format!("{grown} --control-planes cp3=10.0.0.3"));
    assert_eq!(code, 0, "{err}");
    let last = std::fs::read_to_string(home.path().join("grown/cp3.yaml")).unwrap();
    let config = machine_config::parse_and_validate(last.as_bytes())
        .unwrap()
        .config;
    assert_eq!(config.control_plane_addresses().len(), 3, "{last}");
    // The configs may hold the last copy of the cluster's keys, so they must not be replaced.
    let demo = home.path().join("demo");
    let original = std::fs::read(demo.join("cp1.yaml")).unwrap();
    std::fs::rename(demo.join("secrets.yaml"), home.path().join("safe.yaml")).unwrap();
    for more in ["--control-planes cp1 --force", "--control-planes cp4"] {
        let (code, _, err) = run(&format!(
            "{base_command} --service-subnet 172.30.0.0/16 {more}"
        ));
        assert_eq!(code, 2, "{err}");
        assert!(err.contains("belongs to another cluster"), "{err}");
    }
    assert_eq!(std::fs::read(demo.join("cp1.yaml")).unwrap(), original);
    assert!(!demo.join("secrets.yaml").exists() && !demo.join("cp4.yaml").exists());
    // A manual edit can still make the configs disagree, which `validate` reports as a warning.
    let text = String::from_utf8(original).unwrap();
    let other = text.replace("172.30.0.0/16", "172.31.0.0/16");
    std::fs::write(
        demo.join("cp2.yaml"),
        other.replace("hostname: cp1", "hostname: cp2"),
    )
    .unwrap();
    let (code, _, err) = run("validate demo/cp1.yaml demo/cp2.yaml");
    assert_eq!(code, 0, "{err}");
    assert!(
        err.contains("serviceSubnet is 172.31.0.0/16 here, but 172.30.0.0/16 in"),
        "{err}"
    );
}

#[test]
fn gen_config_rejects_address_conflicts_and_warns_of_risky_addresses() {
    let home = home();
    let base_command = "gen config --name demo --no-context --force --control-planes";
    let three = "cp1=10.0.0.11,cp2=10.0.0.12,cp3=10.0.0.13";
    for (more, refused, expected) in [
        (
            "cp1=10.0.0.11,cp2=10.0.0.11 --endpoint api.example",
            true,
            "have the same address",
        ),
        (
            "cp1=10.0.0.11 --virtual-ip 10.0.0.11",
            true,
            "the same address as the virtual IP",
        ),
        (
            "cp1=10.0.0.11 --endpoint nowhere/",
            true,
            "must be host:port, not a URL",
        ),
        (
            "cp1=10.0.0.11 --endpoint api.example --workers w1=10.244.3.3",
            false,
            "the address 10.244.3.3 of machine w1 is inside 10.244.0.0/16, the subnet for pods",
        ),
        (
            "cp1=10.0.0.11 --endpoint api.example --workers w1 --pod-subnet 10.9.0.0/24",
            false,
            "it fits 1 nodes",
        ),
        (
            &format!("{three} --virtual-ip fd00::100"),
            false,
            "a different IP family",
        ),
        (
            &format!("{three} --endpoint 10.0.0.11:443"),
            false,
            "only on port 6443",
        ),
        (
            "cp1=10.0.0.11 --endpoint 10.0.0.11:443",
            false,
            "serves the Kubernetes API only on port 6443",
        ),
        (
            "cp1=10.0.0.11 --endpoint 127.0.0.1",
            false,
            "points each machine to itself",
        ),
        (
            "cp1=fd00::11 --endpoint fd00::11",
            false,
            "--service-subnet fd00:10:96::/112",
        ),
        // Machines behind forwarded ports may share an IP address, because it is not their own.
        (
            "cp1=127.0.0.1:1,cp2=127.0.0.1:2 --endpoint api.example",
            false,
            "wrote",
        ),
    ] {
        let text = format!("{base_command} {more}");
        let (code, _, err) = run(&home, &text.split(' ').collect::<Vec<_>>());
        assert!(
            (code != 0) == refused && err.contains(expected),
            "{more}: {code} {err}"
        );
        // Problems have no line numbers, because the user has never seen the generated config.
        let placed = |line: &str| line.starts_with(|c: char| c.is_ascii_digit());
        assert!(!err.lines().any(placed), "{err}");
    }
}
