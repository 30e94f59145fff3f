//! Renders the CNI config of the built-in pod network, which is a bridge on each node.

use ipnet::IpNet;
use machine_config::MachineConfig;
use machine_pki::Secret;
use serde_json::{Value, json};

use crate::render::files::RenderedFile;

/// The directory of the CNI plugins in the OS image.
pub(super) const CNI_BIN_DIR: &str = "/usr/lib/cni";
/// Where add-ons install their CNI plugins. The image's plugins are here too.
pub(super) const ADDON_CNI_BIN_DIR: &str = "/opt/cni/bin";
/// The directory in which containerd looks for CNI network configs.
pub(super) const CNI_CONFIG_DIR: &str = "/etc/cni/net.d";

/// The MTU that pods get if the CNI config sets none.
const DEFAULT_MTU: u32 = 1500;

/// Renders the CNI config for this node's pod CIDRs, one per IP family. `mtu` is the MTU of new pods.
///
/// Address allocations are stored in `/run`. No pod survives a power cut, so a list on disk would
/// leak one address for each pod that was running.
#[must_use]
pub fn cni_config(config: &MachineConfig, pod_cidrs: &[IpNet], mtu: Option<u32>) -> RenderedFile {
    let ranges: Vec<Value> = pod_cidrs
        .iter()
        .map(|net| json!([{ "subnet": net.trunc().to_string() }]))
        .collect();
    let routes: Vec<Value> = pod_cidrs
        .iter()
        .map(|net| {
            if net.addr().is_ipv4() {
                "0.0.0.0/0"
            } else {
                "::/0"
            }
        })
        .map(|default_route| json!({ "dst": default_route }))
        .collect();
    let mut network = json!({
        "cniVersion": "1.0.0",
        "name": config.cluster_name(),
        "plugins": [
            {
                "type": "bridge",
                "bridge": "cni0",
                "isGateway": true,
                // The plugin would also masquerade traffic to pods on other nodes. The machine's
                // own nftables table masquerades instead; see the `firewall` module.
                "ipMasq": false,
                "hairpinMode": true,
                "ipam": {
                    "type": "host-local",
                    "dataDir": "/run/cni/host-local",
                    "ranges": ranges,
                    "routes": routes,
                },
            },
            { "type": "portmap", "capabilities": { "portMappings": true } },
        ],
    });
    if let Some(mtu) = mtu.filter(|mtu| *mtu != DEFAULT_MTU) {
        network["plugins"][0]["mtu"] = mtu.into();
    }
    RenderedFile::root_only(
        format!("{CNI_CONFIG_DIR}/10-bridge.conflist"),
        pretty_json(&network),
    )
}

/// Returns the pod MTU in the text of a CNI config, if the first plugin sets an MTU.
pub(crate) fn mtu_in_cni_config(text: &Secret) -> Option<u32> {
    let network: Value = serde_json::from_str(text.expose()).ok()?;
    u32::try_from(network.pointer("/plugins/0/mtu")?.as_u64()?).ok()
}

/// The built-in network's CNI config, including the plugins that add-ons such as Istio have
/// appended to it.
pub(crate) struct CniConfigWithChainedPlugins {
    pub file: RenderedFile,
    /// Whether the file on the machine already has this content, in any formatting.
    pub up_to_date: bool,
}

/// Adds the other plugins in `current`, the file on the machine, to `own`. Returns `None` if `current` has no other plugins.
pub(crate) fn with_chained_plugins(
    own: &RenderedFile,
    current: &Secret,
) -> Option<CniConfigWithChainedPlugins> {
    let current: Value = serde_json::from_str(current.expose()).ok()?;
    let mut network: Value = serde_json::from_str(own.content.expose()).ok()?;
    let plugins = network.get_mut("plugins")?.as_array_mut()?;
    let is_chained = |plugin: &&Value| {
        plugin["type"].is_string() && plugins.iter().all(|own| own["type"] != plugin["type"])
    };
    let chained = current["plugins"].as_array()?.iter().filter(is_chained);
    let chained: Vec<Value> = chained.cloned().collect();
    if chained.is_empty() {
        return None;
    }
    plugins.extend(chained);
    Some(CniConfigWithChainedPlugins {
        // A plugin's settings may contain a token.
        file: RenderedFile::secret(&own.path, Secret::new(pretty_json(&network))),
        up_to_date: network == current,
    })
}

/// Formats a value as indented JSON, which is the only format that CNI accepts.
fn pretty_json(value: &Value) -> String {
    format!("{value:#}\n")
}

#[cfg(test)]
mod tests {
    use super::cni_config;

    #[test]
    fn pod_mtu_is_lowered_to_match_the_host_interface() {
        let text = "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {role: worker, hostname: w1}\n\
            cluster: {name: demo, id: 0123456789abcdef, controlPlaneEndpoint: 192.0.2.10, kubernetesVersion: v1.37.0}\n";
        let config = machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config;
        let sets_mtu_1400 = |mtu| {
            cni_config(&config, config.pod_subnets(), mtu)
                .content
                .expose()
                .contains("\"mtu\": 1400")
        };
        assert!(sets_mtu_1400(Some(1400)) && !sets_mtu_1400(Some(1500)) && !sets_mtu_1400(None));
    }
}
