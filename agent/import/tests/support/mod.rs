//! Shared inputs and helpers for the importer's tests.
#![allow(dead_code, reason = "each test crate uses only some of these helpers")]

use std::path::{Path, PathBuf};

use machine_config::Role;
use machine_import::{Finding, Imported, Refused, Source, Words, kubeadm};

/// Returns the YAML files in a directory under `tests/documents`, sorted by name.
pub fn documents(folder: &str) -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/documents");
    let entries = std::fs::read_dir(root.join(folder)).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|e| e == "yaml"));
    files.sort();
    assert!(!files.is_empty(), "{folder} contains no YAML files");
    files
}

/// Creates an in-memory input file.
pub fn source(name: &str, text: impl AsRef<[u8]>) -> Source {
    Source {
        name: name.to_owned(),
        bytes: text.as_ref().to_vec(),
    }
}

/// Parses the import options from a line such as `# words: hostname=cp1 role=worker` in the input.
pub fn words(text: &str) -> Words {
    let mut words = Words {
        cluster_id: "0123456789abcdef".to_owned(),
        ..Words::default()
    };
    let line = text.lines().find_map(|line| line.strip_prefix("# words: "));
    for word in line.unwrap_or_default().split_whitespace() {
        let (name, value) = word.split_once('=').unwrap();
        let field = match name {
            "name" => &mut words.name,
            "endpoint" => &mut words.endpoint,
            "hostname" => &mut words.hostname,
            "kubernetes_version" => &mut words.kubernetes_version,
            "image" => &mut words.image,
            "network_addon" => &mut words.network_addon,
            "role" => {
                let roles = [Role::ControlPlane, Role::Worker];
                words.role = roles.into_iter().find(|role| role.as_str() == value);
                continue;
            }
            other => panic!("unknown import option {other}"),
        };
        *field = Some(value.to_owned());
    }
    words
}

/// Imports a kubeadm file with the options from its `# words:` line.
pub fn imported(path: &Path) -> Result<Imported, Refused> {
    let bytes = std::fs::read(path).unwrap();
    let words = words(&String::from_utf8_lossy(&bytes));
    let name = path.file_name().unwrap().to_string_lossy();
    kubeadm(&[source(&name, bytes)], &words)
}

/// Returns kubeadm documents for one control plane, with extra fields in `nodeRegistration` and in
/// the `ClusterConfiguration`.
pub fn machine(registration: &str, cluster: &str) -> String {
    format!(
        "apiVersion: kubeadm.k8s.io/v1beta3\nkind: InitConfiguration\nnodeRegistration: {{name: cp1, {registration}}}\n---\n\
         apiVersion: kubeadm.k8s.io/v1beta3\nkind: ClusterConfiguration\ncontrolPlaneEndpoint: api.example\n{cluster}\n"
    )
}

/// Formats the findings, one per line.
pub fn lines<'f>(findings: impl IntoIterator<Item = &'f Finding>) -> String {
    let each = findings.into_iter();
    each.map(|finding| format!("{finding}\n")).collect()
}

/// Imports kubeadm documents, and returns the config and the report. Panics if the import fails.
#[track_caller]
pub fn made(text: &str, words: &Words) -> (String, String) {
    let made = kubeadm(&[source("in.yaml", text)], words);
    let made = made.unwrap_or_else(|refused| panic!("{}\n{text}", lines(&refused.problems)));
    (made.config, lines(made.left.iter().chain(&made.notes)))
}

/// Returns options that set the newest Kubernetes version, for inputs that specify none.
pub fn newest() -> Words {
    Words {
        kubernetes_version: Some("v1.37.3".to_owned()),
        ..words("")
    }
}
