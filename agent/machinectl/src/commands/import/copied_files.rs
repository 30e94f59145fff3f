//! Reads the operator's copy of a kubeadm control plane's `/etc/kubernetes` and etcd certificates.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use machine_import::InputFile;
use machine_pki::Secret;

use crate::failure::Failure;
use crate::files;

pub(super) struct CopiedFiles<'a> {
    pub(super) pki: &'a Path,
    pub(super) manifests: &'a Path,
    /// The directory of etcd's CA on the old machine, and the copy from `--etcd-dir`.
    pub(super) etcd: Option<(PathBuf, &'a Path)>,
    /// The contents from `--file`, by path on the old machine.
    pub(super) provided: &'a BTreeMap<String, String>,
}

impl CopiedFiles<'_> {
    /// Like kubelet, reads every file of the manifest directory whose name does not start with a dot.
    pub(super) fn read_manifests(&self) -> Result<Vec<InputFile>, Failure> {
        let unreadable = |error: std::io::Error| {
            Failure::usage(format!(
                "cannot read {}: {}",
                self.manifests.display(),
                files::describe_io_error(&error)
            ))
            .with_next_step("pass your copy of /etc/kubernetes/manifests to --manifests")
        };
        let mut paths = Vec::new();
        for entry in std::fs::read_dir(self.manifests).map_err(unreadable)? {
            let entry = entry.map_err(unreadable)?;
            if !entry.file_name().to_string_lossy().starts_with('.') && entry.path().is_file() {
                paths.push(entry.path());
            }
        }
        paths.sort();
        super::read_sources(&paths)
    }

    /// Reads a file by its path on the old machine.
    pub(super) fn read(&self, path: &str) -> Result<Secret, String> {
        if let Some(text) = self.provided.get(path) {
            return Ok(Secret::new(text.clone()));
        }
        let local = self
            .local_path(Path::new(path))
            .ok_or("the file is outside /etc/kubernetes")?;
        // An absolute link in the copy would lead to a file of this computer.
        if local.read_link().is_ok_and(|target| target.is_absolute()) {
            return Err(format!(
                "{} is a symbolic link to a file on the old machine",
                local.display()
            ));
        }
        files::read_text(&local)
            .map(Secret::new)
            .map_err(|failure| failure.message)
    }

    fn local_path(&self, path: &Path) -> Option<PathBuf> {
        if path.components().any(|part| part == Component::ParentDir) {
            return None;
        }
        let in_etcd = self
            .etcd
            .as_ref()
            .and_then(|(original, copy)| Some(copy.join(path.strip_prefix(original).ok()?)));
        let Ok(below) = path.strip_prefix("/etc/kubernetes") else {
            return in_etcd;
        };
        let in_kubernetes = match below.strip_prefix("pki") {
            Ok(below) => self.pki.join(below),
            Err(_) => self.manifests.join("..").join(below),
        };
        // If etcd's directory is below /etc/kubernetes, its copy only adds files.
        let added = in_etcd.filter(|file| file.exists() && !in_kubernetes.exists());
        Some(added.unwrap_or(in_kubernetes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_in_the_copied_directories_map_to_the_copy() {
        let provided = BTreeMap::new();
        let copy = CopiedFiles {
            pki: Path::new("keys"),
            manifests: Path::new("old/manifests"),
            etcd: Some(("/etc/ssl/etcd/ssl".into(), Path::new("old/etcd"))),
            provided: &provided,
        };
        for (path, expected) in [
            ("/etc/kubernetes/pki/etcd/ca.key", Some("keys/etcd/ca.key")),
            (
                "/etc/kubernetes/audit.yaml",
                Some("old/manifests/../audit.yaml"),
            ),
            ("/etc/kubernetes/../audit.yaml", None),
            ("/srv/audit.yaml", None),
            ("/etc/ssl/etcd/ssl/ca-key.pem", Some("old/etcd/ca-key.pem")),
            ("/etc/ssl/etcd/ssl/../ca.pem", None),
        ] {
            assert_eq!(
                copy.local_path(Path::new(path)),
                expected.map(PathBuf::from)
            );
        }
    }
}
