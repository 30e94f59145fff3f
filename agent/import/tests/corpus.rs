//! Checks the configs and reports that the importer produces for the corpus of kubeadm and Talos
//! documents.
//!
//! `UPDATE=1` rewrites the expected output; review the diff before committing it.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use std::path::Path;

use machine_config::{Role, read};
use machine_import::{Imported, Refused, Words, kubeadm, talos};
use support::{documents, imported, source, words};

/// Compares `actual` with a golden file, or rewrites the file if `UPDATE` is set.
fn expect(path: &Path, actual: &str) {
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
fn told(made: &Imported) -> String {
    let left = made.left.iter().map(|finding| format!("# {finding}\n"));
    let notes = made.notes.iter().map(|one| format!("# note: {one}\n"));
    left.chain(notes).collect()
}

fn listed(refused: &Refused) -> String {
    let each = refused.problems.iter();
    each.map(|finding| format!("{finding}\n")).collect()
}

#[test]
fn documents_become_these_configs() {
    for path in documents("accepted") {
        let imported =
            imported(&path).unwrap_or_else(|r| panic!("{}\n{}", path.display(), listed(&r)));
        read(imported.config.as_bytes()).unwrap_or_else(|p| panic!("{}\n{p}", path.display()));
        let told = told(&imported);
        expect(&path.with_extension("imported"), &(imported.config + &told));
    }
}

#[test]
fn talos_configs_become_these() {
    for path in documents("talos") {
        let text = std::fs::read_to_string(&path).unwrap();
        let name = path.file_name().unwrap().to_string_lossy();
        let words = Words {
            name: text.contains("type: worker").then(|| "home".to_owned()),
            ..words("")
        };
        let made = talos(&[source(&name, &text)], &words);
        let made = made.unwrap_or_else(|r| panic!("{}\n{}", path.display(), listed(&r)));
        read(made.config.as_bytes()).unwrap_or_else(|p| panic!("{}\n{p}", path.display()));
        let left = told(&made);
        assert!(
            !left.contains("c2VjcmV0") && !left.contains("abcdef"),
            "{left}"
        );
        expect(&path.with_extension("imported"), &(made.config + &left));
    }
    let twice = [
        source("a", "machine: {type: worker, token: a}\n"),
        source("b", "machine: {type: worker, token: b}\n"),
    ];
    let refused = listed(&talos(&twice, &words("")).unwrap_err());
    assert!(refused.contains("import one machine at a time"), "{refused}");
}

#[test]
fn what_makes_no_sense_is_refused_in_these_words() {
    for path in documents("refused") {
        let Err(refused) = imported(&path) else {
            panic!("{} was accepted, but must be rejected", path.display());
        };
        expect(&path.with_extension("problems"), &listed(&refused));
    }
}

#[test]
fn no_finding_repeats_a_token() {
    for path in documents("accepted") {
        for finding in imported(&path).unwrap().left {
            let text = finding.to_string();
            assert!(!text.contains("0123456789abcdef"), "{text}");
            assert!(!text.contains("11111111"), "{text}");
        }
    }
}

#[test]
fn documents_of_several_files_are_one_input() {
    let init = "apiVersion: kubeadm.k8s.io/v1beta3\nkind: InitConfiguration\n\
                nodeRegistration: {name: cp1, oops: 1}\n";
    let cluster = "apiVersion: kubeadm.k8s.io/v1beta3\nkind: ClusterConfiguration\n\
                   kubernetesVersion: v1.26.0\ncontrolPlaneEndpoint: api.example\nhm: 2\n";
    let words = Words {
        cluster_id: "0123456789abcdef".into(),
        ..Words::default()
    };
    let sources = [source("a.yaml", init), source("b.yaml", cluster)];
    let made = kubeadm(&sources, &words).unwrap();
    let bundle = read(made.config.as_bytes()).unwrap();
    assert_eq!(bundle.config.role(), Role::ControlPlane);
    assert_eq!(bundle.config.cluster_id(), "0123456789abcdef");
    let places: Vec<_> = made
        .left
        .iter()
        .map(|f| (f.file.as_str(), f.problem.line))
        .collect();
    assert_eq!(places, [("a.yaml", 3), ("b.yaml", 5)]);
    let again = [source("a.yaml", cluster), source("b.yaml", cluster)];
    let refused = listed(&kubeadm(&again, &words).unwrap_err());
    assert!(
        refused.starts_with("b.yaml:1:1 ClusterConfiguration: "),
        "{refused}"
    );
    assert!(refused.contains("a.yaml:1"), "{refused}");
}

#[test]
fn a_machine_of_a_cluster_that_is_there_joins_it() {
    let both = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n\
                nodeRegistration: {name: cp1}\n---\n\
                apiVersion: kubeadm.k8s.io/v1beta4\nkind: JoinConfiguration\n\
                nodeRegistration: {name: w1}\n";
    let cluster = "---\napiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n\
                   clusterName: demo\nkubernetesVersion: v1.36.2\ncontrolPlaneEndpoint: api.example\n\
                   networking: {podSubnet: 10.42.0.0/16}\n";
    let first = [source("a.yaml", both.to_owned() + cluster)];
    let first = kubeadm(&first, &words("")).unwrap();
    let config = read(first.config.as_bytes()).unwrap().config;
    assert_eq!(
        (config.hostname().as_str(), first.membership.joins),
        ("cp1", false)
    );

    let like = Some((
        "lab/cp1.yaml".to_owned(),
        machine_pki::Secret::new(first.config),
    ));
    let later = Words {
        like,
        ..words("# words: kubernetes_version=v1.37.1")
    };
    let later = kubeadm(&[source("a.yaml", both)], &later).unwrap();
    let joined = read(later.config.as_bytes()).unwrap().config;
    assert_eq!(
        (joined.hostname().as_str(), joined.role()),
        ("w1", Role::Worker)
    );
    assert_eq!(machine_config::disagreements(&config, &joined), []);
    assert_eq!(joined.configured_version().to_string(), "v1.37.1");
    assert!(later.membership.joins);
}

#[test]
fn files_that_are_brought_come_along() {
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
    let words = Words {
        files: files
            .map(|(path, text)| (path.to_owned(), text.to_owned()))
            .into(),
        ..words("# words: hostname=cp1 role=controlplane endpoint=10.0.0.10")
    };
    let made = kubeadm(&[source("in.yaml", text)], &words).unwrap();
    let config = read(made.config.as_bytes()).unwrap().config;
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
        made.left
            .iter()
            .all(|one| !one.to_string().contains("audit")),
        "{:?}",
        made.left
    );
    assert!(config.api_server().extra_volumes.is_empty());
}

#[test]
fn too_much_is_refused() {
    let words = words("");
    let many: String = (0..5_000).map(|n| format!("unknown{n}: 1\n")).collect();
    let head = "apiVersion: kubeadm.k8s.io/v1beta3\nkind: ClusterConfiguration\n";
    for text in [
        head.to_owned() + &many,
        head.to_owned() + "apiServer:\n  extraArgs:\n    " + &many.replace('\n', "\n    "),
        format!("{head}clusterName: {}\n", "x".repeat(2 << 20)),
        format!("{head}networking: {}", "[".repeat(5000)),
    ] {
        assert!(kubeadm(&[source("in.yaml", &text)], &words).is_err());
    }
}
