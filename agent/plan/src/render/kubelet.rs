//! Renders the kubelet's config file and command-line flags.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use machine_config::{ClusterSecrets, KubernetesVersion, MachineConfig, go_duration};
use serde_json::{Map, Value, json};

use super::args::Args;
use super::marks::{first_taints, kubelet_may_set};
use super::static_pods::{CIPHER_SUITES, FLEXVOLUMES, is_dual};
use super::{MANIFESTS, PKI, egress, gates, join, to_yaml};
use crate::address::choose_second_ip;
use crate::facts::HostFacts;
use crate::files::RenderedFile;

const CONFIG: &str = "/var/lib/kubelet/config.yaml";
const FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
const CONTAINERD_SOCKET: &str = "unix:///run/containerd/containerd.sock";
/// The `resolv.conf` that lists systemd-resolved's upstream servers instead of its loopback stub.
const RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";
/// The offset of the DNS Service's address in the Service range. By kubeadm's convention it is the
/// tenth address.
const DNS_ADDRESS: u8 = 10;

/// The final part of the shutdown grace period, which is reserved for critical pods such as the
/// control plane and the pod network.
const CRITICAL: Duration = Duration::from_secs(10);

/// Renders the kubelet's config file, the environment file with its flags in kubeadm's format, and
/// its registry credentials.
#[must_use]
pub fn kubelet(
    config: &MachineConfig,
    facts: &HostFacts,
    secrets: Option<&ClusterSecrets>,
) -> Vec<RenderedFile> {
    let version = config.kubelet_version();
    let mut configuration = cluster_configuration(config, version);
    if facts.resolv_conf_stub {
        configuration["resolvConf"] = RESOLV_CONF.into();
    }
    if !gates::KUBELET_RUNTIME_ENDPOINT_FLAG.holds(version) {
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
    let own = &config.kubelet().extra_config;
    let longest = own.get("shutdownGracePeriod").and_then(Value::as_str);
    if longest
        .and_then(go_duration)
        .is_some_and(|time| time < CRITICAL)
    {
        // kubelet rejects a grace period for critical pods that exceeds the total grace period.
        configuration["shutdownGracePeriodCriticalPods"] = "0s".into();
    }
    // kubelet does not start if both the plain and the per-priority grace periods are set.
    let by_priority = own.get("shutdownGracePeriodByPodPriority");
    if by_priority.is_some_and(|list| list.as_array().is_some_and(|list| !list.is_empty()))
        && let Value::Object(fields) = &mut configuration
    {
        fields.remove("shutdownGracePeriod");
        fields.remove("shutdownGracePeriodCriticalPods");
    }
    merge(&mut configuration, &Value::Object(own.clone()));
    let flags = flags(config, facts)
        .into_iter()
        .map(|flag| escape(&flag))
        .collect::<Vec<_>>();
    let older = super::images::older_kubernetes(config, version);
    let older = older
        .map(|folder| format!("KUBELET_PROGRAMS={folder}\n"))
        .unwrap_or_default();
    let mut files = vec![
        RenderedFile::private(CONFIG, counted(config) + &to_yaml(&configuration)),
        RenderedFile::public(
            FLAGS,
            format!("KUBELET_KUBEADM_ARGS=\"{}\"\n{older}", flags.join(" ")),
        ),
    ];
    files.extend(egress::credentials(secrets));
    files
}

/// Returns comment lines with the huge page and swap settings. kubelet reads those capacities only
/// at startup, so the comments make a change restart kubelet.
fn counted(config: &MachineConfig) -> String {
    let settings = config.sysctls().iter();
    let pages = settings.filter(|(name, _)| name.contains("hugepages"));
    let pages = pages.map(|(name, value)| format!("# {name} = {value}\n"));
    let swap = config.hardware().swap;
    let swap = swap.map(|bytes| format!("# swap = {bytes}\n"));
    pages.chain(swap).collect()
}

/// Returns the KubeletConfiguration fields that are the same for every kubelet of this version in
/// the cluster.
pub(super) fn cluster_configuration(config: &MachineConfig, version: KubernetesVersion) -> Value {
    let mut configuration = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": { "enabled": false },
            "webhook": { "enabled": true },
            "x509": { "clientCAFile": format!("{PKI}/ca.crt") },
        },
        "authorization": { "mode": "Webhook" },
        // This must match containerd's cgroup driver: with two managers of one cgroup tree, pods
        // get lost.
        "cgroupDriver": "systemd",
        "clusterDNS": dns_address(config).map(|ip| vec![ip.to_string()]),
        "clusterDomain": config.dns_domain(),
        "healthzBindAddress": "127.0.0.1",
        "healthzPort": 10248,
        "rotateCertificates": true,
        "staticPodPath": MANIFESTS,
        "tlsCipherSuites": CIPHER_SUITES,
        "volumePluginDir": FLEXVOLUMES,
    });
    if is_dual(config) && gates::DUAL_STACK_IS_ALPHA.holds(version) {
        configuration["featureGates"] = json!({ "IPv6DualStack": true });
    }
    if gates::KUBELET_FAIL_CGROUP_V1.holds(version) {
        configuration["failCgroupV1"] = true.into();
    }
    if gates::KUBELET_GRACEFUL_SHUTDOWN.holds(version) {
        // Ordinary pods get the first 20 s, and the control plane and the pod network get the last
        // 10 s.
        configuration["shutdownGracePeriod"] = "30s".into();
        configuration["shutdownGracePeriodCriticalPods"] = "10s".into();
    }
    configuration
}

