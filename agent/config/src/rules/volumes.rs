//! Validates the extra host path volumes of the control plane's pods.

use std::collections::BTreeSet;

use super::args::Program;
use super::files::is_there;
use crate::document::VolumeSection;
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{HostVolume, check_label};

/// The volume names that the agent uses in its static pods, which extra volumes must not reuse.
pub const OWN_VOLUMES: &[&str] = &[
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
const fn own_mounts(program: Program) -> &'static [&'static str] {
    const MANAGER: &str = "/etc/kubernetes/controller-manager.conf";
    const SCHEDULER: &str = "/etc/kubernetes/scheduler.conf";
    match program {
        Program::ApiServer => &["/usr", "/etc/kubernetes/pki", "/etc/ssl/certs"],
        Program::ControllerManager => &[
            "/usr",
            "/etc/kubernetes/pki",
            "/etc/ssl/certs",
            "/var/lib/kubelet/volumeplugins",
            MANAGER,
        ],
        Program::Scheduler => &["/usr", SCHEDULER],
        Program::Etcd => &["/usr", "/etc/kubernetes/pki/etcd", "/var/lib/etcd"],
        Program::Containerd | Program::Kubelet => &[],
    }
}

pub(super) fn judge(
    sections: Vec<VolumeSection>,
    program: Program,
    at: &Path,
    report: &mut Report<'_>,
) -> Vec<HostVolume> {
    let mut names = BTreeSet::new();
    let mut mounts = BTreeSet::new();
    let mut volumes = Vec::with_capacity(sections.len());
    for (index, section) in sections.into_iter().enumerate() {
        let at = at.index(index);
        if let Err(fault) = check_label(&section.name) {
            report.value(&at.key("name"), fault);
        } else if OWN_VOLUMES.contains(&section.name.as_str()) {
            let fault = Fault::new("the name is reserved for a volume that the agent adds");
            report.value(&at.key("name"), fault.hint("choose another name"));
        } else if !names.insert(section.name.clone()) {
            let fault = Fault::new("another volume has the same name");
            report.value(&at.key("name"), fault.hint("choose another name"));
        }
        for (key, path) in [
            ("hostPath", &section.host_path),
            ("mountPath", &section.mount_path),
        ] {
            if let Err(fault) = absolute(path) {
                report.value(&at.key(key), fault);
            }
        }
        let host = std::path::Path::new(&section.host_path);
        if host.starts_with("/usr") && !is_there(host) {
            let fault = Fault::new("the path does not exist on the machine, and /usr is read-only");
            let hint = if section.host_path.contains("cert") {
                "to trust extra CA certificates, use machine.trustedCAs"
            } else {
                "use a directory under /var"
            };
            report.later(&at.key("hostPath"), fault.hint(hint));
        }
        let mount = section.mount_path.trim_end_matches('/').to_owned();
        if own_mounts(program).contains(&mount.as_str()) {
            let fault = Fault::new("the agent already mounts a volume at this path");
            report.value(&at.key("mountPath"), fault.hint("choose another path"));
        } else if !mounts.insert(mount) {
            let fault = Fault::new("another volume is mounted at this path");
            report.value(&at.key("mountPath"), fault.hint("choose another path"));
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

fn absolute(path: &str) -> Result<(), Fault> {
    let climbs = path.split('/').any(|part| matches!(part, ".." | "."));
    if !path.starts_with('/') || climbs || path.len() > 4096 || path.chars().any(char::is_control) {
        return Err(Fault::new("must be an absolute path").hint("start the path with /, and do not use . or .. in it"));
    }
    if path.contains(':') {
        return Err(Fault::new("the path must not contain a colon, which Kubernetes rejects"));
    }
    if path.trim_end_matches('/').is_empty() {
        return Err(Fault::new("the path must not be the root directory").hint("use a subdirectory"));
    }
    Ok(())
}
