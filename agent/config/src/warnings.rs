//! Warnings about settings that are valid but probably unintended. A warning never causes a config
//! to be rejected.

mod encryption;
mod host;
mod kubelet;
mod load_balancer;
mod manifests;
mod network;
mod ranges;
mod registries;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;

use crate::machine::MachineConfig;
use crate::rules::AGE_POST_QUANTUM_PREFIX;
use crate::types::{
    ComponentSettings, Endpoint, KubernetesVersion, ProxyMode, Role, is_link_local,
};

pub use registries::registry_credential_warnings;

/// Returns a warning message for each setting in `config` that is valid but probably unintended.
#[must_use]
pub fn warnings(config: &MachineConfig) -> Vec<String> {
    let endpoints = config.external_etcd_endpoints().unwrap_or_default();
    // A single endpoint is fine: it may be a load balancer, or a DNS name for all members.
    let own = config.dedicated_etcd_addresses().unwrap_or_default();
    let count = etcd_member_count_warning(endpoints.len() + own.len());
    let more = [
        etcd_machine_not_listed(config),
        leader_election_disabled(config),
        unreachable_endpoint(config),
        ip_family_mismatch(config),
        bridge_netfilter_disabled(config),
        nodes_in_several_subnets(config),
        virtual_ip_family_mismatch(config),
        virtual_ip_in_cluster_subnet(config),
        missing_node_restriction(config),
        missing_dual_stack_gate(config),
        missing_shutdown_gate(config),
        api_server_needs_host_file(config),
        unsupported_kubernetes_version(config),
        deprecated_ipvs_mode(config),
        weak_backup_encryption(config),
        encryption::unencrypted_container_data(config),
        kubelet::lost_eviction_thresholds(config),
        load_balancer::metallb_skips_control_planes(config),
        ranges::small_pod_subnet_warning(config),
    ];
    count
        .into_iter()
        .chain(more.into_iter().flatten())
        .chain(host::host_warnings(config))
        .chain(network::network_warnings(config))
        .chain(manifests::manifest_warnings(config))
        .collect()
}

/// Warns if the control plane endpoint is a local address, or points to a control plane on a port
/// other than 6443. These are only warnings because a single-node cluster may not need a working
/// endpoint.
fn unreachable_endpoint(config: &MachineConfig) -> Option<String> {
    let endpoint = config.control_plane_endpoint();
    let ip = endpoint.ip();
    let own = match ip {
        Some(ip) => ip.is_loopback() || is_link_local(ip),
        None => endpoint.host() == "localhost",
    };
    if own {
        return Some(format!(
            "cluster.controlPlaneEndpoint {endpoint} points each machine to itself, so no other machine can join the cluster"
        ));
    }
    let vip = config.virtual_ip().map(|vip| vip.address);
    let fixed = config
        .network()
        .static_addresses_if_no_dhcp()
        .unwrap_or_default();
    let own = fixed.into_iter().chain(config.kubelet().node_ip);
    let own: Vec<_> = own.filter(|_| config.role().is_control_plane()).collect();
    let is_control_plane_ip = |ip: IpAddr| {
        config.control_plane_addresses().contains(&ip) || vip == Some(ip) || own.contains(&ip)
    };
    (ip.is_some_and(is_control_plane_ip)
        && endpoint.port() != Endpoint::DEFAULT_KUBERNETES_API_PORT)
        .then(|| {
            format!(
                "cluster.controlPlaneEndpoint {endpoint} has the wrong port: control planes serve \
                 the Kubernetes API only on port {}",
                Endpoint::DEFAULT_KUBERNETES_API_PORT
            )
        })
}

/// Warns if the virtual IP or the service subnet is in an IP family that `cluster.controlPlanes`
/// does not have. This is not an error, because dual-stack control planes may be listed by only one
/// address.
fn ip_family_mismatch(config: &MachineConfig) -> Option<String> {
    let control_planes = config.control_plane_addresses();
    let vip = config.virtual_ip().map(|vip| vip.address);
    let services = config.service_subnets().first().map(IpNet::addr);
    let is_other_family = |ip: &IpAddr| {
        !control_planes.is_empty() && control_planes.iter().all(|k| k.is_ipv4() != ip.is_ipv4())
    };
    let (name, ip) = [("virtualIP", vip), ("networking.serviceSubnet", services)]
        .into_iter()
        .find_map(|(name, ip)| Some((name, ip.filter(is_other_family)?)))?;
    Some(format!(
        "cluster.{name} ({ip}) is in a different IP family than cluster.controlPlanes: the \
         control planes also need an address in that family"
    ))
}

fn bridge_netfilter_disabled(config: &MachineConfig) -> Option<String> {
    let bridge = config.network_addon().is_built_in();
    let off = |name: &str| {
        config
            .sysctls()
            .get(name)
            .is_some_and(|value| value.trim() == "0")
    };
    let names = [
        "net.bridge.bridge-nf-call-iptables",
        "net.bridge.bridge-nf-call-ip6tables",
    ];
    let name = names
        .into_iter()
        .find(|name| off(name))
        .filter(|_| bridge)?;
    Some(format!(
        "machine.sysctls sets {name} to 0: pods will not reach Services that are backed by pods on the same node"
    ))
}

