//! Namespace machines without the agent, for building a control plane with another tool such as
//! kubeadm. `node-double` mocks systemd and the kubelet, and a load balancer serves the cluster
//! endpoint.

use super::net::Net;
use super::node::Node;
use super::programs::{Backend, Balancer, NodeBinaries};
use crate::vm::TestDir;

/// Running machines without the agent. The network is the last field, so that it is dropped last.
pub struct AgentlessCluster {
    /// The machines.
    pub nodes: Vec<Node>,
    balancer: Balancer,
    shop: TestDir,
    net: Net,
}

impl AgentlessCluster {
    /// Creates and powers on machines with these names.
    pub fn new(test_name: &str, double: &str, names: &[&str]) -> anyhow::Result<Self> {
        let programs = NodeBinaries::from_env(Backend::Mock(double))?.without_agent();
        let (shop, net) = (TestDir::new(test_name)?, Net::new()?);
        let mut nodes = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let address = format!("192.0.2.{}", 11 + index);
            let mut node = Node::new(&programs, shop.path(), (name, &address), b"")?;
            node.power_on(&net, &programs)?;
            nodes.push(node);
        }
        let to: Vec<_> = nodes.iter().map(|node| node.address.as_str()).collect();
        let balancer = Balancer::start(&to)?;
        Ok(Self {
            nodes,
            balancer,
            shop,
            net,
        })
    }

    /// Powers off the machines and removes their files after a successful run.
    pub fn done(self) {
        let Self {
            mut nodes,
            balancer,
            shop,
            net,
        } = self;
        for node in &mut nodes {
            node.cut_power(&net);
        }
        drop(balancer);
        shop.done();
    }
}
