//! Renders the kubelet's config file and command-line flags.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use machine_config::{ClusterSecrets, KubernetesVersion, MachineConfig, Taint, parse_go_duration};
use serde_json::{Map, Value, json};

use super::args::ArgsBuilder;
use super::image_gc::default_maximum_image_age;
use super::node_metadata::{kubelet_may_set_label, registration_taints};
use super::platform::{add_cloud_provider_flags, labels_with_topology};
use super::static_pods::{CIPHER_SUITES, FLEXVOLUME_DIR, is_dual_stack};
use super::{PKI_DIR, STATIC_POD_DIR, egress, gates, join, to_yaml};
use crate::facts::HostFacts;
use crate::network::address::choose_dual_stack_ip;
use crate::render::files::RenderedFile;

pub(super) const CONFIG_PATH: &str = "/var/lib/kubelet/config.yaml";
pub const KUBELET_FLAGS_PATH: &str = "/var/lib/kubelet/kubeadm-flags.env";
const CONTAINERD_SOCKET: &str = "unix:///run/containerd/containerd.sock";
/// The `resolv.conf` that lists systemd-resolved's upstream servers instead of its loopback stub.
const RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";
/// The offset of the DNS Service's address in the Service range. By kubeadm's convention it is the
/// tenth address.
const DNS_ADDRESS_OFFSET: u8 = 10;

/// The final part of the shutdown grace period, which is reserved for critical pods such as the
/// control plane and the pod network.
const CRITICAL_PODS_GRACE: Duration = Duration::from_secs(10);

/// Renders the kubelet's config file, the environment file with its flags in kubeadm's format, and
/// its registry credentials.
#[must_use]
pub fn kubelet_files(
    config: &MachineConfig,
    facts: &HostFacts,
    secrets: Option<&ClusterSecrets>,
) -> Vec<RenderedFile> {
    let version = config.kubelet_version();
    let mut configuration = cluster_wide_kubelet_config(config, version);
    if facts.resolv_conf_stub {
        configuration["resolvConf"] = RESOLV_CONF.into();
    }
    if !gates::KUBELET_RUNTIME_ENDPOINT_FLAG.applies_to(version) {
        configuration["containerRuntimeEndpoint"] = CONTAINERD_SOCKET.into();
    }
    if config.hardware().swap.is_some() {
        configuration["failSwapOn"] = false.into();
        configuration["memorySwap"] = json!({ "swapBehavior": "LimitedSwap" });
    } else if facts.swap {
        // Swap is still active although the config disables it. Pods get no swap either way, and a
        // kubelet that refuses to start would be worse.
        configuration["failSwapOn"] = false.into();
    }
    if gates::KUBELET_IMAGE_MAXIMUM_AGE.applies_to(version)
        && let Some(age) = default_maximum_image_age(config.kubelet())
    {
        configuration["imageMaximumGCAge"] = age.into();
    }
    let extra_config = &config.kubelet().extra_config;
    let total_grace = extra_config
        .get("shutdownGracePeriod")
        .and_then(Value::as_str);
    if total_grace
        .and_then(parse_go_duration)
        .is_some_and(|time| time < CRITICAL_PODS_GRACE)
    {
        // kubelet rejects a grace period for critical pods that exceeds the total grace period.
        configuration["shutdownGracePeriodCriticalPods"] = "0s".into();
    }
    // kubelet does not start if both the plain and the per-priority grace periods are set.
    let by_priority = extra_config.get("shutdownGracePeriodByPodPriority");
    if by_priority.is_some_and(|list| list.as_array().is_some_and(|list| !list.is_empty()))
        && let Value::Object(fields) = &mut configuration
    {
        fields.remove("shutdownGracePeriod");
        fields.remove("shutdownGracePeriodCriticalPods");
    }
    merge_patch(&mut configuration, &Value::Object(extra_config.clone()));
    let mut files = vec![
        RenderedFile::root_only(
            CONFIG_PATH,
            capacity_comments(config) + &to_yaml(&configuration),
        ),
        flags_file(config, &flags(config, facts)),
    ];
    files.extend(egress::registry_auth_file(secrets));
    files
}

/// Renders the flags file without the config's labels and taints. kubelet uses those flags only to
/// register its node, so a change of them needs no restart afterwards.
pub fn kubelet_flags_after_registration(config: &MachineConfig, facts: &HostFacts) -> RenderedFile {
    let mut labels = labels_with_topology(config.kubelet(), &facts.platform);
    labels.retain(|key, _| !config.kubelet().labels.contains_key(key));
    flags_file(config, &flags_with(config, facts, &labels, Vec::new()))
}

