//! Chooses the container image and binary for each component, and determines the etcd version.

use machine_config::{
    ComponentImageSource, EMBEDDED_CONTAINER_IMAGE_NAME, EtcdRunAs, KubernetesVersion,
    MachineConfig,
};

use super::gates;
use crate::upgrade::minor_versions::DEFAULT_EMBEDDED_ETCD_MINOR;

/// The directory of the Kubernetes binaries in the OS image.
pub const EMBEDDED_KUBERNETES_BIN_DIR: &str = "/usr/lib/kubernetes/bin";

/// The image tags that kubeadm pins for each Kubernetes minor version, as `(minor, etcd, coredns)`.
/// A minor version without a row uses the previous row. etcd 3.5.0 to 3.5.2, which shipped with
/// 1.22 and 1.23, are avoided because they can lose data if they are killed under load.
const KUBEADM_IMAGE_TAGS: [(u16, &str, &str); 17] = [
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

/// Returns the directory of this Kubernetes version's binaries, or `None` if it is the image's
/// newest version.
#[must_use]
pub(super) fn kubernetes_bin_dir_unless_newest(
    config: &MachineConfig,
    version: KubernetesVersion,
) -> Option<String> {
    let versions = config.running_component_versions()?;
    (version != versions.newest)
        .then(|| format!("/usr/lib/kubernetes/{}", version.to_minor_string()))
}

/// Returns the directory of the `etcd` and `etcdutl` binaries that this machine uses, or `None` if
/// it uses the image's newest version.
#[must_use]
pub fn etcd_bin_dir_unless_newest(config: &MachineConfig) -> Option<String> {
    let versions = config.running_component_versions()?;
    (versions.etcd != versions.newest_etcd).then(|| format!("/usr/lib/etcd/v3.{}", versions.etcd))
}

/// Returns a `PATH=` line for a unit's environment file that selects an older bundled etcd. The
/// result is empty if the machine uses the newest etcd.
#[must_use]
pub fn etcd_path_env_line(config: &MachineConfig) -> String {
    etcd_bin_dir_unless_newest(config)
        .map(|folder| format!("PATH={folder}\n"))
        .unwrap_or_default()
}

/// The container image and the binary that a component runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImageAndBinary {
    /// The container image reference.
    pub(super) image: String,
    /// The binary's name or path, which is the first word of the container's command.
    pub(super) path: String,
    /// The image pull policy. It is `Never` for the embedded image, because kubelet would otherwise
    /// try to pull it from a registry.
    pub(super) pull_policy: &'static str,
    /// Whether the binary is in the host's read-only `/usr`, which the pod must then mount.
    pub(super) from_host: bool,
}

/// Returns the image and binary of a Kubernetes component, such as `kube-apiserver`.
#[must_use]
pub(super) fn component_image_and_binary(
    config: &MachineConfig,
    name: &str,
    version: KubernetesVersion,
) -> ImageAndBinary {
    match config.control_plane_image_source() {
        ComponentImageSource::Embedded => {
            let older = kubernetes_bin_dir_unless_newest(config, version);
            embedded_binary(format!(
                "{}/{name}",
                older.as_deref().unwrap_or(EMBEDDED_KUBERNETES_BIN_DIR)
            ))
        }
        ComponentImageSource::Registry(prefix) => registry_binary(
            format!("{}/{name}:{version}", prefix.trim_end_matches('/')),
            name,
        ),
    }
}

/// Like [`component_image_and_binary`], for a pod that may run on any node. It uses the path that exists in
/// every OS image, where kube-proxy has the same minor version as that node's kubelet.
#[must_use]
pub(super) fn image_and_binary_for_any_node(
    config: &MachineConfig,
    name: &str,
    version: KubernetesVersion,
) -> ImageAndBinary {
    match config.control_plane_image_source() {
        ComponentImageSource::Embedded => {
            embedded_binary(format!("{EMBEDDED_KUBERNETES_BIN_DIR}/{name}"))
        }
        ComponentImageSource::Registry(_) => component_image_and_binary(config, name, version),
    }
}

