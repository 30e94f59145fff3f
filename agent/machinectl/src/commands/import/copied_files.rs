//! Reads the operator's copy of a kubeadm control plane's `/etc/kubernetes`.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use machine_import::InputFile;
use machine_pki::Secret;

use crate::failure::Failure;
use crate::files;

pub(super) struct CopiedFiles<'a> {
    pub(super) pki: &'a Path,
    pub(super) manifests: &'a Path,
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
        let below = path.strip_prefix("/etc/kubernetes").ok()?;
        if below.components().any(|part| part == Component::ParentDir) {
            return None;
        }
        Some(match below.strip_prefix("pki") {
            Ok(below) => self.pki.join(below),
            Err(_) => self.manifests.join("..").join(below),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_below_etc_kubernetes_map_to_the_copy() {
        let provided = BTreeMap::new();
        let copy = CopiedFiles {
            pki: Path::new("keys"),
            manifests: Path::new("old/manifests"),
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
        ] {
            assert_eq!(
                copy.local_path(Path::new(path)),
                expected.map(PathBuf::from)
            );
        }
    }
}
