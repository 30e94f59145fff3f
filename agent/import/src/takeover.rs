//! Imports a running cluster, so that new machines can join it and replace its machines.
//!
//! An import first builds secrets with which the caller reads a [`LiveCluster`]. With kubeadm, it
//! then builds the final secrets, because the Nodes determine which etcd keys are needed. Last, it
//! converts the settings into the config of a placeholder control plane, which
//! [`takeover_cluster_file`] turns into a cluster file.

mod etcd;
mod etcd_checks;
mod etcd_flags;
mod etcd_placement;
mod etcd_settings;
mod flag_files;
mod flags;
mod keys;
mod kubeadm;
mod manifest;
mod security;
mod systemd;
#[cfg(test)]
mod tests;
mod trust_store;

use std::collections::BTreeMap;
use std::net::IpAddr;

use machine_config::foreign_files::CLUSTER_KIND;
use machine_config::syntax::{YamlNode, YamlValue, YamlWriter, parse_expanding_aliases};
use machine_config::{KubernetesVersion, Role, ValueError};
use machine_pki::Secret;
use serde_json::{Value, json};

use crate::draft::field_path;
use crate::input::{ValueOrigin, is_empty_node};
use crate::state::ImportState;
use crate::{ImportedConfig, InputFile};

pub use etcd_placement::etcd_ca_directory;
pub use keys::{import_kubeadm_client_secrets, import_kubeadm_secrets};
pub use kubeadm::{advertised_api_server_url, import_kubeadm_takeover};
pub(crate) use security::explain_required_setting;

const CONTROL_PLANE_KEY: &str = "node-role.kubernetes.io/control-plane";
const EXCLUDE_FROM_LB_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The etcd minor versions that releases contain.
const ETCD_VERSIONS: [&str; 2] = ["3.6", "3.7"];
/// Older supported versions of Kubernetes are only in custom images.
const OLDEST_RELEASED_MINOR: u16 = KubernetesVersion::NEWEST_MINOR - 1;
const LIVE: ValueOrigin = ValueOrigin::Implicit("the running cluster");

/// A copy of the files of one kubeadm control plane.
pub struct KubeadmCopy<'a> {
    /// All files of the static pod directory.
    pub manifests: &'a [InputFile],
    /// Returns a file by its path on the old machine, or the reason why it cannot be read.
    pub read: &'a (dyn Fn(&str) -> Result<Secret, String> + Sync),
    /// Whether `read` includes a copy of the [`etcd_ca_directory`], from `--etcd-dir`.
    pub has_etcd_dir: bool,
    /// The systemd unit, environment file or config file of an etcd service.
    pub etcd_config: Option<&'a InputFile>,
}

/// The facts that an import reads from the running cluster.
#[derive(Debug, Clone, Default)]
pub struct LiveCluster {
    /// The URL of the API server that was read, which is usually the kubeconfig's.
    pub server: String,
    /// The API server's version, such as `v1.36.2`.
    pub version: String,
    /// The etcd version, such as `3.6` or `3.6.4`. `None` if etcd is external.
    pub etcd_version: Option<String>,
    /// The Node objects.
    pub nodes: Vec<Value>,
    /// The documents in the ConfigMaps of kubeadm, kubelet and kube-proxy.
    pub documents: Vec<InputFile>,
    pub has_kube_proxy: bool,
    pub has_core_dns: bool,
}

impl LiveCluster {
    /// Returns the internal address of each control plane.
    pub fn control_plane_addresses(&self) -> Vec<IpAddr> {
        self.control_planes().filter_map(internal_ip).collect()
    }

    fn control_planes(&self) -> impl Iterator<Item = &Value> {
        self.nodes.iter().filter(|node| is_control_plane(node))
    }

    /// Whether `text` is the name or an address of a Node.
    pub(crate) fn identifies_node(&self, text: &str) -> bool {
        self.nodes
            .iter()
            .any(|node| has_name_or_address(node, text))
    }
}

fn has_name_or_address(node: &Value, text: &str) -> bool {
    let addresses = entries(&node["status"]["addresses"]).map(|entry| &entry["address"]);
    let mut own = addresses
        .chain([&node["metadata"]["name"]])
        .filter_map(Value::as_str);
    own.any(|own| own.eq_ignore_ascii_case(text))
}

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(crate) fn is_control_plane(node: &Value) -> bool {
    !node["metadata"]["labels"][CONTROL_PLANE_KEY].is_null()
}

fn internal_ip(node: &Value) -> Option<IpAddr> {
    let entry =
        entries(&node["status"]["addresses"]).find(|entry| entry["type"] == "InternalIP")?;
    entry["address"].as_str()?.parse().ok()
}

/// Returns the non-empty text of a nested field.
pub(crate) fn text_at<'n>(node: &'n YamlNode, keys: &[&str]) -> Option<&'n str> {
    let field = node.get_path(&field_path(keys))?;
    field
        .text()
        .filter(|text| !text.is_empty() && !field.is_null())
}

/// Returns the entries of a nested list.
pub(crate) fn list_at<'n>(node: &'n YamlNode, keys: &[&str]) -> &'n [YamlNode] {
    let field = node.get_path(&field_path(keys));
    field.map(YamlNode::list_entries).unwrap_or_default()
}

