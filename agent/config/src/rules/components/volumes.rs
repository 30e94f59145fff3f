//! Validates the extra host path volumes of the control plane's pods.

use std::collections::BTreeSet;

use super::arg_files::is_os_provided_or_generated_path;
use super::args::ComponentKind;
use crate::document::VolumeSection;
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::types::{HostVolume, check_dns_label};

/// The volume names that the agent uses in its static pods, which extra volumes must not reuse.
pub const RESERVED_POD_VOLUME_NAMES: &[&str] = &[
    "k8s-certs",
    "ca-certs",
    "kubeconfig",
    "etcd-data",
    "etcd-certs",
    "flexvolume-dir",
    "usr",
];

/// Returns the mount paths of the agent's volumes in a component's pod. Kubernetes rejects a pod
/// with two volumes at one path.
const fn reserved_mount_paths(component: ComponentKind) -> &'static [&'static str] {
    const MANAGER_KUBECONFIG: &str = "/etc/kubernetes/controller-manager.conf";
    const SCHEDULER_KUBECONFIG: &str = "/etc/kubernetes/scheduler.conf";
    match component {
        ComponentKind::ApiServer => &["/usr", "/etc/kubernetes/pki", "/etc/ssl/certs"],
        ComponentKind::ControllerManager => &[
            "/usr",
            "/etc/kubernetes/pki",
            "/etc/ssl/certs",
            "/var/lib/kubelet/volumeplugins",
            MANAGER_KUBECONFIG,
        ],
        ComponentKind::Scheduler => &["/usr", SCHEDULER_KUBECONFIG],
        ComponentKind::Etcd => &["/usr", "/etc/kubernetes/pki/etcd", "/var/lib/etcd"],
        ComponentKind::Containerd | ComponentKind::Kubelet => &[],
    }
}

pub(super) fn validate_component_extra_volumes(
    sections: Vec<VolumeSection>,
    component: ComponentKind,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<HostVolume> {
    let mut names = BTreeSet::new();
    let mut mounts = BTreeSet::new();
    let mut volumes = Vec::with_capacity(sections.len());
    for (index, section) in sections.into_iter().enumerate() {
        let at = at.index(index);
        if let Err(error) = check_dns_label(&section.name) {
            report.reject_value(&at.key("name"), error);
        } else if RESERVED_POD_VOLUME_NAMES.contains(&section.name.as_str()) {
            let error = ValueError::new(
                "the name is reserved for a volume that the agent adds to the static pod",
            );
            report.reject_value(&at.key("name"), error.with_hint("choose another name"));
        } else if !names.insert(section.name.clone()) {
            let error = ValueError::new("another volume in extraVolumes has the same name");
            report.reject_value(&at.key("name"), error.with_hint("choose another name"));
        }
        for (key, path) in [
            ("hostPath", &section.host_path),
            ("mountPath", &section.mount_path),
        ] {
            if let Err(error) = check_absolute_path(path) {
                report.reject_value(&at.key(key), error);
            }
        }
        let host = std::path::Path::new(&section.host_path);
        if host.starts_with("/usr") && !is_os_provided_or_generated_path(host) {
            let error = ValueError::new(
                "the path does not exist on the machine, and /usr is read-only, so the volume cannot be mounted",
            );
            let hint = if section.host_path.contains("cert") {
                "to trust extra CA certificates, use machine.trustedCAs"
            } else {
                "use a directory under /var as the volume's hostPath"
            };
            report.reject_unless_stored_config(&at.key("hostPath"), error.with_hint(hint));
        }
        let mount = section.mount_path.trim_end_matches('/').to_owned();
        if reserved_mount_paths(component).contains(&mount.as_str()) {
            let error = ValueError::new("the agent already mounts a volume at this path");
            report.reject_value(&at.key("mountPath"), error.with_hint("choose another path"));
        } else if !mounts.insert(mount) {
            let error = ValueError::new("another volume in extraVolumes is mounted at this path");
            report.reject_value(&at.key("mountPath"), error.with_hint("choose another path"));
        }
        volumes.push(HostVolume {
            name: section.name,
            host_path: section.host_path,
            mount_path: section.mount_path,
            read_only: section.read_only,
            path_type: section.path_type,
        });
    }
    volumes
}

fn check_absolute_path(path: &str) -> Result<(), ValueError> {
    let has_dot_segment = path.split('/').any(|part| matches!(part, ".." | "."));
    if !path.starts_with('/')
        || has_dot_segment
        || path.len() > 4096
        || path.chars().any(char::is_control)
    {
        return Err(ValueError::new("must be an absolute path")
            .with_hint("start the volume path with /, and do not use . or .. in it"));
    }
    if path.contains(':') {
        return Err(ValueError::new(
            "the volume path must not contain a colon, which Kubernetes rejects",
        ));
    }
    if path.trim_end_matches('/').is_empty() {
        return Err(
            ValueError::new("the volume path must not be the root directory")
                .with_hint("use a subdirectory"),
        );
    }
    Ok(())
}