fn flags_file(config: &MachineConfig, flags: &[String]) -> RenderedFile {
    let flags: Vec<_> = flags.iter().map(|flag| escape(flag)).collect();
    let older = super::images::kubernetes_bin_dir_unless_newest(config, config.kubelet_version());
    let older = older
        .map(|folder| format!("KUBELET_PROGRAMS={folder}\n"))
        .unwrap_or_default();
    RenderedFile::world_readable(
        KUBELET_FLAGS_PATH,
        format!("KUBELET_KUBEADM_ARGS=\"{}\"\n{older}", flags.join(" ")),
    )
}

/// Returns comment lines with the huge page and swap settings. kubelet reads those capacities only
/// at startup, so the comments make a change restart kubelet.
fn capacity_comments(config: &MachineConfig) -> String {
    let settings = config.sysctls().iter();
    let pages = settings.filter(|(name, _)| name.contains("hugepages"));
    let pages = pages.map(|(name, value)| format!("# {name} = {value}\n"));
    let swap = config.hardware().swap;
    let swap = swap.map(|bytes| format!("# swap = {bytes}\n"));
    pages.chain(swap).collect()
}

/// Returns the KubeletConfiguration fields that are the same for every kubelet of this version in
/// the cluster.
pub(super) fn cluster_wide_kubelet_config(
    config: &MachineConfig,
    version: KubernetesVersion,
) -> Value {
    let mut configuration = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": { "enabled": false },
            "webhook": { "enabled": true },
            "x509": { "clientCAFile": format!("{PKI_DIR}/ca.crt") },
        },
        "authorization": { "mode": "Webhook" },
        // This must match containerd's cgroup driver: with two managers of one cgroup tree, pods
        // get lost.
        "cgroupDriver": "systemd",
        "clusterDNS": cluster_dns_address(config).map(|ip| vec![ip.to_string()]),
        "clusterDomain": config.dns_domain(),
        "healthzBindAddress": "127.0.0.1",
        "healthzPort": 10248,
        "rotateCertificates": true,
        "staticPodPath": STATIC_POD_DIR,
        "tlsCipherSuites": CIPHER_SUITES,
        "volumePluginDir": FLEXVOLUME_DIR,
    });
    if is_dual_stack(config) && gates::DUAL_STACK_IS_ALPHA.applies_to(version) {
        configuration["featureGates"] = json!({ "IPv6DualStack": true });
    }
    if gates::KUBELET_FAIL_CGROUP_V1.applies_to(version) {
        configuration["failCgroupV1"] = true.into();
    }
    if gates::KUBELET_GRACEFUL_SHUTDOWN.applies_to(version) {
        // Ordinary pods get the first 20 s, and the control plane and the pod network get the last
        // 10 s.
        configuration["shutdownGracePeriod"] = "30s".into();
        configuration["shutdownGracePeriodCriticalPods"] = "10s".into();
    }
    configuration
}

/// Returns the ClusterIP of the cluster's DNS Service.
pub(super) fn cluster_dns_address(config: &MachineConfig) -> Option<IpAddr> {
    let first = config.service_subnets().first()?;
    match first.network() {
        IpAddr::V4(base) => {
            Some(std::net::Ipv4Addr::from(u32::from(base) + u32::from(DNS_ADDRESS_OFFSET)).into())
        }
        IpAddr::V6(base) => {
            Some(std::net::Ipv6Addr::from(u128::from(base) + u128::from(DNS_ADDRESS_OFFSET)).into())
        }
    }
    .filter(|address| first.contains(address))
}

pub(super) fn flags(config: &MachineConfig, facts: &HostFacts) -> Vec<String> {
    let labels = labels_with_topology(config.kubelet(), &facts.platform);
    flags_with(config, facts, &labels, registration_taints(config))
}