/// Returns the ClusterIP of the cluster's DNS Service.
pub(super) fn dns_address(config: &MachineConfig) -> Option<IpAddr> {
    let first = config.service_subnets().first()?;
    match first.network() {
        IpAddr::V4(base) => {
            Some(std::net::Ipv4Addr::from(u32::from(base) + u32::from(DNS_ADDRESS)).into())
        }
        IpAddr::V6(base) => {
            Some(std::net::Ipv6Addr::from(u128::from(base) + u128::from(DNS_ADDRESS)).into())
        }
    }
    .filter(|address| first.contains(address))
}

fn flags(config: &MachineConfig, facts: &HostFacts) -> Vec<String> {
    let version = config.kubelet_version();
    let kubelet = config.kubelet();
    let mut args = Args::new();
    if gates::KUBELET_RUNTIME_ENDPOINT_FLAG.holds(version) {
        args.set("container-runtime-endpoint", CONTAINERD_SOCKET);
    }
    args.set_if(
        gates::KUBELET_CONTAINER_RUNTIME.holds(version),
        "container-runtime",
        "remote",
    );
    // The node keeps its name even if DHCP or a missing /etc/hostname changes the host's name.
    args.set("hostname-override", config.hostname().as_str());
    args.set("node-ip", node_ips(config, facts));
    let labels: Vec<String> = kubelet
        .labels
        .iter()
        .filter(|(key, _)| kubelet_may_set(key))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    args.set_if(!labels.is_empty(), "node-labels", join(labels));
    if gates::KUBELET_POD_INFRA_IMAGE.holds(version) {
        args.set(
            "pod-infra-container-image",
            &config.containerd().sandbox_image,
        );
    }
    let taints = first_taints(config);
    args.set_if(!taints.is_empty(), "register-with-taints", join(taints));
    args.finish(&kubelet.extra_args, version)
}

fn node_ips(config: &MachineConfig, facts: &HostFacts) -> String {
    // Even if the config sets one node IP, detect an address of the other family. Without it, the
    // node has no route for that family's pods.
    let first = config.kubelet().node_ip.unwrap_or(facts.node_ip);
    let has = |v4: bool| {
        config
            .pod_subnets()
            .iter()
            .any(|net: &IpNet| net.addr().is_ipv4() == v4)
    };
    let second = choose_second_ip(config, facts).filter(|second| {
        second.is_ipv4() != first.is_ipv4()
            && has(true)
            && has(false)
            && gates::KUBELET_TWO_NODE_IPS.holds(config.kubelet_version())
    });
    join([Some(first), second].into_iter().flatten())
}

/// Escapes a flag for use inside a double-quoted value in a systemd environment file.
fn escape(flag: &str) -> String {
    let mut escaped = String::with_capacity(flag.len());
    for letter in flag.chars() {
        if matches!(letter, '"' | '\\' | '`' | '$') {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

/// Applies a JSON merge patch (RFC 7396): objects are merged, null removes a key, and any other
/// value, including a list, replaces the old value.
pub(super) fn merge(target: &mut Value, patch: &Value) {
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
            merge(object.entry(key.as_str()).or_insert(Value::Null), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_as_rfc_7396_says() {
        let mut target = json!({ "a": { "b": 1, "c": 2 }, "list": [1, 2], "gone": true });
        merge(
            &mut target,
            &json!({ "a": { "c": null, "d": {} }, "list": [3], "gone": null }),
        );
        assert_eq!(target, json!({ "a": { "b": 1, "d": {} }, "list": [3] }));
    }

    #[test]
    fn a_kubelet_asks_for_a_serving_certificate_only_where_that_is_said() {
        let document =
            include_str!("../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
        let asks = |words: &str| {
            let words = format!("machine:\n{words}");
            let document = document.replacen("machine:\n", &words, 1);
            let config = machine_config::read(document.as_bytes()).unwrap().config;
            let facts = HostFacts::at("10.0.2.15".parse().unwrap());
            let files = kubelet(&config, &facts, None);
            let text = files[0].content.expose();
            assert_eq!(files[0].path, CONFIG);
            text.contains("\nserverTLSBootstrap: true\n")
        };
        assert!(!asks(""), "the default must match kubeadm's");
        let word = "  kubelet: {extraConfig: {serverTLSBootstrap: true}}\n";
        assert!(asks(word));
    }

    #[test]
    fn what_is_critical_has_no_more_time_than_all_have() {
        let document =
            include_str!("../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
        let critical = |whole: &str| {
            let words =
                format!("machine:\n  kubelet: {{extraConfig: {{shutdownGracePeriod: {whole}}}}}\n");
            let document = document.replacen("machine:\n", &words, 1);
            let document =
                document.replace("kubernetesVersion: v1.20.2", "kubernetesVersion: v1.33.0");
            let config = machine_config::read(document.as_bytes()).unwrap().config;
            let files = kubelet(&config, &HostFacts::at("10.0.2.15".parse().unwrap()), None);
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
