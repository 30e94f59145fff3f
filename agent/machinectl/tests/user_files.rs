//! Tests how machinectl handles hand-written configs, other tools' files and URLs. No machine is
//! needed.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a panic is how a test reports failure"
)]

mod common;

use tempfile::TempDir;

fn home() -> TempDir {
    let home = tempfile::tempdir().unwrap();
    run_ok(
        &home,
        "gen config --name demo --endpoint 192.0.2.10 --control-planes cp1 --no-context",
    );
    home
}

/// Runs machinectl and returns its exit code, standard output and standard error.
fn run(home: &TempDir, args: &str) -> (i32, String, String) {
    common::run_and_capture(common::at_home(home.path()).args(args.split_whitespace()))
}

fn run_ok(home: &TempDir, args: &str) -> (String, String) {
    let (code, out, err) = run(home, args);
    assert_eq!(code, 0, "{args}: {err}");
    (out, err)
}

#[test]
fn worker_rendered_with_a_secrets_file_gets_proxy_credentials_and_at_most_one_key() {
    let home = home();
    let id = std::fs::read_to_string(home.path().join("demo/cp1.yaml")).unwrap();
    let id = id.lines().find(|line| line.starts_with("  id: ")).unwrap();
    let worker = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  role: worker\n  hostname: w1\n  \
         proxy: {{https: \"http://proxy.example:8080\"}}\ncluster:\n  name: demo\n{id}\n  \
         controlPlaneEndpoint: 192.0.2.10:6443\n  kubernetesVersion: v1.37.3\n"
    );
    std::fs::write(home.path().join("w1.yaml"), &worker).unwrap();
    let wrong = worker.replace("http://proxy", "http://u:p@proxy");
    std::fs::write(home.path().join("wrong.yaml"), wrong).unwrap();
    let args_text = "validate wrong.yaml --secrets demo/secrets.yaml";
    let (code, _, stderr) = run(&home, args_text);
    assert!(
        code == 3 && stderr.contains("wrong.yaml: 1 problem"),
        "{stderr}"
    );
    let secrets = home.path().join("demo/secrets.yaml");
    let text = std::fs::read_to_string(&secrets).unwrap();
    std::fs::write(
        &secrets,
        text + "proxy: {username: nodes, password: 'a%b'}\n",
    )
    .unwrap();
    let (valid, _) = run_ok(&home, "validate w1.yaml --secrets demo/secrets.yaml");
    assert!(
        valid.contains("worker w1 of cluster demo") && valid.contains("with secrets"),
        "{valid}"
    );
    let args_text =
        "render w1.yaml --secrets demo/secrets.yaml --node-ip 192.0.2.21 --show-secrets";
    let (files, _) = run_ok(&home, args_text);
    assert!(files.contains("nodes:a%25b@proxy.example"), "{files}");
    let keys = files.matches("BEGIN PRIVATE").count();
    assert!(keys <= 1, "{keys} keys on a worker");
}

#[test]
fn validate_rejects_scripts_netplan_templates_and_talhelper_files_naming_the_type() {
    let home = home();
    for (text, what) in [
        ("#!/bin/bash\napt-get update\n", "is a script"),
        (
            "network: {version: 2, wifis: {wlan0: {dhcp4: true}}}\n",
            "is a netplan or cloud-init network config",
        ),
        (
            "machine:\n  hostname: {{ name }}\n",
            "is an unrendered template, not valid YAML",
        ),
        (
            "clusterName: a\nnodes: []\n",
            "is a talhelper cluster config",
        ),
    ] {
        std::fs::write(home.path().join("file.yaml"), text).unwrap();
        let (code, _, stderr) = run(&home, "validate file.yaml");
        assert!(code == 3 && stderr.contains(what), "{text}: {stderr}");
    }
}

#[test]
fn url_as_endpoint_is_rejected_with_the_host_and_port_to_use() {
    let home = home();
    let args_text = "gen config --name a --control-planes cp1 --no-context --endpoint";
    for (url, right) in [
        ("https://192.0.2.3:6443/", "write 192.0.2.3:6443"),
        ("https://[2001:db8::1]:6443", "write [2001:db8::1]:6443"),
        (
            "https://api.example",
            "write the endpoint as api.example:6443, or use port 443",
        ),
    ] {
        let (code, _, stderr) = run(&home, &format!("{args_text} {url}"));
        assert!(code != 0 && stderr.contains(right), "{url}: {stderr}");
    }
}

#[test]
fn talos_import_merges_patches_and_stores_the_proxy_password_without_printing_it() {
    let home = home();
    let config = "machine:\n  type: controlplane\n  token: abcdef.0123456789abcdef\n  network: {hostname: cp1}\n  \
                  env: {https_proxy: 'http://u:hidden1@192.0.2.8:8080/'}\n\
                  cluster:\n  clusterName: home\n  controlPlane: {endpoint: \"https://192.0.2.11:6443\"}\n";
    let patch = "machine:\n  network: {hostname: cp2}\n";
    for (name, text) in [("config.yaml", config), ("patch.yaml", patch)] {
        std::fs::write(home.path().join(name), text).unwrap();
    }
    let (_, stderr) = run_ok(&home, "import talos config.yaml patch.yaml -o home");
    assert!(
        stderr.contains("wrote home/cp2.yaml") && !stderr.contains("hidden1"),
        "{stderr}"
    );
    let read = |name: &str| std::fs::read_to_string(home.path().join("home").join(name)).unwrap();
    for name in ["cp2.yaml", "secrets.yaml"] {
        assert!(read(name).contains("password: hidden1"), "{name}");
    }
    // An existing secrets file is not modified.
    std::fs::write(
        home.path().join("other.yaml"),
        config.replace("hidden1", "hidden2"),
    )
    .unwrap();
    let (_, stderr) = run_ok(&home, "import talos other.yaml -o home");
    assert!(
        !stderr.contains("hidden") && read("secrets.yaml").contains("hidden1"),
        "{stderr}"
    );
    assert!(
        read("cp1.yaml").contains("hidden1"),
        "all machines of a cluster share the proxy credentials"
    );
}