/// Adds the settings that follow from the running cluster. Call this last, so that these settings
/// override those from files.
pub(crate) fn import_live_cluster(from: &str, live: &LiveCluster, state: &mut ImportState) {
    security::require_api_server_settings(state);
    let version = supported_version(&live.version).unwrap_or_else(|error| {
        state.record_error(&LIVE, error);
        KubernetesVersion::NEWEST
    });
    if !version.is_at_least_minor(OLDEST_RELEASED_MINOR) {
        state.record_note(
            &LIVE,
            &format!("no release contains Kubernetes {version}"),
            format!(
                "upgrade the cluster to v1.{OLDEST_RELEASED_MINOR} first, or build a custom \
                 OS image"
            ),
        );
    }
    let mut section = json!({ "from": from, "machines": old_machines(live, state) });
    if let Some(full) = &live.etcd_version {
        let minor = full.split('.').take(2).collect::<Vec<_>>().join(".");
        if !ETCD_VERSIONS.contains(&minor.as_str()) {
            let error = ValueError::new(format!("etcd {full} is not supported in a takeover"));
            let hint = format!("the cluster must run etcd {}", ETCD_VERSIONS.join(" or "));
            state.record_error(&LIVE, error.with_hint(hint));
        }
        section["etcdVersion"] = minor.into();
    }
    if state.draft.has(&field_path(&["cluster", "virtualIP"])) {
        section["virtualIPReleased"] = false.into();
    }
    let mut set = |keys: &[&str], value: Value| state.draft.set(field_path(keys), value, LIVE);
    set(&["machine", "role"], Role::ControlPlane.as_str().into());
    set(&["machine", "hostname"], "new-control-plane".into());
    set(
        &["cluster", "kubernetesVersion"],
        version.to_string().into(),
    );
    set(&["cluster", "networkAddon", "type"], "none".into());
    for (addon, exists) in [("proxy", live.has_kube_proxy), ("dns", live.has_core_dns)] {
        if !exists {
            set(&["cluster", addon, "enabled"], false.into());
        }
    }
    if !live
        .control_planes()
        .any(|node| entries(&node["spec"]["taints"]).any(|taint| taint["key"] == CONTROL_PLANE_KEY))
    {
        set(&["cluster", "allowSchedulingOnControlPlanes"], true.into());
    }
    if live
        .control_planes()
        .all(|node| node["metadata"]["labels"][EXCLUDE_FROM_LB_LABEL].is_null())
    {
        set(
            &["cluster", "excludeControlPlanesFromLoadBalancers"],
            false.into(),
        );
    }
    set(&["cluster", "takeover"], section);
}

fn supported_version(text: &str) -> Result<KubernetesVersion, ValueError> {
    let oldest = KubernetesVersion::OLDEST_SUPPORTED_MINOR;
    let release = text.split(['-', '+']).next().unwrap_or(text);
    let version = release.parse::<KubernetesVersion>().ok();
    version
        .filter(|version| version.is_at_least_minor(oldest))
        .ok_or_else(|| {
            ValueError::new(format!("Kubernetes {text} is not supported in a takeover")).with_hint(
                format!(
                    "releases contain v1.{OLDEST_RELEASED_MINOR} to v1.{}; upgrade an older cluster \
                     with its own tools first, or create a new cluster with import kubeadm and \
                     move the workloads",
                    KubernetesVersion::NEWEST_MINOR
                ),
            )
        })
}

fn old_machines(live: &LiveCluster, state: &mut ImportState) -> Vec<Value> {
    let mut machines = Vec::new();
    let virtual_ips = state.draft.values_at(&["cluster", "virtualIP", "address"]);
    let mut owners: BTreeMap<IpAddr, String> = virtual_ips
        .filter_map(|value| value.as_str()?.parse().ok())
        .map(|address| (address, "the virtual IP".to_owned()))
        .collect();
    for node in &live.nodes {
        let name = node["metadata"]["name"].as_str().unwrap_or_default();
        let Some(address) = internal_ip(node) else {
            let error = ValueError::new(format!("the Node {name} has no internal IP address"));
            let hint =
                "start the machine's kubelet, or delete the Node if the machine no longer exists";
            state.record_error(&LIVE, error.with_hint(hint));
            continue;
        };
        if let Some(owner) = owners.insert(address, format!("the address of the Node {name}")) {
            let error = ValueError::new(format!(
                "the Node {name} reports the internal IP {address}, which is {owner}"
            ));
            let hint = "set kubelet's --node-ip to the machine's own address, and restart kubelet";
            state.record_error(&LIVE, error.with_hint(hint));
            continue;
        }
        let role = if is_control_plane(node) {
            Role::ControlPlane
        } else {
            Role::Worker
        };
        machines
            .push(json!({ "name": name, "address": address.to_string(), "role": role.as_str() }));
    }
    machines
}

/// Returns a cluster file without machines, whose shared patch has the imported settings. `secrets`
/// is the path of the secrets file.
pub fn takeover_cluster_file(imported: &ImportedConfig, secrets: &str) -> String {
    let mut out = YamlWriter::with_header(CLUSTER_KIND);
    if let Some(mut config) = parse_expanding_aliases(&imported.config, &mut Vec::new()).pop() {
        out.write_json_field(0, "name", &json!(text_at(&config, &["cluster", "name"])));
        out.write_json_field(0, "secrets", &json!(secrets));
        if let YamlValue::Map(sections) = &mut config.body {
            // Keep the machine and cluster sections, without the fields that a cluster file generates.
            sections.retain_mut(|(_, section)| {
                let YamlValue::Map(fields) = &mut section.body else {
                    return false;
                };
                fields.retain(|(key, _)| {
                    !matches!(
                        key.text.as_deref(),
                        Some("role" | "hostname" | "name" | "id")
                    )
                });
                !is_empty_node(section)
            });
        }
        out.write_node("config", &config);
    }
    out.finish()
        + "# Add the new machines below, starting with a control plane. For example:\n\
           #   cp1: {role: controlplane, address: 192.0.2.21}\n\
           machines:\n"
}
