//! Warnings about host settings: DNS, routes, the node address, registry mirrors and kernel
//! settings.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::machine::MachineConfig;
use crate::types::is_link_local;

pub(super) fn host_warnings(config: &MachineConfig) -> impl Iterator<Item = String> {
    let all = [
        missing_nameservers(config),
        missing_default_route(config),
        no_matching_node_address(config),
        cluster_dns_outside_services(config),
        wrong_docker_hub_name(config),
        mirror_path_without_v2(config),
        hugepages_before_size(config),
        ipv6_disabled_but_used(config),
    ];
    all.into_iter().flatten()
}

/// Warns if the machine has no DNS server. DNS servers come only from DHCP or the config.
fn missing_nameservers(config: &MachineConfig) -> Option<String> {
    let network = config.network();
    let none = network.nameservers.is_empty() && network.static_addresses_if_no_dhcp().is_some();
    none.then(|| {
        "machine.network has static addresses but no nameservers: the hostnames of registries and \
         time servers cannot be resolved"
            .to_owned()
    })
}

fn missing_default_route(config: &MachineConfig) -> Option<String> {
    let network = config.network();
    network.static_addresses_if_no_dhcp()?;
    let mut routes = network.interfaces.iter().flat_map(|i| &i.routes);
    (!routes.any(|route| route.to.prefix_len() == 0)).then(|| {
        "machine.network has static addresses but no default route: the machine can reach only its \
         local networks"
            .to_owned()
    })
}

fn no_matching_node_address(config: &MachineConfig) -> Option<String> {
    let fixed = config.network().static_addresses_if_no_dhcp()?;
    let none = !fixed.iter().any(|ip| config.is_allowed_node_ip(*ip));
    (none && config.kubelet().node_ip.is_none()).then(|| {
        "machine.nodeAddress.subnets matches none of the machine's addresses: the node will have \
         no IP address"
            .to_owned()
    })
}

/// Warns if `clusterDNS` is neither a Service address nor the link-local address of a node-local
/// DNS cache.
fn cluster_dns_outside_services(config: &MachineConfig) -> Option<String> {
    let dns_servers = config
        .kubelet()
        .extra_config
        .get("clusterDNS")?
        .as_array()?;
    let dns_servers = dns_servers
        .iter()
        .filter_map(|ip| ip.as_str()?.parse::<IpAddr>().ok());
    let services = config.service_subnets();
    let mut outside_services = dns_servers
        .filter(|ip| !is_link_local(*ip) && !services.iter().any(|net| net.contains(ip)));
    let ip = outside_services.next()?;
    let nets: Vec<_> = services.iter().map(IpNet::to_string).collect();
    Some(format!(
        "clusterDNS {ip} in machine.kubelet.extraConfig is outside the service subnet ({}): pods \
         on this node may be unable to resolve names",
        nets.join(",")
    ))
}

/// Warns about Docker Hub hostnames that never match. containerd looks up settings by the registry
/// in the image name, which is `docker.io`.
fn wrong_docker_hub_name(config: &MachineConfig) -> Option<String> {
    let containerd = config.containerd();
    let mirrors = containerd.registry_mirrors.keys();
    let mut named = mirrors.chain(containerd.registries.keys());
    let name =
        named.find(|name| ["registry-1.docker.io", "index.docker.io"].contains(&name.as_str()))?;
    Some(format!(
        "machine.containerd has an entry for {name}, which matches no image name: use docker.io for Docker Hub images"
    ))
}

/// URL path prefixes under which registry servers such as Nexus and Artifactory do serve the
/// registry API.
const REGISTRY_PATH_PREFIXES: [&str; 3] = ["repository/", "artifactory/", "api/"];

/// Warns about a mirror URL that looks like a Harbor project without `/v2`. Harbor serves projects
/// at `/v2/PROJECT`, and returns a web page for `/PROJECT/v2`.
fn mirror_path_without_v2(config: &MachineConfig) -> Option<String> {
    let mirrors = config.containerd().registry_mirrors.values();
    let mirrors = mirrors.filter(|mirror| !mirror.override_path);
    let mut urls = mirrors.flat_map(|mirror| &mirror.endpoints);
    urls.find_map(|url| {
        let (scheme, rest) = url.split_once("://")?;
        let (host, path) = rest.trim_end_matches('/').split_once('/')?;
        let known = path == "v2" || path.starts_with("v2/") || path.contains("/v2/");
        (!known
            && !REGISTRY_PATH_PREFIXES
                .iter()
                .any(|known| path.starts_with(known)))
        .then(|| {
            format!(
                "containerd will query the mirror {url} in machine.containerd.registryMirrors at \
                 /{path}/v2: for a Harbor project, use {scheme}://{host}/v2/{path}"
            )
        })
    })
}