/// Returns the image and binary of etcd.
#[must_use]
pub(super) fn etcd_image_and_binary(
    config: &MachineConfig,
    source: &ComponentImageSource,
    version: KubernetesVersion,
) -> ImageAndBinary {
    match source {
        ComponentImageSource::Embedded => embedded_binary(format!(
            "{}/etcd",
            etcd_bin_dir_unless_newest(config)
                .as_deref()
                .unwrap_or("/usr/bin")
        )),
        ComponentImageSource::Registry(prefix) => registry_binary(
            format!(
                "{}/etcd:{}",
                prefix.trim_end_matches('/'),
                kubeadm_tags(version).1
            ),
            "etcd",
        ),
    }
}

/// Returns the reference of the CoreDNS image in the registry at `prefix`.
#[must_use]
pub(super) fn coredns_image(prefix: &str, version: KubernetesVersion) -> String {
    let folder = if gates::COREDNS_NESTED_IMAGE_PATH.applies_to(version) {
        "coredns/"
    } else {
        ""
    };
    format!(
        "{}/{folder}coredns:{}",
        prefix.trim_end_matches('/'),
        kubeadm_tags(version).2
    )
}

/// Returns the major and minor version of the etcd that this machine runs.
#[must_use]
pub fn etcd_version(config: &MachineConfig) -> (u16, u16) {
    match (config.control_plane_image_source(), config.etcd_run_as()) {
        (ComponentImageSource::Registry(_), EtcdRunAs::Pod) => registry_etcd_version(config),
        _ => (
            3,
            config
                .running_component_versions()
                .map_or(DEFAULT_EMBEDDED_ETCD_MINOR, |versions| versions.etcd),
        ),
    }
}

/// Returns the major and minor version of the etcd image that a registry would supply.
pub(crate) fn registry_etcd_version(config: &MachineConfig) -> (u16, u16) {
    parse_tag_version(kubeadm_tags(config.configured_kubernetes_version()).1)
}

/// The features that the selected etcd version supports or should enable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EtcdFeatures {
    /// Whether to use feature gates and plain flags instead of `experimental-*` flags. etcd 3.6
    /// supports them, and 3.7 requires them.
    pub(super) feature_gates: bool,
    /// Whether etcd serves `/livez` and `/readyz`.
    pub(super) livez: bool,
    /// Whether to enable the corruption check at startup.
    pub(super) corrupt_check: bool,
    /// Whether to enable watch progress notifications.
    pub(super) watch_progress: bool,
}

/// Returns the features of the etcd that will run. They depend on that etcd and not on the
/// Kubernetes version: the OS image's etcd supports more than kubeadm 1.20 would use.
#[must_use]
pub(super) fn etcd_features(
    source: &ComponentImageSource,
    version: KubernetesVersion,
) -> EtcdFeatures {
    match source {
        ComponentImageSource::Embedded => EtcdFeatures {
            feature_gates: true,
            livez: true,
            corrupt_check: true,
            watch_progress: true,
        },
        ComponentImageSource::Registry(_) => EtcdFeatures {
            feature_gates: parse_tag_version(kubeadm_tags(version).1) >= (3, 6),
            livez: gates::ETCD_LIVEZ.applies_to(version),
            corrupt_check: gates::ETCD_CORRUPT_CHECK.applies_to(version),
            watch_progress: gates::ETCD_WATCH_PROGRESS.applies_to(version),
        },
    }
}

fn parse_tag_version(tag: &str) -> (u16, u16) {
    let mut numbers = tag.split('.').map(str::parse);
    let mut number = || numbers.next().and_then(Result::ok).unwrap_or_default();
    (number(), number())
}

fn kubeadm_tags(version: KubernetesVersion) -> (u16, &'static str, &'static str) {
    let row = KUBEADM_IMAGE_TAGS
        .iter()
        .rev()
        .find(|row| row.0 <= version.minor());
    *row.unwrap_or(&KUBEADM_IMAGE_TAGS[0])
}

fn embedded_binary(path: String) -> ImageAndBinary {
    ImageAndBinary {
        image: EMBEDDED_CONTAINER_IMAGE_NAME.to_owned(),
        path,
        pull_policy: "Never",
        from_host: true,
    }
}

fn registry_binary(image: String, name: &str) -> ImageAndBinary {
    ImageAndBinary {
        image,
        path: name.to_owned(),
        pull_policy: "IfNotPresent",
        from_host: false,
    }
}
