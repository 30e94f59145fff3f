//! Checks the corpus of configs: which must be accepted, which must be rejected, and with which
//! errors.
//!
//! `UPDATE=1` rewrites the expected output; review the diff before committing it.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

use std::path::{Path, PathBuf};

use machine_config::{
    Role, json_schema, parse_and_validate, parse_secrets_file, parse_stored_config,
    reference_markdown,
};

fn corpus_files(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/documents")
        .join(folder);
    let entries = std::fs::read_dir(&folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries
        .filter(|path| path.extension().is_some_and(|e| e == "yaml"))
        .collect();
    files.sort();
    assert!(
        !files.is_empty(),
        "{} contains no YAML files",
        folder.display()
    );
    files
}

/// Compares `actual` with a golden file, or rewrites the file if `UPDATE` is set.
fn assert_golden(path: &Path, actual: &str) {
    if std::env::var_os("UPDATE").is_some() {
        #[allow(
            clippy::disallowed_methods,
            reason = "rewrites a golden file on request"
        )]
        std::fs::write(path, actual).unwrap();
    }
    let expected = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        expected == actual,
        "{} differs; with UPDATE=1 it would become:\n{actual}",
        path.display()
    );
}

#[test]
fn valid_example_configs_are_accepted() {
    for path in corpus_files("accepted") {
        if let Err(problems) = parse_and_validate(&std::fs::read(&path).unwrap()) {
            panic!("{}:\n{problems}", path.display());
        }
    }
}

#[test]
fn invalid_example_configs_are_rejected_with_the_expected_errors() {
    for path in corpus_files("refused") {
        let Err(problems) = parse_and_validate(&std::fs::read(&path).unwrap()) else {
            panic!("{} was accepted, but must be rejected", path.display());
        };
        assert_golden(&path.with_extension("problems"), &format!("{problems}\n"));
    }
}

/// A validation rule that was added after a release rejects new configs, but a machine that has
/// already stored such a config can still read it.
#[test]
fn configs_rejected_by_newer_validation_rules_still_parse_as_stored_configs() {
    for path in corpus_files("later") {
        let bytes = std::fs::read(&path).unwrap();
        let Err(problems) = parse_and_validate(&bytes) else {
            panic!("{} was accepted, but must be rejected", path.display());
        };
        assert_golden(&path.with_extension("problems"), &format!("{problems}\n"));
        parse_stored_config(&bytes).unwrap_or_else(|p| panic!("{}:\n{p}", path.display()));
    }
}

/// A config in a released format keeps its meaning, including the defaults of omitted fields.
#[test]
fn released_v1_configs_parse_to_the_same_settings_and_defaults() {
    for path in corpus_files("frozen/v1") {
        let bundle =
            parse_and_validate(&std::fs::read(&path).unwrap()).unwrap_or_else(|p| panic!("{p}"));
        assert_golden(
            &path.with_extension("meaning"),
            &format!("{:#?}\n", bundle.config),
        );
    }
}

#[test]
fn secrets_file_parses_as_secrets_but_not_as_a_machine_config() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/documents/secrets.yaml");
    let bytes = std::fs::read(path).unwrap();
    let secrets = parse_secrets_file(&bytes).unwrap();
    assert!(secrets.etcd_ca.is_some_and(|ca| ca.key.is_some()));
    let problems = parse_and_validate(&bytes).unwrap_err();
    assert!(
        problems
            .to_string()
            .contains("has no MachineConfig document"),
        "{problems}"
    );
}

#[test]
fn worker_config_error_lists_every_forbidden_private_key() {
    let path = "tests/documents/refused/worker-with-keys.yaml";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    let problems = parse_and_validate(&std::fs::read(path).unwrap())
        .unwrap_err()
        .to_string();
    for field in [
        "machineCA.key",
        "kubernetesCA.key",
        "etcdCA",
        "frontProxyCA",
        "serviceAccount",
    ] {
        assert!(
            problems.contains(&format!(" {field}: ")),
            "{field} in\n{problems}"
        );
    }
}

#[test]
fn full_example_config_parses_into_the_expected_fields() {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/documents/accepted/everything.yaml");
    let bundle = parse_and_validate(&std::fs::read(path).unwrap()).unwrap();
    let config = bundle.config;
    assert_eq!(config.role(), Role::ControlPlane);
    assert_eq!(
        config.control_plane_endpoint().url(),
        "https://[fd00:2::10]:8443"
    );
    assert_eq!(config.kubelet().extra_args[0].value, "2");
    assert_eq!(config.kubelet().extra_config["maxPods"], 64);
    assert_eq!(config.sysctls()["net.core.somaxconn"], "65535");
    assert_eq!(config.pod_subnets().len(), 2);
    assert_eq!(config.api_server().extra_args.len(), 4);
    assert_eq!(config.network().interfaces.len(), 3);
    assert!(!config.installs_coredns() && config.kube_proxy().enabled);
    assert_eq!(config.kube_proxy().mode, machine_config::ProxyMode::Ipvs);
    assert_eq!(config.kube_proxy().extra_config["ipvs"]["scheduler"], "lc");
}

#[test]
fn committed_json_schema_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("schema.json");
    assert_golden(&path, &format!("{:#}\n", json_schema()));
}

#[test]
fn committed_config_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/config-reference.md");
    assert_golden(&path, &reference_markdown());
}