fn hugepages_before_size(config: &MachineConfig) -> Option<String> {
    let arguments = &config.hardware().kernel_arguments;
    let first = |name: &str| {
        arguments
            .iter()
            .position(|argument| argument.starts_with(name))
    };
    let (count, size) = (first("hugepages=")?, first("hugepagesz=")?);
    (count < size).then(|| {
        "machine.kernelArguments has hugepages= before hugepagesz=: the count then applies to the \
         default huge page size"
            .to_owned()
    })
}

fn ipv6_disabled_but_used(config: &MachineConfig) -> Option<String> {
    let mut settings = config.sysctls().iter();
    let off = |(name, value): &(&String, &String)| {
        let name = name.replace('/', ".");
        value.trim() == "1"
            && ["all", "default"]
                .map(|of| format!("net.ipv6.conf.{of}.disable_ipv6"))
                .contains(&name)
    };
    let (name, _) = settings.find(off)?;
    let mut nets = config.pod_subnets().iter().chain(config.service_subnets());
    nets.any(|net| net.addr().is_ipv6()).then(|| {
        format!(
            "machine.sysctls disables IPv6 with {name}, but the cluster has IPv6 pod or service \
             subnets"
        )
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn warns_about_incomplete_network_and_ineffective_host_settings() {
        let warned = |machine: &str| {
            let text = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\n\
                 machine:\n  role: worker\n  hostname: w1\n  {machine}\n\
                 cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: 10.0.0.10\n  \
                 kubernetesVersion: v1.37.3\n"
            );
            super::super::warnings(&crate::parse_and_validate(text.as_bytes()).unwrap().config)
                .join("\n")
        };
        let network = |more: &str, other: &str| {
            format!(
                "network: {{interfaces: [{{name: eth0, addresses: [10.0.0.21/24]{more}}}]{other}}}"
            )
        };
        let (route, names) = (
            ", routes: [{to: 0.0.0.0/0, via: 10.0.0.1}]",
            ", nameservers: [10.0.0.1], timeServers: [10.0.0.1]",
        );
        let whole = network(route, names);
        assert_eq!(warned(&whole), "");
        assert!(warned(&network(route, "")).contains("no nameservers"));
        assert!(warned(&network(route, ", nameservers: [10.0.0.1]")).contains("no timeServers"));
        assert!(warned(&network("", names)).contains("no default route"));
        assert_eq!(warned(&network(", dhcp: true", "")), "");
        for (machine, expected) in [
            (
                "nodeAddress: {subnets: [10.9.0.0/16]}",
                "none of the machine's addresses",
            ),
            (
                "kubelet: {extraConfig: {clusterDNS: [10.43.0.10]}}",
                "is outside the service subnet",
            ),
            (
                "containerd: {registryMirrors: {registry-1.docker.io: {endpoints: [\"https://m.lan\"]}}}",
                "use docker.io for Docker Hub images",
            ),
            (
                "containerd: {registryMirrors: {docker.io: {endpoints: [\"https://m.lan/hub/\"]}}}",
                "https://m.lan/v2/hub",
            ),
            (
                "kernelArguments: [hugepages=8, hugepagesz=1G]",
                "hugepages= before",
            ),
        ] {
            let output = warned(&format!("{whole}\n  {machine}"));
            assert!(
                output.contains(expected) && output.lines().count() == 1,
                "{machine}: {output}"
            );
        }
        for machine in [
            "kubelet: {extraConfig: {clusterDNS: [169.254.20.10, 10.96.0.10]}}",
            "kernelArguments: [hugepagesz=1G, hugepages=8]",
            "containerd: {registryMirrors: {docker.io: {endpoints: [\"https://m.lan/hub\"], overridePath: true}}}",
            "containerd: {registryMirrors: {docker.io: {endpoints: [\"https://m.lan/v2/hub\", \"https://m.lan/repository/hub\"]}}}",
            "sysctls: {net.ipv6.conf.all.disable_ipv6: \"1\"}",
        ] {
            assert_eq!(warned(&format!("{whole}\n  {machine}")), "", "{machine}");
        }
    }
}
