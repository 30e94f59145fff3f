//! Which image a component runs from, and which etcd that is.

use machine_config::{
    ComponentSource, EMBEDDED_IMAGE, EtcdRunAs, KubernetesVersion, MachineConfig,
};

use super::gates;

/// Where the image's own Kubernetes binaries are.
pub const EMBEDDED_BINARIES: &str = "/usr/lib/kubernetes/bin";

/// Tags that kubeadm of a minor pins: `(minor, etcd, coredns)`. A minor without its own row takes
/// the row above it. No row has etcd 3.5.0 to 3.5.2, which 1.22 and 1.23 were released with: they lose data when they end
/// under load.
const PINNED: [(u16, &str, &str); 17] = [
    (20, "3.4.13-0", "1.7.0"),
    (21, "3.4.13-0", "v1.8.0"),
    (22, "3.5.3-0", "v1.8.4"),
    (23, "3.5.3-0", "v1.8.6"),
    (24, "3.5.3-0", "v1.8.6"),
    (25, "3.5.4-0", "v1.9.3"),
    (26, "3.5.6-0", "v1.9.3"),
    (27, "3.5.7-0", "v1.10.1"),
    (28, "3.5.9-0", "v1.10.1"),
    (29, "3.5.10-0", "v1.11.1"),
    (30, "3.5.12-0", "v1.11.1"),
    (31, "3.5.24-0", "v1.11.3"),
    (33, "3.5.24-0", "v1.12.0"),
    (34, "3.6.5-0", "v1.12.1"),
    (35, "3.6.6-0", "v1.13.1"),
    (36, "3.6.8-0", "v1.14.2"),
    (37, "3.7.0-0", "v1.14.6"),
];

/// The minor of etcd 3 that an image has unless it says another, whatever the Kubernetes version.
pub const EMBEDDED_ETCD: u16 = 7;

/// Where this Kubernetes is, unless it is the image's newest.
#[must_use]
pub(super) fn older_kubernetes(
    config: &MachineConfig,
    version: KubernetesVersion,
) -> Option<String> {
    let runs = config.image_versions()?;
    (version != runs.newest).then(|| format!("/usr/lib/kubernetes/{}", version.minor_alone()))
}

/// Where the `etcd` and `etcdutl` of this machine's member are, unless they are the image's newest.
#[must_use]
pub fn older_etcd(config: &MachineConfig) -> Option<String> {
    let runs = config.image_versions()?;
    (runs.etcd != runs.newest_etcd).then(|| format!("/usr/lib/etcd/v3.{}", runs.etcd))
}

/// The same as a line for a unit's variables; empty where they are the newest.
#[must_use]
pub fn etcd_path(config: &MachineConfig) -> String {
    older_etcd(config)
        .map(|folder| format!("PATH={folder}\n"))
        .unwrap_or_default()
}

/// How a container gets its program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Program {
    /// The image reference.
    pub(super) image: String,
    /// The program's name or path: the first word of the command.
    pub(super) path: String,
    /// `Never` for what the OS image brings, or the kubelet would look for it in a registry.
    pub(super) pull_policy: &'static str,
    /// The program comes from the host's read-only `/usr`, which must be mounted.
    pub(super) from_host: bool,
}

/// A Kubernetes component, such as `kube-apiserver`.
#[must_use]
pub(super) fn component(config: &MachineConfig, name: &str, version: KubernetesVersion) -> Program {
    match config.component_source() {
        ComponentSource::Embedded => {
            let older = older_kubernetes(config, version);
            embedded(format!(
                "{}/{name}",
                older.as_deref().unwrap_or(EMBEDDED_BINARIES)
            ))
        }
        ComponentSource::Registry(prefix) => registry(
            format!("{}/{name}:{version}", prefix.trim_end_matches('/')),
            name,
        ),
    }
}

