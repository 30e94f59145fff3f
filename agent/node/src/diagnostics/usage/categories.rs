//! Assigns the paths below `/var` to usage categories, and to pods if possible.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use crate::diagnostics::mounts::Mount;
use crate::diagnostics::owners::{PodNames, parse_log_directory_name};

/// The directories whose entries are separate items. The same holds for their ancestors.
const SPLIT_DIRECTORIES: [&str; 10] = [
    "host/home",
    "host/mnt",
    "host/opt/local-path-provisioner",
    "host/srv",
    "lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots",
    "lib/kubelet/pods",
    "lib/longhorn/replicas",
    "lib/machined",
    "log",
    "mnt",
];

/// Each directory's category. The first match applies.
const CATEGORIES: [(&str, &str); 8] = [
    ("lib/containerd", "images"),
    ("lib/kubelet/pods", "pod-volumes"),
    ("lib/etcd", "etcd"),
    ("lib/machined/backups", "etcd-backups"),
    ("lib/machined", "agent"),
    ("log", "system-logs"),
    ("host", "host-paths"),
    ("mnt", "host-paths"),
];

pub(super) struct Classifier {
    var: PathBuf,
    pod_logs: PathBuf,
    pods: PodNames,
    /// The ID of each running container, by the directory of its writable snapshot.
    containers: HashMap<PathBuf, String>,
}

impl Classifier {
    pub(super) fn new(var: &Path, pod_logs: &Path, mounts: &[Mount]) -> Self {
        // containerd mounts a container's root at `…/ID/rootfs`, with the upper directory `SNAPSHOT/fs`.
        let containers = mounts
            .iter()
            .filter(|mount| mount.path.ends_with("rootfs"))
            .filter_map(|mount| {
                let id = mount.path.parent()?.file_name()?.to_str()?.to_owned();
                Some((mount.upper_directory.as_ref()?.parent()?.to_owned(), id))
            });
        Self {
            var: var.to_owned(),
            pod_logs: pod_logs.to_owned(),
            pods: PodNames::read(pod_logs),
            containers: containers.collect(),
        }
    }

    /// Whether each entry of this directory is a separate item.
    pub(super) fn is_split(&self, directory: &Path) -> bool {
        self.pod_logs.starts_with(directory)
            || SPLIT_DIRECTORIES
                .iter()
                .any(|split| self.var.join(split).starts_with(directory))
    }

    /// Returns an item's category and name. Items with the same name are added up.
    pub(super) fn classify(&self, item: &Path) -> (&'static str, String) {
        let (path, file_name) = (
            item.display().to_string(),
            item.file_name().unwrap_or_default().to_string_lossy(),
        );
        if let Some(container) = self.containers.get(item) {
            return ("container-layers", container.clone());
        }
        if item.starts_with(&self.pod_logs) {
            return (
                "pod-logs",
                parse_log_directory_name(&file_name).map_or(path, |(pod, _)| pod),
            );
        }
        match CATEGORIES
            .into_iter()
            .find(|(directory, _)| item.starts_with(self.var.join(directory)))
        {
            Some((directory, category @ "images")) => {
                (category, self.var.join(directory).display().to_string())
            }
            Some((_, category @ "pod-volumes")) => (
                category,
                self.pods.by_uid(&file_name).map_or(path, str::to_owned),
            ),
            // Pods see `/var/host/opt` as `/opt`.
            Some(("host", category)) => {
                let mounted_at = item.strip_prefix(self.var.join("host"));
                (
                    category,
                    mounted_at.map_or(path, |path| format!("/{}", path.display())),
                )
            }
            Some((_, category)) => (category, path),
            None => ("other", path),
        }
    }
}
