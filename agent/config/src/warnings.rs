//! What is valid, and seldom what was meant. Nothing is refused for it.

mod host;
mod network;
mod ranges;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;

use crate::machine::MachineConfig;
use crate::rules::POST_QUANTUM;
use crate::types::{Component, Endpoint, KubernetesVersion, ProxyMode, Role, is_link_local};

/// What a config's author should know.
#[must_use]
pub fn warnings(config: &MachineConfig) -> Vec<String> {
    let endpoints = config.external_etcd().unwrap_or_default();
    // One may be a load balancer's, or a name of all.
    let own = config.etcd_members().unwrap_or_default();
    let count = members(endpoints.len() + own.len());
    let more = [
        unlisted(config),
        unled(config),
        endpoint(config),
        family(config),
        unbridged(config),
        apart(config),
        unheld(config),
        given_away(config),
        unguarded(config),
        ungated(config),
        unready_to_shut_down(config),
        unwritten(config),
        unheld_version(config),
        outdated(config),
        readable_later(config),
        ranges::parts(config),
    ];
    count
        .into_iter()
        .chain(more.into_iter().flatten())
        .chain(host::warnings(config))
        .chain(network::warnings(config))
        .collect()
}

/// Every machine asks there, and an API server listens on one port alone. A single machine may do with less.
fn endpoint(config: &MachineConfig) -> Option<String> {
    let endpoint = config.control_plane_endpoint();
    let ip = endpoint.ip();
    let own = match ip {
        Some(ip) => ip.is_loopback() || is_link_local(ip),
        None => endpoint.host() == "localhost",
    };
    if own {
        return Some(format!(
            "cluster.controlPlaneEndpoint {endpoint} leads each machine to itself: no other would join there"
        ));
    }
    let shared = config.virtual_ip().map(|shared| shared.address);
    let fixed = config.network().fixed_addresses().unwrap_or_default();
    let own = fixed.into_iter().chain(config.kubelet().node_ip);
    let own: Vec<_> = own.filter(|_| config.role().is_control_plane()).collect();
    let ours = |ip: IpAddr| {
        config.control_planes().contains(&ip) || shared == Some(ip) || own.contains(&ip)
    };
    (ip.is_some_and(ours) && endpoint.port() != Endpoint::DEFAULT_PORT).then(|| {
        format!(
            "cluster.controlPlaneEndpoint {endpoint}: control planes serve the API on {} alone",
            Endpoint::DEFAULT_PORT
        )
    })
}

/// What control planes share and serve is of a family that they have. They may have both, and be named by one.
fn family(config: &MachineConfig) -> Option<String> {
    let known = config.control_planes();
    let shared = config.virtual_ip().map(|shared| shared.address);
    let services = config.service_subnets().first().map(IpNet::addr);
    let strange =
        |ip: &IpAddr| !known.is_empty() && known.iter().all(|k| k.is_ipv4() != ip.is_ipv4());
    let (name, ip) = [
        ("virtualIP", shared),
        ("networking.serviceSubnet", services),
    ]
    .into_iter()
    .find_map(|(name, ip)| Some((name, ip.filter(strange)?)))?;
    Some(format!(
        "cluster.{name} ({ip}) is of another family than cluster.controlPlanes: they need an address of it too"
    ))
}

fn unbridged(config: &MachineConfig) -> Option<String> {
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
        "machine.sysctls {name} is 0: pods would not reach services whose pods are on their own machine"
    ))
}

/// Routes to other nodes' pods lead through these nodes themselves, not through a router between.
fn apart(config: &MachineConfig) -> Option<String> {
    let routes = config.network_addon().routes_between_nodes() && config.role().has_node();
    let several = [true, false].into_iter().any(|v4| {
        let nets = config.node_ip_subnets().iter();
        let of_it = nets.filter(|net| net.prefix_len() > 0 && net.addr().is_ipv4() == v4);
        of_it.count() > 1
    });
    (routes && several).then(|| {
        "machine.nodeAddress.subnets has several of one family: with the built-in pod network all nodes must share a \
         link, or pods do not reach each other"
            .to_owned()
    })
}

/// Control planes hold it beside their own address, whose family is the first that the document names.
fn unheld(config: &MachineConfig) -> Option<String> {
    let shared = config.virtual_ip()?.address;
    let subnets = config.node_ip_subnets().first().map(IpNet::addr);
    let pods = || config.pod_subnets().first().map(IpNet::addr);
    let own = config.kubelet().node_ip.or(subnets).or_else(pods)?;
    (own.is_ipv4() != shared.is_ipv4()).then(|| {
        format!("cluster.virtualIP ({shared}) is of another family than the node's address: nobody would hold it")
    })
}

/// The virtual IP is an address of the machines' network, and pods and services have others.
fn given_away(config: &MachineConfig) -> Option<String> {
    let ranges = [
        ("podSubnet", config.pod_subnets()),
        ("serviceSubnet", config.service_subnets()),
    ];
    let inside = |ip: &IpAddr| {
        let has = |(_, nets): &&(&str, &[IpNet])| nets.iter().any(|net| net.contains(ip));
        ranges.iter().find(has).map(|(name, _)| *name)
    };
    let (name, shared) = config
        .virtual_ips()
        .find_map(|ip| Some((inside(&ip)?, ip)))?;
    Some(format!(
        "cluster.virtualIP ({shared}) lies inside cluster.networking.{name}, whose addresses are given to others"
    ))
}