/// Warns if nodes may be in different subnets. Pod routes use the other node as their next hop, so
/// there must be no router in between.
fn nodes_in_several_subnets(config: &MachineConfig) -> Option<String> {
    let routes =
        config.network_addon().agent_routes_between_nodes() && config.role().is_kubernetes_node();
    let several = [true, false].into_iter().any(|v4| {
        let nets = config.node_ip_subnets().iter();
        let in_family = nets.filter(|net| net.prefix_len() > 0 && net.addr().is_ipv4() == v4);
        in_family.count() > 1
    });
    (routes && several && !config.uses_pod_tunnel()).then(|| {
        "machine.nodeAddress.subnets has several subnets of one IP family: the built-in pod \
         network needs all nodes on the same layer 2 network, or pods cannot reach each other. \
         If there is a router between the nodes, set cluster.networkAddon.tunnel to wireguard"
            .to_owned()
    })
}

/// Warns if the virtual IP and the node's address are in different IP families. A control plane
/// adds the virtual IP next to its node address, whose family is the first one in the config.
fn virtual_ip_family_mismatch(config: &MachineConfig) -> Option<String> {
    let vip = config.virtual_ip()?.address;
    let subnets = config.node_ip_subnets().first().map(IpNet::addr);
    let pods = || config.pod_subnets().first().map(IpNet::addr);
    let own = config.kubelet().node_ip.or(subnets).or_else(pods)?;
    (own.is_ipv4() != vip.is_ipv4()).then(|| {
        format!(
            "cluster.virtualIP ({vip}) is in a different IP family than the node's address: no \
             control plane will hold the virtual IP"
        )
    })
}

/// Warns if a virtual IP is inside the pod or service subnet. It must be in the machines' network.
fn virtual_ip_in_cluster_subnet(config: &MachineConfig) -> Option<String> {
    let ranges = [
        ("podSubnet", config.pod_subnets()),
        ("serviceSubnet", config.service_subnets()),
    ];
    let inside = |ip: &IpAddr| {
        let has = |(_, nets): &&(&str, &[IpNet])| nets.iter().any(|net| net.contains(ip));
        ranges.iter().find(has).map(|(name, _)| *name)
    };
    let (name, vip) = config
        .virtual_ips()
        .find_map(|ip| Some((inside(&ip)?, ip)))?;
    Some(format!(
        "cluster.virtualIP ({vip}) is inside cluster.networking.{name}, so the same address may be assigned to a pod or Service"
    ))
}

/// Warns about kube-proxy's IPVS mode, which a later Kubernetes version will remove.
fn deprecated_ipvs_mode(config: &MachineConfig) -> Option<String> {
    let proxy = config.kube_proxy();
    let ipvs = proxy.enabled && proxy.mode == ProxyMode::Ipvs;
    (ipvs && config.effective_kubernetes_version().is_at_least_minor(35)).then(|| {
        "cluster.proxy.mode ipvs is deprecated since Kubernetes v1.35 and will be removed in a \
         later version: use nftables instead"
            .to_owned()
    })
}

fn last_argument<'a>(component: &'a ComponentSettings, name: &str) -> Option<&'a str> {
    let mut args = component.extra_args.iter().rev();
    Some(args.find(|arg| arg.name == name)?.value.as_str())
}

/// Warns if `enable-admission-plugins` omits `NodeRestriction`. The argument replaces the agent's
/// default, as it does with kubeadm.
fn missing_node_restriction(config: &MachineConfig) -> Option<String> {
    let plugins = last_argument(config.api_server(), "enable-admission-plugins")?;
    let guarded = plugins
        .split(',')
        .any(|plugin| plugin.trim() == "NodeRestriction");
    (!guarded).then(|| {
        "enable-admission-plugins in cluster.apiServer does not include NodeRestriction: any \
         kubelet can modify other nodes and their pods"
            .to_owned()
    })
}

/// Warns if the API server needs a file from a host path. It reads the file at startup, before any
/// pod could have written it.
fn api_server_needs_host_file(config: &MachineConfig) -> Option<String> {
    let component = config.api_server();
    let read = [
        ("audit-policy-file", "auditPolicy"),
        ("admission-control-config-file", "admissionConfiguration"),
        ("authentication-config", "authenticationConfiguration"),
        ("authorization-config", "authorizationConfiguration"),
    ];
    let (flag, field, volume) = read.iter().find_map(|(flag, field)| {
        let path = Path::new(last_argument(component, flag)?);
        let mut volumes = component.extra_volumes.iter();
        let volume = volumes.find(|volume| path.starts_with(&volume.mount_path))?;
        Some((flag, field, volume))
    })?;
    Some(format!(
        "{flag} in cluster.apiServer refers to the host path {}, but nothing creates the file \
         before the API server first starts: put the file's content in cluster.apiServer.{field}",
        volume.host_path
    ))
}