/// The same for a pod of any node: its path is one that all images have, and there kube-proxy is of that node's kubelet's minor.
#[must_use]
pub(super) fn on_any_node(
    config: &MachineConfig,
    name: &str,
    version: KubernetesVersion,
) -> Program {
    match config.component_source() {
        ComponentSource::Embedded => embedded(format!("{EMBEDDED_BINARIES}/{name}")),
        ComponentSource::Registry(_) => component(config, name, version),
    }
}

/// etcd.
#[must_use]
pub(super) fn etcd(
    config: &MachineConfig,
    source: &ComponentSource,
    version: KubernetesVersion,
) -> Program {
    match source {
        ComponentSource::Embedded => embedded(format!(
            "{}/etcd",
            older_etcd(config).as_deref().unwrap_or("/usr/bin")
        )),
        ComponentSource::Registry(prefix) => registry(
            format!(
                "{}/etcd:{}",
                prefix.trim_end_matches('/'),
                pinned(version).1
            ),
            "etcd",
        ),
    }
}

/// CoreDNS, which only a registry has.
#[must_use]
pub(super) fn coredns(prefix: &str, version: KubernetesVersion) -> String {
    let folder = if gates::COREDNS_FOLDER.holds(version) {
        "coredns/"
    } else {
        ""
    };
    format!(
        "{}/{folder}coredns:{}",
        prefix.trim_end_matches('/'),
        pinned(version).2
    )
}

/// Major and minor version of the etcd that this machine's member is.
#[must_use]
pub fn etcd_version(config: &MachineConfig) -> (u16, u16) {
    match (config.component_source(), config.etcd_run_as()) {
        (ComponentSource::Registry(_), EtcdRunAs::Pod) => {
            tagged(pinned(config.configured_version()).1)
        }
        _ => (
            3,
            config
                .image_versions()
                .map_or(EMBEDDED_ETCD, |runs| runs.etcd),
        ),
    }
}

/// What the etcd that will run understands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EtcdTraits {
    /// Feature gates and plain flags in place of `experimental-*`: etcd 3.6, and the only way in 3.7.
    pub(super) feature_gates: bool,
    /// `/livez` and `/readyz` answer.
    pub(super) livez: bool,
    /// The corruption check at start is wanted.
    pub(super) corrupt_check: bool,
    /// Progress notifications are wanted.
    pub(super) watch_progress: bool,
}

/// The traits follow the etcd that runs, not the Kubernetes version beside it: the OS image's etcd
/// knows more than kubeadm 1.20 would ask of it.
#[must_use]
pub(super) fn etcd_traits(source: &ComponentSource, version: KubernetesVersion) -> EtcdTraits {
    match source {
        ComponentSource::Embedded => EtcdTraits {
            feature_gates: true,
            livez: true,
            corrupt_check: true,
            watch_progress: true,
        },
        ComponentSource::Registry(_) => EtcdTraits {
            feature_gates: tagged(pinned(version).1) >= (3, 6),
            livez: gates::ETCD_LIVEZ.holds(version),
            corrupt_check: gates::ETCD_CORRUPT_CHECK.holds(version),
            watch_progress: gates::ETCD_WATCH_PROGRESS.holds(version),
        },
    }
}

fn tagged(tag: &str) -> (u16, u16) {
    let mut numbers = tag.split('.').map(str::parse);
    let mut number = || numbers.next().and_then(Result::ok).unwrap_or_default();
    (number(), number())
}

fn pinned(version: KubernetesVersion) -> (u16, &'static str, &'static str) {
    let row = PINNED.iter().rev().find(|row| row.0 <= version.minor());
    *row.unwrap_or(&PINNED[0])
}

fn embedded(path: String) -> Program {
    Program {
        image: EMBEDDED_IMAGE.to_owned(),
        path,
        pull_policy: "Never",
        from_host: true,
    }
}

fn registry(image: String, name: &str) -> Program {
    Program {
        image,
        path: name.to_owned(),
        pull_policy: "IfNotPresent",
        from_host: false,
    }
}