fn flags_with(
    config: &MachineConfig,
    facts: &HostFacts,
    labels: &BTreeMap<String, String>,
    taints: Vec<Taint>,
) -> Vec<String> {
    let version = config.kubelet_version();
    let kubelet = config.kubelet();
    let mut args = ArgsBuilder::new();
    if gates::KUBELET_RUNTIME_ENDPOINT_FLAG.applies_to(version) {
        args.add_default("container-runtime-endpoint", CONTAINERD_SOCKET);
    }
    args.add_default_if(
        gates::KUBELET_REMOTE_RUNTIME_FLAG.applies_to(version),
        "container-runtime",
        "remote",
    );
    // The node keeps its name even if DHCP or a missing /etc/hostname changes the host's name.
    args.add_default("hostname-override", config.hostname().as_str());
    args.add_default("node-ip", node_ips(config, facts));
    add_cloud_provider_flags(&mut args, kubelet, &facts.platform);
    let labels: Vec<String> = labels
        .iter()
        .filter(|(key, _)| kubelet_may_set_label(key))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    args.add_default_if(!labels.is_empty(), "node-labels", join(labels));
    if gates::KUBELET_POD_INFRA_IMAGE.applies_to(version) {
        args.add_default(
            "pod-infra-container-image",
            &config.containerd().sandbox_image,
        );
    }
    args.add_default_if(!taints.is_empty(), "register-with-taints", join(taints));
    args.finish_with_user_args(&kubelet.extra_args, version)
}

fn node_ips(config: &MachineConfig, facts: &HostFacts) -> String {
    // Even if the config sets one node IP, detect an address of the other family. Without it, the
    // node has no route for that family's pods.
    let first = config.kubelet().node_ip.unwrap_or(facts.node_ip);
    let has_pod_family = |v4: bool| {
        config
            .pod_subnets()
            .iter()
            .any(|net: &IpNet| net.addr().is_ipv4() == v4)
    };
    let second = choose_dual_stack_ip(config, facts).filter(|second| {
        second.is_ipv4() != first.is_ipv4()
            && has_pod_family(true)
            && has_pod_family(false)
            && gates::KUBELET_DUAL_STACK_NODE_IP.applies_to(config.kubelet_version())
    });
    join([Some(first), second].into_iter().flatten())
}

/// Escapes a flag for use inside a double-quoted value in a systemd environment file.
fn escape(flag: &str) -> String {
    let mut escaped = String::with_capacity(flag.len());
    for character in flag.chars() {
        if matches!(character, '"' | '\\' | '`' | '$') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

/// Applies a JSON merge patch (RFC 7396): objects are merged, null removes a key, and any other
/// value, including a list, replaces the old value.
pub(super) fn merge_patch(target: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = Value::Object(Map::new());
    }
    let Some(object) = target.as_object_mut() else {
        return;
    };
    for (key, value) in patch {
        if value.is_null() {
            object.shift_remove(key);
        } else {
            merge_patch(object.entry(key.as_str()).or_insert(Value::Null), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_merge_follows_rfc_7396() {
        let mut target = json!({ "a": { "b": 1, "c": 2 }, "list": [1, 2], "gone": true });
        merge_patch(
            &mut target,
            &json!({ "a": { "c": null, "d": {} }, "list": [3], "gone": null }),
        );
        assert_eq!(target, json!({ "a": { "b": 1, "d": {} }, "list": [3] }));
    }

    #[test]
    fn server_tls_bootstrap_is_off_unless_configured() {
        let document =
            include_str!("../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
        let bootstraps_tls = |settings: &str| {
            let settings = format!("machine:\n{settings}");
            let document = document.replacen("machine:\n", &settings, 1);
            let config = machine_config::parse_and_validate(document.as_bytes())
                .unwrap()
                .config;
            let facts = HostFacts::with_node_ip("10.0.2.15".parse().unwrap());
            let files = kubelet_files(&config, &facts, None);
            let text = files[0].content.expose();
            assert_eq!(files[0].path, CONFIG_PATH);
            text.contains("\nserverTLSBootstrap: true\n")
        };
        assert!(!bootstraps_tls(""), "the default must match kubeadm's");
        let enabled = "  kubelet: {extraConfig: {serverTLSBootstrap: true}}\n";
        assert!(bootstraps_tls(enabled));
    }

    #[test]
    fn critical_pod_grace_period_never_exceeds_shutdown_grace_period() {
        let document =
            include_str!("../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
        let critical = |total: &str| {
            let settings =
                format!("machine:\n  kubelet: {{extraConfig: {{shutdownGracePeriod: {total}}}}}\n");
            let document = document.replacen("machine:\n", &settings, 1);
            let document =
                document.replace("kubernetesVersion: v1.20.2", "kubernetesVersion: v1.33.0");
            let config = machine_config::parse_and_validate(document.as_bytes())
                .unwrap()
                .config;
            let files = kubelet_files(
                &config,
                &HostFacts::with_node_ip("10.0.2.15".parse().unwrap()),
                None,
            );
            let text = files[0].content.expose();
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix("shutdownGracePeriodCriticalPods: "));
            line.unwrap().trim_matches('"').to_owned()
        };
        assert_eq!(critical("5s"), "0s");
        assert_eq!(critical("1m"), "10s");
    }
}
