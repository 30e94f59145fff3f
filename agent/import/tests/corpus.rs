//! Checks the configs and reports that the importer produces for the corpus of kubeadm and Talos
//! documents.
//!
//! `UPDATE=1` rewrites the expected output; review the diff before committing it.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use std::path::Path;

use machine_config::{Role, parse_and_validate};
use machine_import::{ImportError, ImportOptions, ImportedConfig, import_kubeadm, import_talos};
use support::{corpus_files, import_file, input_file, parse_options};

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

/// Formats the skipped settings and the notes as YAML comments.
fn format_report(imported: &ImportedConfig) -> String {
    let skipped = imported
        .skipped
        .iter()
        .map(|finding| format!("# {finding}\n"));
    let notes = imported.notes.iter().map(|one| format!("# note: {one}\n"));
    skipped.chain(notes).collect()
}

fn format_errors(errors: &ImportError) -> String {
    let each = errors.problems.iter();
    each.map(|finding| format!("{finding}\n")).collect()
}

#[test]
fn kubeadm_examples_import_to_the_expected_configs() {
    for path in corpus_files("accepted") {
        let imported = import_file(&path)
            .unwrap_or_else(|r| panic!("{}\n{}", path.display(), format_errors(&r)));
        parse_and_validate(imported.config.as_bytes())
            .unwrap_or_else(|p| panic!("{}\n{p}", path.display()));
        let report = format_report(&imported);
        assert_golden(
            &path.with_extension("imported"),
            &(imported.config + &report),
        );
    }
}

#[test]
fn talos_examples_import_to_the_expected_configs() {
    for path in corpus_files("talos") {
        let text = std::fs::read_to_string(&path).unwrap();
        let name = path.file_name().unwrap().to_string_lossy();
        let options = ImportOptions {
            name: text.contains("type: worker").then(|| "home".to_owned()),
            ..parse_options("")
        };
        let imported = import_talos(&[input_file(&name, &text)], &options);
        let imported =
            imported.unwrap_or_else(|r| panic!("{}\n{}", path.display(), format_errors(&r)));
        parse_and_validate(imported.config.as_bytes())
            .unwrap_or_else(|p| panic!("{}\n{p}", path.display()));
        let skipped = format_report(&imported);
        assert!(
            !skipped.contains("c2VjcmV0") && !skipped.contains("abcdef"),
            "{skipped}"
        );
        assert_golden(
            &path.with_extension("imported"),
            &(imported.config + &skipped),
        );
    }
    let twice = [
        input_file("a", "machine: {type: worker, token: a}\n"),
        input_file("b", "machine: {type: worker, token: b}\n"),
    ];
    let errors = format_errors(&import_talos(&twice, &parse_options("")).unwrap_err());
    assert!(errors.contains("import one machine at a time"), "{errors}");
}

#[test]
fn invalid_kubeadm_examples_are_rejected_with_the_expected_errors() {
    for path in corpus_files("refused") {
        let Err(errors) = import_file(&path) else {
            panic!("{} was accepted, but must be rejected", path.display());
        };
        assert_golden(&path.with_extension("problems"), &format_errors(&errors));
    }
}

#[test]
fn import_report_never_contains_a_bootstrap_token() {
    for path in corpus_files("accepted") {
        for finding in import_file(&path).unwrap().skipped {
            let text = finding.to_string();
            assert!(!text.contains("0123456789abcdef"), "{text}");
            assert!(!text.contains("11111111"), "{text}");
        }
    }
}

#[test]
fn kubeadm_documents_from_several_files_are_imported_together() {
    let init = "apiVersion: kubeadm.k8s.io/v1beta3\nkind: InitConfiguration\n\
                nodeRegistration: {name: cp1, oops: 1}\n";
    let cluster = "apiVersion: kubeadm.k8s.io/v1beta3\nkind: ClusterConfiguration\n\
                   kubernetesVersion: v1.26.0\ncontrolPlaneEndpoint: api.example\nhm: 2\n";
    let options = ImportOptions {
        cluster_id: "0123456789abcdef".into(),
        ..ImportOptions::default()
    };
    let sources = [input_file("a.yaml", init), input_file("b.yaml", cluster)];
    let imported = import_kubeadm(&sources, &options).unwrap();
    let bundle = parse_and_validate(imported.config.as_bytes()).unwrap();
    assert_eq!(bundle.config.role(), Role::ControlPlane);
    assert_eq!(bundle.config.cluster_id(), "0123456789abcdef");
    let places: Vec<_> = imported
        .skipped
        .iter()
        .map(|f| (f.file.as_str(), f.problem.line))
        .collect();
    assert_eq!(places, [("a.yaml", 3), ("b.yaml", 5)]);
    let again = [input_file("a.yaml", cluster), input_file("b.yaml", cluster)];
    let errors = format_errors(&import_kubeadm(&again, &options).unwrap_err());
    assert!(
        errors.starts_with("b.yaml:1:1 ClusterConfiguration: "),
        "{errors}"
    );
    assert!(errors.contains("a.yaml:1"), "{errors}");
}

