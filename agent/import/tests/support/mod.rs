//! Shared inputs and helpers for the importer's tests.
#![allow(dead_code, reason = "each test crate uses only some of these helpers")]

use std::path::{Path, PathBuf};

use machine_config::Role;
use machine_import::{
    ImportError, ImportFinding, ImportOptions, ImportedConfig, InputFile, import_kubeadm,
};

/// Returns the YAML files in a directory under `tests/documents`, sorted by name.
pub fn corpus_files(folder: &str) -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/documents");
    let entries = std::fs::read_dir(root.join(folder)).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|e| e == "yaml"));
    files.sort();
    assert!(!files.is_empty(), "{folder} contains no YAML files");
    files
}

/// Creates an in-memory input file.
pub fn input_file(name: &str, text: impl AsRef<[u8]>) -> InputFile {
    InputFile {
        name: name.to_owned(),
        bytes: text.as_ref().to_vec(),
    }
}

/// Parses the import options from a line such as `# words: hostname=cp1 role=worker` in the input.
pub fn parse_options(text: &str) -> ImportOptions {
    let mut options = ImportOptions {
        cluster_id: "0123456789abcdef".to_owned(),
        ..ImportOptions::default()
    };
    let line = text.lines().find_map(|line| line.strip_prefix("# words: "));
    for word in line.unwrap_or_default().split_whitespace() {
        let (name, value) = word.split_once('=').unwrap();
        let field = match name {
            "name" => &mut options.name,
            "endpoint" => &mut options.endpoint,
            "hostname" => &mut options.hostname,
            "kubernetes_version" => &mut options.kubernetes_version,
            "image" => &mut options.image,
            "network_addon" => &mut options.network_addon,
            "role" => {
                let roles = [Role::ControlPlane, Role::Worker];
                options.role = roles.into_iter().find(|role| role.as_str() == value);
                continue;
            }
            other => panic!("unknown import option {other}"),
        };
        *field = Some(value.to_owned());
    }
    options
}

/// Imports a kubeadm file with the options from its `# words:` line.
pub fn import_file(path: &Path) -> Result<ImportedConfig, ImportError> {
    let bytes = std::fs::read(path).unwrap();
    let options = parse_options(&String::from_utf8_lossy(&bytes));
    let name = path.file_name().unwrap().to_string_lossy();
    import_kubeadm(&[input_file(&name, bytes)], &options)
}

/// Returns kubeadm documents for one control plane, with extra fields in `nodeRegistration` and in
/// the `ClusterConfiguration`.
pub fn control_plane_input(registration: &str, cluster: &str) -> String {
    format!(
        "apiVersion: kubeadm.k8s.io/v1beta3\nkind: InitConfiguration\nnodeRegistration: {{name: cp1, {registration}}}\n---\n\
         apiVersion: kubeadm.k8s.io/v1beta3\nkind: ClusterConfiguration\ncontrolPlaneEndpoint: api.example\n{cluster}\n"
    )
}

/// Formats the findings, one per line.
pub fn format_findings<'f>(findings: impl IntoIterator<Item = &'f ImportFinding>) -> String {
    let each = findings.into_iter();
    each.map(|finding| format!("{finding}\n")).collect()
}

/// Imports kubeadm documents, and returns the config and the report. Panics if the import fails.
#[track_caller]
pub fn import_ok(text: &str, options: &ImportOptions) -> (String, String) {
    let imported = import_kubeadm(&[input_file("in.yaml", text)], options);
    let imported =
        imported.unwrap_or_else(|error| panic!("{}\n{text}", format_findings(&error.problems)));
    (
        imported.config,
        format_findings(imported.skipped.iter().chain(&imported.notes)),
    )
}

/// Returns options that set the newest Kubernetes version, for inputs that specify none.
pub fn newest_version_options() -> ImportOptions {
    ImportOptions {
        kubernetes_version: Some("v1.37.3".to_owned()),
        ..parse_options("")
    }
}
