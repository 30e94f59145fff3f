//! Renders the extra files that the config supplies to control plane components.
//!
//! The directory name contains a digest of the files. A component reads them only at startup, so a
//! changed file must change the manifest and restart the pod.

use machine_config::{COMPONENT_FILES_DIR, ComponentSettings, HostVolume, MachineConfig, PathType};
use sha2::{Digest, Sha256};

use super::KUBERNETES_DIR;
use crate::render::files::RenderedFile;

/// Returns the host directory of a component's files. Its name includes a digest of their names and
/// contents.
fn files_directory(name: &str, component: &ComponentSettings) -> String {
    let mut hash = Sha256::new();
    for (file, text) in &component.files {
        for part in [file, text] {
            hash.update(part.len().to_be_bytes());
            hash.update(part);
        }
    }
    let digest = data_encoding::HEXLOWER.encode(&hash.finalize()[..8]);
    format!("{KUBERNETES_DIR}/files/{name}-{digest}")
}

/// Returns the volume that mounts a component's extra files into its pod, or `None` if the
/// component has no files.
pub(super) fn extra_files_volume(name: &str, component: &ComponentSettings) -> Option<HostVolume> {
    (!component.files.is_empty()).then(|| HostVolume {
        name: "machined-files".to_owned(),
        host_path: files_directory(name, component),
        mount_path: COMPONENT_FILES_DIR.to_owned(),
        read_only: true,
        path_type: Some(PathType::Directory),
    })
}

/// Renders the extra files of the API server, controller manager and scheduler. Returns none on a
/// worker.
#[must_use]
pub fn render_component_files(config: &MachineConfig) -> Vec<RenderedFile> {
    if !config.role().is_control_plane() {
        return Vec::new();
    }
    let components = [
        ("kube-apiserver", config.api_server()),
        ("kube-controller-manager", config.controller_manager()),
        ("kube-scheduler", config.scheduler()),
    ];
    let files = components.iter().flat_map(|(name, component)| {
        let folder = files_directory(name, component);
        let file = move |(file, text): (&String, &String)| {
            RenderedFile::root_only(format!("{folder}/{file}"), text.as_str())
        };
        component.files.iter().map(file)
    });
    files.collect()
}
