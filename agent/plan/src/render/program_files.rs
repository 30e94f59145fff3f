//! Renders the extra files that the config supplies to control plane components.
//!
//! The directory name contains a digest of the files. A component reads them only at startup, so a
//! changed file must change the manifest and restart the pod.

use machine_config::{Component, HostVolume, MachineConfig, PROGRAM_FILES, PathType};
use sha2::{Digest, Sha256};

use super::KUBERNETES;
use crate::files::RenderedFile;

/// Returns the host directory of a component's files. Its name includes a digest of their names and
/// contents.
fn folder(name: &str, component: &Component) -> String {
    let mut hash = Sha256::new();
    for (file, text) in &component.files {
        for part in [file, text] {
            hash.update(part.len().to_be_bytes());
            hash.update(part);
        }
    }
    let digest = data_encoding::HEXLOWER.encode(&hash.finalize()[..8]);
    format!("{KUBERNETES}/files/{name}-{digest}")
}

/// Returns the volume that mounts a component's extra files into its pod, or `None` if the
/// component has no files.
pub(super) fn mounted(name: &str, component: &Component) -> Option<HostVolume> {
    (!component.files.is_empty()).then(|| HostVolume {
        name: "machined-files".to_owned(),
        host_path: folder(name, component),
        mount_path: PROGRAM_FILES.to_owned(),
        read_only: true,
        path_type: Some(PathType::Directory),
    })
}

/// Renders the extra files of the API server, controller manager and scheduler. Returns none on a
/// worker.
#[must_use]
pub fn program_files(config: &MachineConfig) -> Vec<RenderedFile> {
    if !config.role().is_control_plane() {
        return Vec::new();
    }
    let programs = [
        ("kube-apiserver", config.api_server()),
        ("kube-controller-manager", config.controller_manager()),
        ("kube-scheduler", config.scheduler()),
    ];
    let files = programs.iter().flat_map(|(name, component)| {
        let folder = folder(name, component);
        let file = move |(file, text): (&String, &String)| {
            RenderedFile::private(format!("{folder}/{file}"), text.as_str())
        };
        component.files.iter().map(file)
    });
    files.collect()
}
