//! The host facts: properties of the machine that rendering needs in addition to the config.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use machine_config::NetworkSettings;
use serde::{Deserialize, Serialize};

use crate::extensions::ExtensionFacts;

/// Properties of the machine that are detected at run time and are not part of its config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFacts {
    /// The node's primary address. etcd and the API server advertise it, and kubelet uses it as the
    /// node IP.
    pub node_ip: IpAddr,
    /// The network interface that has the node IP.
    #[serde(default)]
    pub interface: Option<String>,
    /// The MTU of the node IP's interface, if known.
    #[serde(default)]
    pub mtu: Option<u32>,
    /// The interface in the virtual IP's subnet, if it differs from the node IP's interface.
    #[serde(default)]
    pub shared_interface: Option<String>,
    /// Every address of the machine that other machines can use.
    pub addresses: Vec<IpAddr>,
    /// The subnets that [`HostFacts::interface`] is in.
    #[serde(default)]
    pub subnets: Vec<IpNet>,
    /// The node IPs of all control planes that this machine has discovered, in this or an earlier
    /// boot.
    #[serde(default)]
    pub control_planes: Vec<IpAddr>,
    /// The last known node IPs of the cluster's other Nodes, sorted. Only the firewall may use
    /// them, so that a joining node restarts no component.
    #[serde(skip)]
    pub peer_addresses: Vec<IpAddr>,
    /// The DNS servers that the machine uses, in order of preference. Empty if none are known.
    #[serde(default)]
    pub nameservers: Vec<IpAddr>,
    /// The network from the NoCloud seed that the machine had before its first config. Empty if it had none.
    #[serde(skip)]
    pub seed_network: NetworkSettings,
    /// The values from the cloud's metadata.
    #[serde(skip)]
    pub platform: Box<PlatformFacts>,
    /// The extensions that are active, and those to activate.
    #[serde(skip)]
    pub extensions: ExtensionFacts,
    /// The machine's memory in kB, if known.
    #[serde(default)]
    pub memory: Option<u64>,
    /// Whether the running kernel was booted with arguments from a machine config.
    #[serde(default)]
    pub kernel_arguments: bool,
    /// Whether swap is still active for pods, because of the current or an earlier config.
    #[serde(default)]
    pub swap: bool,
    /// Whether systemd-resolved is running. If so, `/etc/resolv.conf` points to its loopback stub
    /// resolver, which pods cannot reach.
    pub resolv_conf_stub: bool,
    /// Whether the machine is a container in a user namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub container: bool,
}

/// The validated values that a cloud platform supplies. A machine that was configured before its
/// platform was detected has at most a provider ID and the metadata endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PlatformFacts {
    /// The platform's name, such as `aws`.
    pub name: Option<String>,
    pub provider_id: Option<String>,
    /// Whether the machine is on a supported platform that has not supplied the provider ID yet.
    pub awaits_provider_id: bool,
    pub zone: Option<String>,
    pub region: Option<String>,
    /// The instance's public address. With 1:1 NAT, no interface has this address.
    pub public_address: Option<IpAddr>,
    pub time_servers: Vec<String>,
    /// The destinations that `blockPodMetadataAccess` blocks.
    pub metadata_endpoints: Vec<SocketAddr>,
}

impl HostFacts {
    /// Returns the facts of a machine that has only this address, with defaults for everything
    /// else.
    #[must_use]
    pub fn with_node_ip(node_ip: IpAddr) -> Self {
        Self {
            node_ip,
            interface: None,
            mtu: None,
            shared_interface: None,
            addresses: vec![node_ip],
            subnets: Vec::new(),
            control_planes: Vec::new(),
            peer_addresses: Vec::new(),
            nameservers: Vec::new(),
            seed_network: NetworkSettings::default(),
            platform: Box::default(),
            extensions: ExtensionFacts::default(),
            memory: None,
            kernel_arguments: false,
            swap: false,
            resolv_conf_stub: true,
            container: false,
        }
    }
}