fn missing_dual_stack_gate(config: &MachineConfig) -> Option<String> {
    let dual = config.service_subnets().len() > 1
        && !config.effective_kubernetes_version().is_at_least_minor(21);
    let gates = last_argument(config.api_server(), "feature-gates").filter(|_| dual)?;
    let gated = gates
        .split(',')
        .any(|gate| gate.trim() == "IPv6DualStack=true");
    (!gated).then(|| {
        "feature-gates in cluster.apiServer does not include IPv6DualStack=true: the API server \
         will not start with two service subnets"
            .to_owned()
    })
}

fn missing_shutdown_gate(config: &MachineConfig) -> Option<String> {
    let kubelet = &config.kubelet().extra_config;
    let gated = kubelet
        .get("featureGates")
        .and_then(|gates| gates.get("GracefulNodeShutdown"))
        .is_some_and(|gate| gate.as_bool() == Some(true));
    let early = !config.effective_kubernetes_version().is_at_least_minor(21) && !gated;
    let field = ["shutdownGracePeriod", "shutdownGracePeriodCriticalPods"]
        .into_iter()
        .find(|field| kubelet.contains_key(*field))
        .filter(|_| early)?;
    Some(format!(
        "machine.kubelet.extraConfig sets {field}: kubelet 1.20 will not start unless \
         featureGates: {{GracefulNodeShutdown: true}} is also set"
    ))
}

/// Warns if no supported OS image bundles the configured Kubernetes version. kubelet comes from the
/// image and must not be newer than the API server.
fn unsupported_kubernetes_version(config: &MachineConfig) -> Option<String> {
    let (version, oldest) = (
        config.configured_kubernetes_version(),
        KubernetesVersion::OLDEST_SUPPORTED_MINOR,
    );
    let newest = KubernetesVersion::NEWEST_MINOR;
    (config.role().is_kubernetes_node() && !version.is_at_least_minor(oldest)).then(|| {
        format!(
            "cluster.kubernetesVersion {version} is not in any supported OS image: the images \
             contain v1.{oldest} to v1.{newest}"
        )
    })
}

/// Warns if leader election is off on a cluster with several control planes, whose controllers
/// would then overwrite each other's changes.
fn leader_election_disabled(config: &MachineConfig) -> Option<String> {
    let components = [
        ("controllerManager", config.controller_manager()),
        ("scheduler", config.scheduler()),
    ];
    let off = |component: &ComponentSettings| {
        let elects = last_argument(component, "leader-elect");
        elects.is_some_and(|elects| elects.eq_ignore_ascii_case("false"))
    };
    let (name, _) = components.iter().find(|(_, component)| off(component))?;
    (config.control_plane_addresses().len() > 1).then(|| {
        format!(
            "cluster.{name} sets leader-elect to false, but there are several control planes: all \
             instances will be active at once"
        )
    })
}

/// Warns if a machine with the role `etcd` is missing from `cluster.etcd.members`. Machines that
/// use DHCP are not checked, because their address is unknown.
fn etcd_machine_not_listed(config: &MachineConfig) -> Option<String> {
    let listed = config.dedicated_etcd_addresses()?;
    let own = config.network().static_addresses_if_no_dhcp();
    let found = own.is_none_or(|own| own.iter().any(|ip| listed.contains(ip)));
    (config.role() == Role::Etcd && !found).then(|| {
        "cluster.etcd.members lists none of this machine's addresses: control planes will not \
         connect to its etcd member"
            .to_owned()
    })
}

/// Returns a warning if an etcd cluster of `count` members has an even size or more than 7 members.
#[must_use]
pub fn etcd_member_count_warning(count: usize) -> Option<String> {
    let tolerated_failures = |count: usize| count.saturating_sub(1) / 2;
    match count {
        0 | 1 | 3 | 5 | 7 => None,
        2 => Some(
            "an etcd cluster of 2 members tolerates no failure and is twice as likely to fail as \
             a single member: use 1 or 3 members"
                .to_owned(),
        ),
        count if count.is_multiple_of(2) => Some(format!(
            "an etcd cluster of {count} members tolerates the loss of only {}, the same as {} \
             members: use {} or {} members",
            tolerated_failures(count),
            count - 1,
            count - 1,
            count + 1
        )),
        _ => Some(format!(
            "an etcd cluster of {count} members is larger than the recommended 7: every write \
             waits for a majority of the members"
        )),
    }
}

/// Warns if uploaded backups are unencrypted, or encrypted with keys that are not post-quantum. An
/// attacker could store a backup today and decrypt it years later.
fn weak_backup_encryption(config: &MachineConfig) -> Option<String> {
    let store = config.etcd_backup()?.store.as_ref()?;
    let recipients = &store.recipients;
    let is_not_post_quantum = |recipient: &String| !recipient.starts_with(AGE_POST_QUANTUM_PREFIX);
    if recipients.is_empty() {
        Some(
            "cluster.etcd.backup.s3 has no recipients, so backups are uploaded unencrypted: \
             anyone who can read the bucket can read every Secret in the cluster"
                .to_owned(),
        )
    } else {
        recipients.iter().any(is_not_post_quantum).then(|| {
            "cluster.etcd.backup.s3.recipients has keys that are not post-quantum secure: create \
             new keys with age-keygen -pq"
                .to_owned()
        })
    }
}
