//! Chooses pod subnets for a cluster's first nodes in the same way as kube-controller-manager.

use ipnet::IpNet;
use machine_config::MachineConfig;

/// The controller manager's default prefix length for a node's pod subnet
/// (`--node-cidr-mask-size-ipv4` and `-ipv6`).
const IPV4_NODE_PREFIX_LEN: u8 = 24;
const IPV6_NODE_PREFIX_LEN: u8 = 64;

/// Prefixes of the controller manager flags that change or disable its subnet allocation.
const ALLOCATION_FLAGS: [&str; 7] = [
    "allocate-node-cidrs",
    "cidr-allocator-type",
    "cloud-provider",
    "cluster-cidr",
    "controllers",
    "node-cidr-mask-size",
    "service-cluster-ip-range",
];

/// Returns the pod subnets that the controller manager would allocate to the next node: the lowest
/// free subnet of each address family. The allocator treats existing assignments as taken when it
/// starts, so they can be assigned in advance.
///
/// Returns `None` if extra arguments change the allocation or no subnet is free.
#[must_use]
pub fn next_pod_cidrs(config: &MachineConfig, taken: &[IpNet]) -> Option<Vec<IpNet>> {
    let affects_allocation =
        |name: &str| ALLOCATION_FLAGS.iter().any(|word| name.starts_with(word));
    let settings = config.controller_manager();
    if config.pod_subnets().is_empty()
        || settings
            .extra_args
            .iter()
            .any(|arg| affects_allocation(&arg.name))
    {
        return None;
    }
    let next = |range: &IpNet| {
        let length = if range.addr().is_ipv4() {
            IPV4_NODE_PREFIX_LEN
        } else {
            IPV6_NODE_PREFIX_LEN
        };
        // The allocator skips subnets that overlap the service range.
        let overlaps = |a: &IpNet, b: &IpNet| a.contains(b) || b.contains(a);
        let others = || config.service_subnets().iter().chain(taken);
        let free = |subnet: &IpNet| others().all(|other| !overlaps(other, subnet));
        range.subnets(length).ok()?.find(free)
    };
    config.pod_subnets().iter().map(next).collect()
}

/// The shortest leader lease, in seconds, under which the agent assigns pod subnets. This is the
/// controller manager's default.
const MIN_LEASE_SECONDS: u32 = 15;

/// Whether the controller manager elects its leader with the default Lease object and a lease
/// duration of at least 15 seconds. If so, the agent can keep the controller manager from leading
/// by holding that Lease.
#[must_use]
pub fn uses_default_leader_lease(config: &MachineConfig) -> bool {
    config.controller_manager().extra_args.iter().all(|arg| {
        let is_long_enough = |value: &str| {
            let seconds = value.strip_suffix('s').and_then(|n| n.parse().ok());
            seconds.is_some_and(|seconds: u32| seconds >= MIN_LEASE_SECONDS)
        };
        match arg.name.as_str() {
            "leader-elect" => arg.value == "true",
            "leader-elect-lease-duration" => is_long_enough(&arg.value),
            name => !name.starts_with("leader-elect-resource-"),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = "apiVersion: machined/v1\nkind: MachineConfig\n\
        machine: {role: controlplane, hostname: n1}\n\
        cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.demo.example\n  \
        kubernetesVersion: v1.30.0\n";

    fn first_pod_cidrs(cluster: &str) -> Option<Vec<String>> {
        let text = format!("{DOCUMENT}  {cluster}\n");
        let config = machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config;
        let cidrs = next_pod_cidrs(&config, &[])?;
        Some(cidrs.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn default_leader_lease_is_not_assumed_if_election_is_off_renamed_or_its_lease_short() {
        for (name, value, expected) in [
            ("v", "2", true),
            ("leader-elect", "false", false),
            ("leader-elect-lease-duration", "120s", true),
            ("leader-elect-lease-duration", "10s", false),
            ("leader-elect-lease-duration", "1m", false),
            ("leader-elect-retry-period", "1s", true),
            ("leader-elect-resource-name", "other", false),
        ] {
            let args = format!("[{{name: {name}, value: \"{value}\"}}]");
            let text = format!("{DOCUMENT}  controllerManager: {{extraArgs: {args}}}\n");
            let config = machine_config::parse_and_validate(text.as_bytes())
                .unwrap()
                .config;
            assert_eq!(
                uses_default_leader_lease(&config),
                expected,
                "{name} {value}"
            );
        }
    }

    #[test]
    fn dual_stack_pod_cidrs_are_allocated_in_order_skipping_taken_ones_until_exhausted() {
        let networking = "networking: {podSubnet: \"10.1.0.0/22,fd00:1::/62\", serviceSubnet: \"10.96.0.0/16,fd00:2::/112\"}";
        let config =
            machine_config::parse_and_validate(format!("{DOCUMENT}  {networking}\n").as_bytes());
        let config = config.unwrap().config;
        // One node already has a subnet with a different prefix length.
        let mut taken = vec!["10.1.1.128/25".parse().unwrap()];
        let mut allocated = Vec::new();
        while let Some(next) = next_pod_cidrs(&config, &taken) {
            allocated.push(next.iter().map(ToString::to_string).collect::<Vec<_>>());
            taken.extend(next);
        }
        let expected = [
            ["10.1.0.0/24", "fd00:1::/64"],
            ["10.1.2.0/24", "fd00:1:0:1::/64"],
            ["10.1.3.0/24", "fd00:1:0:2::/64"],
        ];
        assert_eq!(allocated, expected);
    }

    #[test]
    fn first_node_gets_the_lowest_subnet_of_each_ip_family() {
        for (cluster, expected) in [
            // A service subnet inside the pod subnet is skipped.
            (
                "networking: {podSubnet: 10.96.0.0/12, serviceSubnet: 10.96.0.0/20}",
                Some(vec!["10.96.16.0/24"]),
            ),
            ("networking: {}", Some(vec!["10.244.0.0/24"])),
            (
                "networking: {podSubnet: 10.32.7.0/24}",
                Some(vec!["10.32.7.0/24"]),
            ),
            (
                "networking: {podSubnet: \"fd00:1::/56,10.1.0.0/16\", serviceSubnet: \"fd00:2::/112,10.96.0.0/16\"}",
                Some(vec!["fd00:1::/64", "10.1.0.0/24"]),
            ),
            (
                "controllerManager: {extraArgs: [{name: node-cidr-mask-size-ipv4, value: \"26\"}]}",
                None,
            ),
        ] {
            let expected = expected.map(|e| e.into_iter().map(str::to_owned).collect());
            assert_eq!(first_pod_cidrs(cluster), expected, "{cluster}");
        }
    }
}
