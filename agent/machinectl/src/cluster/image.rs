//! The image that machines boot.

mod archive;

use std::path::{Path, PathBuf};

use machine_config::KubernetesVersion;

use crate::failure::Failure;
use crate::files;

pub(super) use archive::unpacked;

/// A folder with an image's parts.
#[derive(Clone, Debug)]
pub(super) struct Image {
    folder: PathBuf,
    /// The kernel arguments that belong to it.
    pub(super) arguments: String,
}

impl Image {
    /// Looks whether all parts are there.
    pub(super) fn open(folder: &Path) -> Result<Self, Failure> {
        let told = |what: String| {
            Failure::usage(format!("image {}: {what}", folder.display()))
                .next("build one with `just image` and name its folder, or name a file that `just archive` has made: --image IMAGE")
        };
        let folder = folder
            .canonicalize()
            .map_err(|error| told(files::plain(&error)))?;
        for part in ["vmlinuz", "initrd", "disk.raw", "cmdline"] {
            if !folder.join(part).is_file() {
                return Err(told(format!("it has no {part}")));
            }
        }
        let arguments = files::read_text(&folder.join("cmdline"))?.trim().to_owned();
        Ok(Self { folder, arguments })
    }

    /// Where its parts are.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The Kubernetes version of a cluster of this image: its newest, or the one of its own that is said, also by its minor alone.
    pub(super) fn kubernetes(&self, said: Option<&str>) -> Result<String, Failure> {
        let path = self.part("manifest");
        // An image of an earlier version does not say what it has.
        let manifest = if path.is_file() {
            files::read_text(&path)?
        } else {
            String::new()
        };
        let has: Vec<_> = manifest
            .lines()
            .filter_map(|line| line.split_once(' '))
            .filter(|(name, _)| matches!(*name, "kubernetes" | "older-kubernetes"))
            .map(|(_, version)| version.trim())
            .collect();
        let Some(said) = said else {
            let newest = KubernetesVersion::NEWEST.to_string();
            return Ok(has.first().map_or(newest, |&own| own.to_owned()));
        };
        let fits = |own: &&str| {
            *own == said || own.rsplit_once('.').is_some_and(|(minor, _)| minor == said)
        };
        if has.is_empty() || has.iter().any(fits) {
            return Ok(said.to_owned());
        }
        Err(Failure::usage(format!(
            "image {} runs Kubernetes {}, not {said}",
            self.folder.display(),
            has.join(" or ")
        ))
        .next("leave --kubernetes-version out, or name an image that has it"))
    }

    /// The path of a part.
    pub(super) fn part(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image_in(folder: &Path) -> Image {
        for part in ["vmlinuz", "initrd", "disk.raw", "cmdline"] {
            std::fs::File::create(folder.join(part)).unwrap();
        }
        Image::open(folder).unwrap()
    }

    #[test]
    fn a_cluster_may_begin_with_an_older_minor_of_its_image() {
        let folder = tempfile::tempdir().unwrap();
        let image = image_in(folder.path());
        let manifest =
            "kubernetes v1.37.3\netcd v3.7.4\nolder-kubernetes v1.36.8\nolder-etcd v3.6.9\n";
        let path = image.part("manifest");
        files::write(&path, manifest.as_bytes(), files::Access::Everyone).unwrap();
        assert_eq!(image.kubernetes(None).unwrap(), "v1.37.3");
        for said in ["v1.37.3", "v1.37", "v1.36.8", "v1.36"] {
            assert_eq!(image.kubernetes(Some(said)).unwrap(), said);
        }
        for said in ["v1.35", "v1.36.7", "v1.3", "v1", "1.36", "v3.6", ""] {
            let refused = image.kubernetes(Some(said)).unwrap_err().message;
            let expected = format!("runs Kubernetes v1.37.3 or v1.36.8, not {said}");
            assert!(refused.ends_with(&expected), "{refused}");
        }
    }

    #[test]
    fn a_cluster_gets_the_kubernetes_that_its_image_has() {
        let folder = tempfile::tempdir().unwrap();
        let image = image_in(folder.path());
        let newest = KubernetesVersion::NEWEST.to_string();
        assert_eq!(image.kubernetes(None).unwrap(), newest);
        assert_eq!(image.kubernetes(Some("v1.20.2")).unwrap(), "v1.20.2");

        let manifest = "kubernetes v1.36.8\nusr 300M, hash tree 3M\n";
        let path = folder.path().join("manifest");
        files::write(&path, manifest.as_bytes(), files::Access::Everyone).unwrap();
        assert_eq!(image.kubernetes(None).unwrap(), "v1.36.8");
        assert_eq!(image.kubernetes(Some("v1.36.8")).unwrap(), "v1.36.8");
        let refused = image.kubernetes(Some("v1.37.3")).unwrap_err();
        assert!(
            refused
                .message
                .ends_with("runs Kubernetes v1.36.8, not v1.37.3"),
            "{}",
            refused.message
        );
    }
}
