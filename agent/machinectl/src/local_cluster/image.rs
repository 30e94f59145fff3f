//! The node image from which a local cluster's virtual machines boot.

mod archive;

use std::path::{Path, PathBuf};

use machine_config::{Architecture, KubernetesVersion};

use super::emulator::Emulator;
use crate::failure::Failure;
use crate::files;

pub(super) use archive::fetch_and_unpack_if_needed;

/// A directory with the files of a node image: `vmlinuz`, `initrd`, `disk.raw` and `cmdline`.
#[derive(Clone, Debug)]
pub(super) struct NodeImageDirectory {
    folder: PathBuf,
    /// The kernel command line, from the image's `cmdline` file.
    pub(super) kernel_cmdline: String,
    /// The QEMU settings for the architecture of the image's kernel.
    pub(super) emulator: Emulator,
}

impl NodeImageDirectory {
    /// Opens the image in `folder`, and checks that all required files exist.
    pub(super) fn open(folder: &Path) -> Result<Self, Failure> {
        let unusable = |reason: String| {
            Failure::usage(format!(
                "cannot use node image {}: {reason}",
                folder.display()
            ))
            .with_next_step(
                "build an image with `just image` and pass its directory, or pass an archive from \
                 `just archive`: --image IMAGE",
            )
        };
        let folder = folder
            .canonicalize()
            .map_err(|error| unusable(files::describe_io_error(&error)))?;
        for file_name in ["vmlinuz", "initrd", "disk.raw", "cmdline"] {
            if !folder.join(file_name).is_file() {
                return Err(unusable(format!(
                    "the image directory lacks the required file {file_name}"
                )));
            }
        }
        let arguments = files::read_text(&folder.join("cmdline"))?.trim().to_owned();
        let architecture = match machine_kvm::is_arm64_kernel(&folder.join("vmlinuz")) {
            Ok(true) => Architecture::Arm64,
            Ok(false) => Architecture::X86_64,
            Err(error) => {
                let reason = files::describe_io_error(&error);
                return Err(unusable(format!("cannot read vmlinuz: {reason}")));
            }
        };
        Ok(Self {
            folder,
            kernel_cmdline: arguments,
            emulator: Emulator::for_this_host(architecture),
        })
    }

    /// Returns the image's directory.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the Kubernetes version for a new cluster: `requested` if the image includes it, or
    /// by default the image's newest. `requested` may be a full version or a minor version.
    pub(super) fn select_kubernetes_version(
        &self,
        requested: Option<&str>,
    ) -> Result<String, Failure> {
        let path = self.file_path("manifest");
        // Older images have no manifest that lists their versions.
        let manifest = if path.is_file() {
            files::read_text(&path)?
        } else {
            String::new()
        };
        let included: Vec<_> = manifest
            .lines()
            .filter_map(|line| line.split_once(' '))
            .filter(|(name, _)| matches!(*name, "kubernetes" | "older-kubernetes"))
            .map(|(_, version)| version.trim())
            .collect();
        let Some(requested) = requested else {
            let newest = KubernetesVersion::NEWEST.to_string();
            return Ok(included.first().map_or(newest, |&own| own.to_owned()));
        };
        let is_match = |own: &&str| {
            *own == requested
                || own
                    .rsplit_once('.')
                    .is_some_and(|(minor, _)| minor == requested)
        };
        if included.is_empty() || included.iter().any(is_match) {
            return Ok(requested.to_owned());
        }
        Err(Failure::usage(format!(
            "node image {} includes Kubernetes {}, not {requested}",
            self.folder.display(),
            included.join(" or ")
        ))
        .with_next_step(
            "omit --kubernetes-version, or use a node image that includes the requested \
             Kubernetes version",
        ))
    }

    /// Returns the path of the file `name` in the image's directory.
    pub(super) fn file_path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image_in(folder: &Path) -> NodeImageDirectory {
        for part in ["vmlinuz", "initrd", "disk.raw", "cmdline"] {
            std::fs::File::create(folder.join(part)).unwrap();
        }
        NodeImageDirectory::open(folder).unwrap()
    }

    #[test]
    fn requested_kubernetes_version_must_match_one_of_the_two_in_the_image_manifest() {
        let folder = tempfile::tempdir().unwrap();
        let image = image_in(folder.path());
        let manifest =
            "kubernetes v1.37.3\netcd v3.7.4\nolder-kubernetes v1.36.8\nolder-etcd v3.6.9\n";
        let path = image.file_path("manifest");
        files::write_atomically(&path, manifest.as_bytes(), files::FilePermissions::Everyone)
            .unwrap();
        assert_eq!(image.select_kubernetes_version(None).unwrap(), "v1.37.3");
        for version in ["v1.37.3", "v1.37", "v1.36.8", "v1.36"] {
            assert_eq!(
                image.select_kubernetes_version(Some(version)).unwrap(),
                version
            );
        }
        for version in ["v1.35", "v1.36.7", "v1.3", "v1", "1.36", "v3.6", ""] {
            let refused = image
                .select_kubernetes_version(Some(version))
                .unwrap_err()
                .message;
            let expected = format!("includes Kubernetes v1.37.3 or v1.36.8, not {version}");
            assert!(refused.ends_with(&expected), "{refused}");
        }
    }

    #[test]
    fn kubernetes_version_defaults_to_the_version_in_the_image() {
        let folder = tempfile::tempdir().unwrap();
        let image = image_in(folder.path());
        let newest = KubernetesVersion::NEWEST.to_string();
        assert_eq!(image.select_kubernetes_version(None).unwrap(), newest);
        assert_eq!(
            image.select_kubernetes_version(Some("v1.20.2")).unwrap(),
            "v1.20.2"
        );

        let manifest = "kubernetes v1.36.8\nusr 300M, hash tree 3M\n";
        let path = folder.path().join("manifest");
        files::write_atomically(&path, manifest.as_bytes(), files::FilePermissions::Everyone)
            .unwrap();
        assert_eq!(image.select_kubernetes_version(None).unwrap(), "v1.36.8");
        assert_eq!(
            image.select_kubernetes_version(Some("v1.36.8")).unwrap(),
            "v1.36.8"
        );
        let refused = image
            .select_kubernetes_version(Some("v1.37.3"))
            .unwrap_err();
        assert!(
            refused
                .message
                .ends_with("includes Kubernetes v1.36.8, not v1.37.3"),
            "{}",
            refused.message
        );
    }
}
