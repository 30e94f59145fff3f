//! Files that arguments name: which of them are read, and which a machine has.

use std::path::Path;

/// Arguments whose value is written to, and how names of those end whose value only looks like a path. What any other
/// argument names is read.
const WRITTEN: [&str; 11] = [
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
const NO_PATH: [&str; 6] = [
    "-origins",
    "-paths",
    "-prefix",
    "cgroup",
    "cgroups",
    "cgroup-root",
];

/// What machines have, beside what is below `/usr` and made below `/etc/kubernetes`.
const THERE: [&str; 6] = [
    "/etc/cni/net.d",
    "/etc/ssl/certs",
    "/etc/ssl/certs/ca-certificates.crt",
    "/opt/cni/bin",
    "/run/containerd/containerd.sock",
    "/run/systemd/resolve/resolv.conf",
];

/// What a machine makes below `/etc/kubernetes`, as kubeadm names it.
const MADE: [&str; 27] = [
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

/// Whether an argument names a file to read that is not `there`. What a program writes it may write anywhere, but
/// below `/usr`.
pub fn reads_missing(name: &str, value: &str, there: impl Fn(&Path) -> bool) -> bool {
    if WRITTEN.contains(&name) {
        return Path::new(value).starts_with("/usr");
    }
    if NO_PATH.iter().any(|end| name.ends_with(end)) || value.contains("://") {
        return false;
    }
    // "certificate,key", and perhaps ":names" behind them.
    let mut paths = value.split([',', ':']).filter(|text| text.starts_with('/'));
    paths.any(|path| !there(Path::new(path)))
}

/// Whether machines of ours have it.
pub fn is_there(path: &Path) -> bool {
    let kubernetes = path.strip_prefix("/etc/kubernetes").ok();
    let made = kubernetes.and_then(Path::to_str);
    path.starts_with("/usr") && !path.starts_with("/usr/local")
        || THERE.iter().any(|known| path == Path::new(known))
        || made.is_some_and(|file| MADE.contains(&file))
}