#[test]
fn machine_imported_into_an_existing_cluster_uses_the_join_configuration() {
    let both = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n\
                nodeRegistration: {name: cp1}\n---\n\
                apiVersion: kubeadm.k8s.io/v1beta4\nkind: JoinConfiguration\n\
                nodeRegistration: {name: w1}\n";
    let cluster = "---\napiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n\
                   clusterName: demo\nkubernetesVersion: v1.36.2\ncontrolPlaneEndpoint: api.example\n\
                   networking: {podSubnet: 10.42.0.0/16}\n";
    let first = [input_file("a.yaml", both.to_owned() + cluster)];
    let first = import_kubeadm(&first, &parse_options("")).unwrap();
    let config = parse_and_validate(first.config.as_bytes()).unwrap().config;
    assert_eq!(
        (config.hostname().as_str(), first.membership.joins),
        ("cp1", false)
    );

    let like = Some((
        "lab/cp1.yaml".to_owned(),
        machine_pki::Secret::new(first.config),
    ));
    let later = ImportOptions {
        existing_config: like,
        ..parse_options("# words: kubernetes_version=v1.37.1")
    };
    let later = import_kubeadm(&[input_file("a.yaml", both)], &later).unwrap();
    let joined = parse_and_validate(later.config.as_bytes()).unwrap().config;
    assert_eq!(
        (joined.hostname().as_str(), joined.role()),
        ("w1", Role::Worker)
    );
    assert_eq!(
        machine_config::mismatched_cluster_settings(&config, &joined),
        []
    );
    assert_eq!(
        joined.configured_kubernetes_version().to_string(),
        "v1.37.1"
    );
    assert!(later.membership.joins);
}

#[test]
fn files_passed_with_the_file_option_are_embedded_in_the_config() {
    let text = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: v1.37.1\n\
                apiServer:\n  extraArgs:\n\
                \x20   - {name: audit-policy-file, value: /etc/kubernetes/audit.yaml}\n\
                \x20   - {name: audit-log-path, value: '-'}\n\
                \x20   - {name: oidc-ca-file, value: /etc/ssl/own/sso.crt}\n  extraVolumes:\n\
                \x20   - {name: audit, hostPath: /etc/a, mountPath: /etc/kubernetes/audit.yaml, pathType: File}\n";
    let policy = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]\n";
    let files = [
        ("/etc/kubernetes/audit.yaml", policy),
        ("/etc/ssl/own/sso.crt", "a certificate\n"),
    ];
    let options = ImportOptions {
        files: files
            .map(|(path, text)| (path.to_owned(), text.to_owned()))
            .into(),
        ..parse_options("# words: hostname=cp1 role=controlplane endpoint=10.0.0.10")
    };
    let imported = import_kubeadm(&[input_file("in.yaml", text)], &options).unwrap();
    let config = parse_and_validate(imported.config.as_bytes())
        .unwrap()
        .config;
    let files = &config.api_server().files;
    assert_eq!(files["audit-policy-file.yaml"], policy);
    assert_eq!(files["sso.crt"], "a certificate\n");
    let args: Vec<_> = config
        .api_server()
        .extra_args
        .iter()
        .map(ToString::to_string)
        .collect();
    assert!(
        args.contains(&"--oidc-ca-file=/etc/kubernetes/files/sso.crt".to_owned()),
        "{args:?}"
    );
    assert!(
        imported
            .skipped
            .iter()
            .all(|one| !one.to_string().contains("audit")),
        "{:?}",
        imported.skipped
    );
    assert!(config.api_server().extra_volumes.is_empty());
}

#[test]
fn oversized_or_deeply_nested_kubeadm_input_is_rejected() {
    let options = parse_options("");
    let many: String = (0..5_000).map(|n| format!("unknown{n}: 1\n")).collect();
    let head = "apiVersion: kubeadm.k8s.io/v1beta3\nkind: ClusterConfiguration\n";
    for text in [
        head.to_owned() + &many,
        head.to_owned() + "apiServer:\n  extraArgs:\n    " + &many.replace('\n', "\n    "),
        format!("{head}clusterName: {}\n", "x".repeat(2 << 20)),
        format!("{head}networking: {}", "[".repeat(5000)),
    ] {
        assert!(import_kubeadm(&[input_file("in.yaml", &text)], &options).is_err());
    }
}
