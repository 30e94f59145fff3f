//! What rendering must know of the machine beyond its config.

use std::net::IpAddr;

use ipnet::IpNet;
use machine_config::Network;
use serde::{Deserialize, Serialize};

/// Facts of the machine that its config does not say.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFacts {
    /// The node's own address: what etcd and the API server advertise, and the kubelet's node IP.
    pub node_ip: IpAddr,
    /// The network interface that has it.
    #[serde(default)]
    pub interface: Option<String>,
    /// How large its packets may be, where that is known.
    #[serde(default)]
    pub mtu: Option<u32>,
    /// The interface that is in the virtual IP's subnet, where that is another one.
    #[serde(default)]
    pub shared_interface: Option<String>,
    /// Every address of the machine that other machines can use.
    pub addresses: Vec<IpAddr>,
    /// The subnets that [`HostFacts::interface`] is in.
    #[serde(default)]
    pub subnets: Vec<IpNet>,
    /// The own addresses of all control planes that this machine has heard of, also in an earlier boot.
    #[serde(default)]
    pub control_planes: Vec<IpAddr>,
    /// The DNS servers that the machine asks itself, the first first; none where it knows none.
    #[serde(default)]
    pub nameservers: Vec<IpAddr>,
    /// The network from the NoCloud seed that the machine had before its first config. Empty if it had none.
    #[serde(skip)]
    pub seed_network: Network,
    /// The machine's memory in kB, where it is known.
    #[serde(default)]
    pub memory: Option<u64>,
    /// Whether the kernel was started with arguments of a config.
    #[serde(default)]
    pub kernel_arguments: bool,
    /// Whether pods have swap still, by the config or by one before it.
    #[serde(default)]
    pub swap: bool,
    /// systemd-resolved runs, so `/etc/resolv.conf` names its stub on loopback, which is of no use
    /// inside a pod.
    pub resolv_conf_stub: bool,
}

impl HostFacts {
    /// Of a machine with one address, of which nothing else is known.
    #[must_use]
    pub fn at(node_ip: IpAddr) -> Self {
        Self {
            node_ip,
            interface: None,
            mtu: None,
            shared_interface: None,
            addresses: vec![node_ip],
            subnets: Vec::new(),
            control_planes: Vec::new(),
            nameservers: Vec::new(),
            seed_network: Network::default(),
            memory: None,
            kernel_arguments: false,
            swap: false,
            resolv_conf_stub: true,
        }
    }
}
