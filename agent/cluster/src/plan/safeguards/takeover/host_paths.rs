//! Warns about DaemonSets whose host paths new machines lack and cannot create.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::TakeoverSurvey;
use crate::survey::takeover::HostPath;

/// Kubernetes' default directory for FlexVolume drivers. The OS image links it to a writable directory.
const FLEX_VOLUME_DIR: &str = "/usr/libexec/kubernetes/kubelet-plugins/volume/exec";

/// The paths below `/usr` that add-ons often read, and that the OS image has.
const IN_IMAGE: [&str; 7] = [
    "/usr",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib/os-release",
    "/usr/lib64",
    "/usr/sbin",
    "/usr/share",
];

/// The sockets of container runtimes other than the OS image's containerd.
const RUNTIME_SOCKETS: [&str; 5] = [
    "/run/cri-dockerd.sock",
    "/run/crio",
    "/run/docker.sock",
    "/run/dockershim.sock",
    "/run/k3s",
];

/// Log collectors mount these directories without needing them, unless the volume's type requires them.
const RUNTIME_DIRS: [&str; 5] = [
    "/etc/crio",
    "/etc/docker",
    "/run/docker",
    "/var/lib/containers",
    "/var/lib/docker",
];

/// The directories in which the OS or other pods may provide a required path.
const SYSTEM_DIRS: [&str; 9] = [
    "/boot", "/dev", "/etc", "/opt", "/proc", "/run", "/sys", "/tmp", "/var",
];

/// The directories that exist on a new machine, but start empty.
const EMPTY_DIRS: [&str; 4] = ["/home", "/mnt", "/root", "/srv"];

pub(super) fn warnings(takeover: &TakeoverSurvey) -> Vec<String> {
    let volumes: BTreeSet<_> = takeover
        .old_nodes()
        // The DaemonSets of a Windows Node do not run on new machines.
        .filter(|node| !node.runs_windows)
        .flat_map(|node| &node.host_paths)
        .collect();
    volumes.into_iter().filter_map(warning).collect()
}

fn warning(volume: &HostPath) -> Option<String> {
    let HostPath {
        daemon_set,
        path,
        kind,
    } = volume;
    let real = resolve_links(path);
    let is_below = |directories: &[&str]| directories.iter().any(|dir| real.starts_with(dir));
    let is_one_of = |paths: &[&str]| paths.iter().any(|path| real == Path::new(path));
    let is_created = kind.ends_with("OrCreate");
    // Without a type, the container runtime creates a missing directory.
    let is_required = !is_created && !kind.is_empty();
    let is_in_image = is_below(&["/usr/lib/modules"])
        || (!is_created && (is_one_of(&IN_IMAGE) || is_one_of(&[FLEX_VOLUME_DIR])));
    let consequence = if is_in_image {
        return None;
    } else if is_below(&[FLEX_VOLUME_DIR]) {
        "which new machines link to /var/lib/kubelet/volumeplugins; an OS image without that link \
         needs flexVolumePath: None for Calico's operator"
    } else if is_below(&["/usr"]) {
        "but /usr is read-only on new machines, so the pods cannot start there unless the OS image \
         has that path; move the path below /var or /opt"
    } else if is_below(&RUNTIME_SOCKETS) || (is_required && is_below(&RUNTIME_DIRS)) {
        "but new machines run only containerd; if the pods need a container runtime, configure \
         them for /run/containerd/containerd.sock"
    } else if is_required && real.ends_with("plugins_registry") && !is_below(&["/var/lib/kubelet"])
    {
        "but kubelet's directory on new machines is /var/lib/kubelet, so the pods cannot start \
         there; run a second DaemonSet with that directory on the new machines"
    } else if is_required && !is_below(&SYSTEM_DIRS) && !is_one_of(&EMPTY_DIRS) && path != "/" {
        "which new machines lack, so the pods cannot start there; mount a volume at that path, or \
         let the DaemonSet create a path below /var"
    } else {
        return None;
    };
    let verb = if is_created { "creates" } else { "mounts" };
    Some(format!(
        "the DaemonSet {daemon_set} {verb} the host path {path}, {consequence}"
    ))
}

/// Follows the symbolic links at the top of a new machine's file system.
fn resolve_links(path: &str) -> PathBuf {
    const LINKS: [(&str, &str); 5] = [
        ("/bin", "/usr/bin"),
        ("/lib", "/usr/lib"),
        ("/lib64", "/usr/lib64"),
        ("/sbin", "/usr/sbin"),
        ("/var/run", "/run"),
    ];
    let path = Path::new(path);
    let follow =
        |(link, target): (&str, &str)| Some(Path::new(target).join(path.strip_prefix(link).ok()?));
    LINKS
        .into_iter()
        .find_map(follow)
        .unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_that_new_machines_lack_cause_a_warning() {
        for (path, kind, expected) in [
            ("/usr/local/bin/tool", "FileOrCreate", Some("read-only")),
            ("/usr/local/bin", "", Some("read-only")),
            (
                "/lib/firmware/extra",
                "DirectoryOrCreate",
                Some("read-only"),
            ),
            ("/usr/src", "Directory", Some("read-only")),
            ("/var/run/docker.sock", "Socket", Some("only containerd")),
            ("/var/run/crio/crio.sock", "", Some("only containerd")),
            ("/var/lib/docker", "Directory", Some("only containerd")),
            ("/data", "Directory", Some("lack")),
            ("/mnt/disks", "Directory", Some("lack")),
            (
                "/var/lib/k8s/plugins_registry/",
                "Directory",
                Some("kubelet's directory"),
            ),
            ("/var/lib/kubelet/plugins_registry/", "Directory", None),
            ("/data", "DirectoryOrCreate", None),
            ("/", "Directory", None),
            ("/mnt/", "Directory", None),
            ("/usr", "", None),
            ("/lib", "Directory", None),
            ("/lib/modules", "DirectoryOrCreate", None),
            ("/run/xtables.lock", "FileOrCreate", None),
            ("/var/lib/docker/containers", "", None),
            ("/var/run/containerd/containerd.sock", "Socket", None),
        ] {
            let found = warning(&HostPath {
                daemon_set: "a/b".to_owned(),
                path: path.to_owned(),
                kind: kind.to_owned(),
            });
            match expected {
                Some(text) => assert!(found.is_some_and(|found| found.contains(text)), "{path}"),
                None => assert_eq!(found, None),
            }
        }
    }
}
