//! Describes how to let each component validate its own settings, and evaluates its verdict.
//!
//! The Kubernetes and etcd binaries of the OS image have a check mode (`image/components`). A
//! [`SettingsCheck`] has the arguments and files with which the component would start. It contains
//! no keys: the adapter fills the [`Placeholder`] files with a key that it generates.

mod field;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use machine_config::{
    COMPONENT_FILES_DIR, ClusterSecrets, ComponentImageSource, ComponentKind, ComponentSettings,
    EtcdRunAs, KubernetesVersion, MachineConfig, config_file_field,
};
use serde::{Deserialize, Serialize};

use super::objects::proxy::kube_proxy_configuration;
use super::pod::StaticPodSpec;
use super::{
    EMBEDDED_KUBERNETES_BIN_DIR, EtcdStartMode, LeafLocation, ca_files, config_for_host,
    encryption_config, etcd, images, kubelet, leaf_specs, static_pods, to_yaml,
};
use crate::facts::HostFacts;
use field::{ClueKind, FieldClue};
pub use verdict::{CheckFinding, CheckFindings, CheckVerdict};

/// The first argument that selects a binary's check mode.
const CHECK_ARGUMENT: &str = "machined-check-settings";

const KUBE_PROXY_CONFIG: &str = "/var/lib/kube-proxy/config.conf";

/// One run of a component's check mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsCheck {
    /// The component's name, such as `kube-apiserver`.
    pub component: String,
    /// The binary's path in the OS image, or `None` if the component comes from a registry.
    pub program: Option<String>,
    pub arguments: Vec<String>,
    /// The files that the config supplies, by the path at which the component reads them.
    pub files: BTreeMap<String, String>,
    /// The files that have keys on a real machine, by path.
    pub placeholders: BTreeMap<String, Placeholder>,
    /// The machine's files and directories that the component reads, by the path at which the
    /// component finds them.
    pub host_paths: BTreeMap<String, String>,
    /// The path of the component's config section.
    section: String,
    /// The words that identify the config's fields in the component's error messages.
    clues: Vec<FieldClue>,
}

/// The kind of content that stands in for a file with keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Placeholder {
    Certificate,
    PrivateKey,
    Kubeconfig,
    EncryptionConfig,
}

/// Returns a check for each component that has extra settings in `config`, unless the component
/// would start in the same way with `previous`. Both configs must have their versions resolved.
#[must_use]
pub fn settings_checks(
    config: &MachineConfig,
    previous: Option<&MachineConfig>,
    secrets: &ClusterSecrets,
    is_container: bool,
) -> Vec<SettingsCheck> {
    let unchanged = previous.map(|previous| all_checks(previous, secrets, is_container));
    let unchanged = unchanged.unwrap_or_default();
    let mut checks = all_checks(config, secrets, is_container);
    checks.retain(|check| !unchanged.contains(check));
    checks
}

fn all_checks(
    config: &MachineConfig,
    secrets: &ClusterSecrets,
    is_container: bool,
) -> Vec<SettingsCheck> {
    let has_extras = |kind| {
        config
            .clone()
            .with_component_extra_settings_from(kind, None)
            != *config
    };
    let checks_proxy = config.kube_proxy().enabled && !config.kube_proxy().extra_config.is_empty();
    let facts = HostFacts {
        container: is_container,
        ..HostFacts::with_node_ip(example_node_ip(config))
    };
    let config = &*config_for_host(config, &facts);
    let mut placeholders = key_placeholders(config, secrets, &facts);
    let encryption = encryption_config(&secrets.encryption, config.takeover().is_some());
    let encryption = encryption.map(|file| file.path);
    placeholders.extend((encryption.clone()).map(|path| (path, Placeholder::EncryptionConfig)));

    let (mut checks, role) = (Vec::new(), config.role());
    if config.has_etcd_member() && has_extras(ComponentKind::Etcd) {
        checks.push(etcd_check(config, &facts));
    }
    if role.is_control_plane() {
        let pods = [
            (
                ComponentKind::ApiServer,
                static_pods::api_server(config, &facts, encryption.as_deref()),
                config.api_server(),
            ),
            (
                ComponentKind::ControllerManager,
                static_pods::controller_manager(config, &facts),
                config.controller_manager(),
            ),
            (
                ComponentKind::Scheduler,
                static_pods::scheduler(config),
                config.scheduler(),
            ),
        ];
        let pods = pods.into_iter().filter(|(kind, ..)| has_extras(*kind));
        checks.extend(pods.map(|(kind, pod, settings)| pod_check(kind, pod, settings)));
        checks.extend(checks_proxy.then(|| kube_proxy_check(config)));
    }
    if role.is_kubernetes_node() && has_extras(ComponentKind::Kubelet) {
        checks.push(kubelet_check(config, &facts));
    }
    for check in &mut checks {
        check.placeholders.clone_from(&placeholders);
    }
    checks
}

/// Returns a documentation address in the cluster's IP family. The machine's own address may change
/// with the config, and no verdict depends on it.
fn example_node_ip(config: &MachineConfig) -> IpAddr {
    match config.service_subnets().first().map(|net| net.addr()) {
        Some(IpAddr::V6(_)) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
        _ => Ipv4Addr::new(192, 0, 2, 1).into(),
    }
}

