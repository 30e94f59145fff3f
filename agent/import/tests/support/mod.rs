//! Inputs of the tests about kubeadm's documents.
#![allow(dead_code, reason = "each test uses some of it")]

use std::path::{Path, PathBuf};

use machine_config::Role;
use machine_import::{Finding, Imported, Refused, Source, Words, kubeadm};

/// The documents of a folder below `tests/documents`.
pub fn documents(folder: &str) -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/documents");
    let entries = std::fs::read_dir(root.join(folder)).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|e| e == "yaml"));
    files.sort();
    assert!(!files.is_empty(), "{folder} holds no documents");
    files
}

/// One input.
pub fn source(name: &str, text: impl AsRef<[u8]>) -> Source {
    Source {
        name: name.to_owned(),
        bytes: text.as_ref().to_vec(),
    }
}

/// What a line such as `# words: hostname=cp1 role=worker` of the input says.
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
            other => panic!("{other} is no word"),
        };
        *field = Some(value.to_owned());
    }
    words
}

/// What becomes of a file.
pub fn imported(path: &Path) -> Result<Imported, Refused> {
    let bytes = std::fs::read(path).unwrap();
    let words = words(&String::from_utf8_lossy(&bytes));
    let name = path.file_name().unwrap().to_string_lossy();
    kubeadm(&[source(&name, bytes)], &words)
}

/// One control plane machine: more in `nodeRegistration`, and more in the `ClusterConfiguration`.
pub fn machine(registration: &str, cluster: &str) -> String {
    format!(
        "apiVersion: kubeadm.k8s.io/v1beta3\nkind: InitConfiguration\nnodeRegistration: {{name: cp1, {registration}}}\n---\n\
         apiVersion: kubeadm.k8s.io/v1beta3\nkind: ClusterConfiguration\ncontrolPlaneEndpoint: api.example\n{cluster}\n"
    )
}

/// Each on its line.
pub fn lines<'f>(findings: impl IntoIterator<Item = &'f Finding>) -> String {
    let each = findings.into_iter();
    each.map(|finding| format!("{finding}\n")).collect()
}

/// The config, and what is told.
#[track_caller]
pub fn made(text: &str, words: &Words) -> (String, String) {
    let made = kubeadm(&[source("in.yaml", text)], words);
    let made = made.unwrap_or_else(|refused| panic!("{}\n{text}", lines(&refused.problems)));
    (made.config, lines(made.left.iter().chain(&made.notes)))
}

/// What a file leaves open.
pub fn newest() -> Words {
    Words {
        kubernetes_version: Some("v1.37.3".to_owned()),
        ..words("")
    }
}
