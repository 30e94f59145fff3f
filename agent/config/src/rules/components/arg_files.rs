//! Determines which arguments refer to input files, and which files exist on a machine.

use std::path::Path;

/// Flags whose value is a path that the component writes to. A path in any other flag is assumed to
/// be read.
const OUTPUT_PATH_FLAGS: [&str; 11] = [
    "audit-log-path",
    "cert-dir",
    "data-dir",
    "flex-volume-plugin-dir",
    "lock-file",
    "log-dir",
    "log-file",
    "root-dir",
    "seccomp-profile-root",
    "volume-plugin-dir",
    "wal-dir",
];
/// The suffixes of flags whose value looks like a file path but is not one.
const NON_PATH_FLAG_SUFFIXES: [&str; 6] = [
    "-origins",
    "-paths",
    "-prefix",
    "cgroup",
    "cgroups",
    "cgroup-root",
];

/// Paths that exist on every machine, in addition to `/usr` and the generated files in
/// `/etc/kubernetes`.
const STANDARD_PATHS: [&str; 6] = [
    "/etc/cni/net.d",
    "/etc/ssl/certs",
    "/etc/ssl/certs/ca-certificates.crt",
    "/opt/cni/bin",
    "/run/containerd/containerd.sock",
    "/run/systemd/resolve/resolv.conf",
];

/// The files that the agent generates in `/etc/kubernetes`, with the same names as kubeadm.
const GENERATED_FILES: [&str; 27] = [
    "controller-manager.conf",
    "kubelet.conf",
    "scheduler.conf",
    "pki/apiserver-etcd-client.crt",
    "pki/apiserver-etcd-client.key",
    "pki/apiserver-kubelet-client.crt",
    "pki/apiserver-kubelet-client.key",
    "pki/apiserver.crt",
    "pki/apiserver.key",
    "pki/ca.crt",
    "pki/ca.key",
    "pki/etcd/ca.crt",
    "pki/etcd/ca.key",
    "pki/etcd/healthcheck-client.crt",
    "pki/etcd/healthcheck-client.key",
    "pki/etcd/peer.crt",
    "pki/etcd/peer.key",
    "pki/etcd/server.crt",
    "pki/etcd/server.key",
    "pki/front-proxy-ca.crt",
    "pki/front-proxy-ca.key",
    "pki/front-proxy-client.crt",
    "pki/front-proxy-client.key",
    "pki/sa.key",
    "pki/sa.pub",
    "admin.conf",
    "super-admin.conf",
];

/// Whether an argument refers to an input file that `exists` rejects, or to an output path in the
/// read-only `/usr`.
pub fn refers_to_missing_file(name: &str, value: &str, exists: impl Fn(&Path) -> bool) -> bool {
    if OUTPUT_PATH_FLAGS.contains(&name) {
        return Path::new(value).starts_with("/usr");
    }
    if NON_PATH_FLAG_SUFFIXES.iter().any(|end| name.ends_with(end)) || value.contains("://") {
        return false;
    }
    // A value may have the form "certificate,key", optionally followed by ":names".
    let mut paths = value.split([',', ':']).filter(|text| text.starts_with('/'));
    paths.any(|path| !exists(Path::new(path)))
}

/// Whether the OS image provides this path, or the agent generates it.
pub fn is_os_provided_or_generated_path(path: &Path) -> bool {
    let kubernetes = path.strip_prefix("/etc/kubernetes").ok();
    let generated = kubernetes.and_then(Path::to_str);
    path.starts_with("/usr") && !path.starts_with("/usr/local")
        || STANDARD_PATHS.iter().any(|known| path == Path::new(known))
        || generated.is_some_and(|file| GENERATED_FILES.contains(&file))
}