fn key_placeholders(
    config: &MachineConfig,
    secrets: &ClusterSecrets,
    facts: &HostFacts,
) -> BTreeMap<String, Placeholder> {
    let mut paths: Vec<_> = (ca_files(config, secrets).into_iter())
        .map(|file| file.path)
        .collect();
    for leaf in leaf_specs(config, facts) {
        match leaf.place {
            LeafLocation::Pair { certificate, key } => paths.extend([certificate, key]),
            LeafLocation::Kubeconfig { path, .. } => paths.push(path),
        }
    }
    let kind = |path: &str| match path.rsplit('.').next() {
        Some("key") => Placeholder::PrivateKey,
        Some("conf") => Placeholder::Kubeconfig,
        // The API server also accepts a certificate as a public key.
        _ => Placeholder::Certificate,
    };
    let entry = |path: String| {
        let kind = kind(&path);
        (path, kind)
    };
    paths.into_iter().map(entry).collect()
}

impl SettingsCheck {
    fn new(component: &str, section: &str, program: Option<String>, flags: Vec<String>) -> Self {
        // One binary contains all Kubernetes components.
        let name = (component != ComponentKind::Etcd.binary_name()).then_some(component);
        let first = name.into_iter().chain([CHECK_ARGUMENT]).map(str::to_owned);
        Self {
            component: component.to_owned(),
            program,
            arguments: first.chain(flags).collect(),
            files: BTreeMap::new(),
            placeholders: BTreeMap::new(),
            host_paths: BTreeMap::new(),
            section: section.to_owned(),
            clues: Vec::new(),
        }
    }
}

fn pod_check(
    kind: ComponentKind,
    pod: StaticPodSpec,
    settings: &ComponentSettings,
) -> SettingsCheck {
    let directory = pod.program.path.strip_suffix(pod.name);
    let program = directory
        .filter(|_| pod.program.from_host)
        .map(|directory| match kind {
            ComponentKind::Etcd => format!("{directory}etcd"),
            _ => format!("{directory}kubernetes"),
        });
    let mut check = SettingsCheck::new(pod.name, kind.config_section_path(), program, pod.args);
    for volume in &settings.extra_volumes {
        let paths = (volume.mount_path.clone(), volume.host_path.clone());
        check.host_paths.extend([paths]);
    }
    for (name, text) in &settings.files {
        let path = format!("{COMPONENT_FILES_DIR}/{name}");
        let flag = name.strip_suffix(".yaml").unwrap_or(name);
        match config_file_field(flag) {
            Some(field) => {
                check.add_clue(ClueKind::Name, field, &path);
                match kind {
                    ComponentKind::Scheduler => check.add_clue(ClueKind::Default, field, ""),
                    _ => check.add_clue(ClueKind::Subject, field, field::first_word(flag)),
                }
            }
            None => check.add_clue(ClueKind::Name, &format!("files.{name}"), &path),
        }
        check.files.insert(path, text.clone());
    }
    check.add_flag_clues(&settings.extra_args);
    check
}

fn etcd_check(config: &MachineConfig, facts: &HostFacts) -> SettingsCheck {
    let member = etcd::etcd_component(config, facts, &EtcdStartMode::Begun);
    let mut check = pod_check(ComponentKind::Etcd, member, config.etcd());
    if config.etcd_run_as() == EtcdRunAs::Unit {
        // A value may be a list of options, as in `jwt,pub-key=/var/keys/token.pub`.
        let flags = config.etcd().extra_args.iter();
        let values = flags.flat_map(|flag| flag.value.split([',', '=']));
        let paths = values.filter(|value| value.starts_with("/var/"));
        check.host_paths = paths.map(|path| (path.into(), path.into())).collect();
    }
    check
}

fn kubernetes_binary(config: &MachineConfig, version: KubernetesVersion) -> String {
    let older = images::kubernetes_bin_dir_unless_newest(config, version);
    let directory = older.as_deref().unwrap_or(EMBEDDED_KUBERNETES_BIN_DIR);
    format!("{directory}/kubernetes")
}

fn kubelet_check(config: &MachineConfig, facts: &HostFacts) -> SettingsCheck {
    let (kind, path) = (ComponentKind::Kubelet, kubelet::CONFIG_PATH);
    let mut flags = vec![format!("--config={path}")];
    flags.extend(kubelet::flags(config, facts));
    let program = Some(kubernetes_binary(config, config.kubelet_version()));
    let mut check = SettingsCheck::new(
        kind.binary_name(),
        kind.config_section_path(),
        program,
        flags,
    );
    let files = kubelet::kubelet_files(config, facts, None).into_iter();
    let files = files.filter(|file| file.path == path);
    check.files = files
        .map(|file| (file.path.clone(), file.content.expose().to_owned()))
        .collect();
    check.add_flag_clues(&config.kubelet().extra_args);
    check.add_extra_config_clues(&config.kubelet().extra_config);
    check
}

fn kube_proxy_check(config: &MachineConfig) -> SettingsCheck {
    let is_embedded = *config.control_plane_image_source() == ComponentImageSource::Embedded;
    let program = is_embedded.then(|| kubernetes_binary(config, config.kubelet_version()));
    let flags = vec![format!("--config={KUBE_PROXY_CONFIG}")];
    let mut check = SettingsCheck::new("kube-proxy", "cluster.proxy", program, flags);
    let text = to_yaml(&kube_proxy_configuration(config));
    check.files.insert(KUBE_PROXY_CONFIG.to_owned(), text);
    check.add_extra_config_clues(&config.kube_proxy().extra_config);
    check
}
