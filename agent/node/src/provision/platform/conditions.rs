//! Reports settings that cannot work on this machine's platform.

use machine_config::{MachineConfig, NetworkAddon, PodTunnel};
use machine_plan::facts::PlatformFacts;

use crate::conditions::{Condition, ConditionKind};

/// Returns the conditions that result from the config and the platform. `has_peers` is whether the
/// cluster has other Nodes.
pub fn platform_conditions(
    config: &MachineConfig,
    facts: &PlatformFacts,
    has_peers: bool,
) -> Vec<Condition> {
    let mut conditions = Vec::new();
    if !config.role().is_kubernetes_node() {
        return conditions;
    }
    let routes_pods_directly = match config.network_addon() {
        NetworkAddon::Bridge => config.pod_tunnel() != PodTunnel::WireGuard,
        NetworkAddon::Manifests(_) | NetworkAddon::None => false,
    };
    if let Some(name) = &facts.name
        && routes_pods_directly
        && has_peers
    {
        let message = format!(
            "the pod network has no tunnel, and {name} drops packets with pod addresses by \
             default, so pods cannot reach pods on other nodes"
        );
        conditions.push(Condition::new(
            ConditionKind::PodNetworkUnroutable,
            "platform",
            message,
        ));
    }
    // On other platforms, such as Proxmox and vSphere, the cloud controller manager sets the ID.
    if config.kubelet().needs_provider_id() && facts.awaits_provider_id {
        conditions.push(Condition::new(
            ConditionKind::CloudMetadataMissing,
            "provider ID",
            "machine.cloudProvider is external, but the platform has not supplied a provider ID",
        ));
    }
    if config.network().firewall.block_pod_metadata_access && facts.metadata_endpoints.is_empty() {
        let message = "pods' access to the metadata service is not blocked, because the service's address is unknown";
        let condition = Condition::new(ConditionKind::CloudMetadataMissing, "firewall", message);
        conditions.push(
            condition.with_next_step(
                "correct or remove the credential machined.metadata_url, and reboot",
            ),
        );
    }
    conditions
}
