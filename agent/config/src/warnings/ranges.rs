//! Warns about a pod subnet that is too small for the cluster to grow.

use ipnet::IpNet;

use crate::machine::MachineConfig;
use crate::types::Role;

/// A pod subnet with space for fewer nodes than this causes a warning.
const MIN_EXPECTED_NODES: u32 = 8;

/// Warns if the pod subnet has space for only a few nodes. Each node needs its own pod CIDR from
/// the subnet to run pods.
pub(super) fn small_pod_subnet_warning(config: &MachineConfig) -> Option<String> {
    let args = &config.controller_manager().extra_args;
    let allocates = !args
        .iter()
        .any(|arg| arg.name == "allocate-node-cidrs" && arg.value == "false");
    let controls = config.role() == Role::ControlPlane && allocates;
    let mut ranges = config.pod_subnets().iter().filter(|_| controls);
    ranges.find_map(|range| {
        let (flag, default_mask) = match range {
            IpNet::V4(_) => ("node-cidr-mask-size-ipv4", 24),
            IpNet::V6(_) => ("node-cidr-mask-size-ipv6", 64),
        };
        let mask_arg = args
            .iter()
            .rev()
            .find(|arg| arg.name == flag || arg.name == "node-cidr-mask-size");
        let node_mask = mask_arg
            .and_then(|arg| arg.value.parse::<u8>().ok())
            .unwrap_or(default_mask);
        let count = 1_u32.checked_shl(node_mask.checked_sub(range.prefix_len())?.into())?;
        (count < MIN_EXPECTED_NODES).then(|| {
            let nodes = match count {
                1 => "one node".to_owned(),
                count => format!("{count} nodes"),
            };
            format!(
                "cluster.networking.podSubnet {range} has space for only {nodes}: each node takes \
                 a /{node_mask}, and additional nodes cannot run pods"
            )
        })
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn warns_if_the_pod_subnet_has_space_for_only_a_few_nodes() {
        let warned = |cluster: &str| {
            let text = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: controlplane, hostname: cp1}}\n\
                 cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.example\n  \
                 kubernetesVersion: v1.37.3\n  {cluster}\n"
            );
            super::small_pod_subnet_warning(
                &crate::parse_and_validate(text.as_bytes()).unwrap().config,
            )
            .unwrap_or_default()
        };
        let range = |range: &str| {
            let services = if range.contains(',') {
                "10.96.0.0/16,fd00:2::/112"
            } else {
                "10.96.0.0/16"
            };
            format!("networking: {{podSubnet: \"{range}\", serviceSubnet: \"{services}\"}}")
        };
        assert!(warned(&range("192.168.32.0/22")).contains("has space for only 4 nodes"));
        assert!(
            warned(&range("10.244.0.0/16,fd00:1::/64"))
                .contains("fd00:1::/64 has space for only one node")
        );
        let smaller =
            "controllerManager: {extraArgs: [{name: node-cidr-mask-size, value: \"26\"}]}";
        let smaller = format!("{}\n  {smaller}", range("192.168.32.0/22"));
        for cluster in [range("10.244.0.0/16"), range("10.244.0.0/21"), smaller] {
            assert_eq!(warned(&cluster), "", "{cluster}");
        }
    }
}
