//! Tests the options for programs that run `machinectl`, such as the Terraform provider.

use serde_json::Value;

use super::{FakeMode, Repository};

#[test]
fn base_dir_resolves_the_includes_of_a_generated_file() {
    let repo = Repository::new();
    repo.serve("cp1", "192.0.2.11", FakeMode::Credential);
    repo.serve("w1", "192.0.2.21", FakeMode::Credential);
    std::fs::create_dir(repo.path("tmp")).unwrap();
    std::fs::rename(repo.path("cluster.yaml"), repo.path("tmp/definition")).unwrap();
    let secrets = repo.decrypt("secrets.age");
    let diff = "diff -f tmp/definition --secrets -";
    let err = repo.run_with_input(diff, &secrets, 3).1;
    assert!(err.contains("tmp/patches/all.yaml"), "{err}");
    repo.run_with_input(&format!("{diff} --base-dir ."), &secrets, 0);
    let err = repo.run(&format!("{diff} --base-dir missing"), 2).1;
    assert!(err.contains("missing is not a directory"), "{err}");
}

#[test]
fn invalid_input_is_reported_as_json() {
    let repo = Repository::new();
    repo.write("patches/all.yaml", "machine:\n  sysctl: {}");
    for command in ["diff", "apply --yes"] {
        for (flags, code, expected) in [
            ("", 3, "patches/all.yaml:2:3"),
            (" --secrets missing.yaml", 2, "missing.yaml"),
        ] {
            let out = repo.run(&format!("{command} -o json{flags}"), code).0;
            let result: Value = serde_json::from_str(&out).unwrap();
            assert_eq!(result["error"]["code"], code);
            let message = result["error"]["message"].as_str().unwrap();
            assert!(message.contains(expected), "{out}");
        }
        assert_eq!(repo.run(command, 3).0, "");
    }
}

#[test]
fn kubeconfig_from_a_cluster_file_writes_no_context() {
    let repo = Repository::new();
    repo.serve("cp1", "192.0.2.11", FakeMode::Configured);
    let count_files = || std::fs::read_dir(repo.path(".")).unwrap().count();
    let (before, secrets) = (count_files(), repo.decrypt("secrets.age"));
    let (out, _) = repo.run_with_input("kubeconfig -f cluster.yaml --secrets - -o -", &secrets, 0);
    assert!(out.contains("client-key-data"), "{out}");
    assert_eq!(count_files(), before);
}

#[test]
fn kubeconfig_is_not_accepted_from_the_holder_of_an_enrolment_bundle() {
    let repo = Repository::new();
    repo.serve("cp1", "192.0.2.11", FakeMode::Credential);
    let err = repo.run("kubeconfig -f cluster.yaml -o -", 3).1;
    assert!(err.contains("has no config yet"), "{err}");
}

#[test]
fn seed_needs_only_the_secrets() {
    let repo = Repository::new();
    repo.run("gen seed w8 --secrets secrets.age", 2);
    repo.run("gen seed w8 --secrets secrets.age --no-cluster-file", 0);
    std::fs::remove_file(repo.path("cluster.yaml")).unwrap();
    repo.run("gen seed w9 --secrets secrets.age -f typo.yaml", 2);
    repo.run("gen seed w_9 --secrets secrets.age", 2);
    repo.run("gen seed w9 --secrets secrets.age", 0);
}

#[test]
fn seed_takes_only_a_valid_network_config() {
    const NETWORK: &str = "version: 1\nconfig:\n- {type: physical, name: eth0, subnets: [{type: static, address: 192.0.2.21/24}]}\n";
    let repo = Repository::new();
    repo.write("network", NETWORK.replace("/24", "/99"));
    repo.run("gen seed w1 --network-config network", 3);
    repo.write("network", NETWORK);
    repo.run("gen seed w1 --network-config network", 0);
    let image = std::fs::read(repo.path("w1-seed.iso")).unwrap();
    assert!(String::from_utf8_lossy(&image).contains(NETWORK));
}