/// Kubernetes takes the mode away in a later version.
fn outdated(config: &MachineConfig) -> Option<String> {
    let proxy = config.proxy();
    let ipvs = proxy.enabled && proxy.mode == ProxyMode::Ipvs;
    (ipvs && config.kubernetes_version().at_least(35)).then(|| {
        "cluster.proxy.mode ipvs is deprecated since v1.35, and goes in a later version: nftables takes its place"
            .to_owned()
    })
}

fn last_argument<'a>(component: &'a Component, name: &str) -> Option<&'a str> {
    let mut args = component.extra_args.iter().rev();
    Some(args.find(|arg| arg.name == name)?.value.as_str())
}

/// What is written takes the place of the agent's own, and of that one of kubeadm's.
fn unguarded(config: &MachineConfig) -> Option<String> {
    let plugins = last_argument(config.api_server(), "enable-admission-plugins")?;
    let guarded = plugins
        .split(',')
        .any(|plugin| plugin.trim() == "NodeRestriction");
    (!guarded).then(|| {
        "cluster.apiServer enable-admission-plugins is without NodeRestriction: one node may speak for all others"
            .to_owned()
    })
}

/// A file that an API server reads before any pod of the cluster could have written it.
fn unwritten(config: &MachineConfig) -> Option<String> {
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
        "cluster.apiServer {flag} is read from {} of the machine, and nobody has written it before the first start: \
         cluster.apiServer.{field} holds its text",
        volume.host_path
    ))
}

fn ungated(config: &MachineConfig) -> Option<String> {
    let dual = config.service_subnets().len() > 1 && !config.kubernetes_version().at_least(21);
    let gates = last_argument(config.api_server(), "feature-gates").filter(|_| dual)?;
    let gated = gates
        .split(',')
        .any(|gate| gate.trim() == "IPv6DualStack=true");
    (!gated).then(|| {
        "cluster.apiServer feature-gates is without IPv6DualStack=true: it does not start with two service ranges"
            .to_owned()
    })
}

fn unready_to_shut_down(config: &MachineConfig) -> Option<String> {
    let kubelet = &config.kubelet().extra_config;
    let gated = kubelet
        .get("featureGates")
        .and_then(|gates| gates.get("GracefulNodeShutdown"))
        .is_some_and(|gate| gate.as_bool() == Some(true));
    let early = !config.kubernetes_version().at_least(21) && !gated;
    let field = ["shutdownGracePeriod", "shutdownGracePeriodCriticalPods"]
        .into_iter()
        .find(|field| kubelet.contains_key(*field))
        .filter(|_| early)?;
    Some(format!(
        "machine.kubelet.extraConfig {field}: kubelet 1.20 does not start with it, but for \
         featureGates: {{GracefulNodeShutdown: true}} beside it"
    ))
}

/// kubelet is an image's, and no API server may be older than it.
fn unheld_version(config: &MachineConfig) -> Option<String> {
    let (version, oldest) = (
        config.configured_version(),
        KubernetesVersion::OLDEST_SUPPORTED_MINOR,
    );
    let newest = KubernetesVersion::NEWEST_MINOR;
    (config.role().has_node() && !version.at_least(oldest)).then(|| {
        format!("cluster.kubernetesVersion {version} runs on no supported image: they hold v1.{oldest} to v1.{newest}")
    })
}

/// Controllers that all act at once, each on what the others have just changed.
fn unled(config: &MachineConfig) -> Option<String> {
    let components = [
        ("controllerManager", config.controller_manager()),
        ("scheduler", config.scheduler()),
    ];
    let off = |component: &Component| {
        let elects = last_argument(component, "leader-elect");
        elects.is_some_and(|elects| elects.eq_ignore_ascii_case("false"))
    };
    let (name, _) = components.iter().find(|(_, component)| off(component))?;
    (config.control_planes().len() > 1).then(|| {
        format!("cluster.{name} has leader-elect false, and there are several control planes: all would act at once")
    })
}

/// A machine of role `etcd` that nobody would look for. One that asks DHCP may get any address.
fn unlisted(config: &MachineConfig) -> Option<String> {
    let told = config.etcd_members()?;
    let own = config.network().fixed_addresses();
    let found = own.is_none_or(|own| own.iter().any(|ip| told.contains(ip)));
    (config.role() == Role::Etcd && !found).then(|| {
        "none of the machine's addresses is among cluster.etcd.members: control planes would not ask it"
            .to_owned()
    })
}

/// What is to be said of an etcd of so many members.
#[must_use]
pub fn members(count: usize) -> Option<String> {
    let outlives = |count: usize| count.saturating_sub(1) / 2;
    match count {
        0 | 1 | 3 | 5 | 7 => None,
        2 => Some(
            "2 members of etcd outlive no loss, as 1 does, and are twice as likely to lose one: take 1 or 3"
                .to_owned(),
        ),
        count if count.is_multiple_of(2) => Some(format!(
            "{count} members of etcd outlive the loss of {}, as {} do: take {} or {}",
            outlives(count),
            count - 1,
            count - 1,
            count + 1
        )),
        _ => Some(format!(
            "{count} members of etcd are more than 7: each of them waits for most of the others with every write"
        )),
    }
}

/// Who keeps what is sent today may read it in ten years.
fn readable_later(config: &MachineConfig) -> Option<String> {
    let store = config.etcd_backup()?.store.as_ref()?;
    let recipients = &store.recipients;
    let before = |one: &String| !one.starts_with(POST_QUANTUM);
    if recipients.is_empty() {
        Some(
            "cluster.etcd.backup.s3 has no recipients: who reads the bucket has every Secret of the cluster"
                .to_owned(),
        )
    } else {
        recipients.iter().any(before).then(|| {
            "cluster.etcd.backup.s3.recipients are keys that do not outlast quantum computers: age-keygen -pq makes others"
                .to_owned()
        })
    }
}
