//! Clusters that another tool creates, and that machines with the agent join later.

use anyhow::Context;

use super::{Clock, Cluster, Net, Node, TestDir, address};
use crate::netns::kubeadm;

impl Cluster {
    /// Creates powered-off container machines without configs, and a load balancer without enabled
    /// backends.
    pub fn without_configs(test_name: &str, names: &[&str]) -> anyhow::Result<Self> {
        let shop = TestDir::new(test_name)?;
        let nodes = names.iter().enumerate();
        let nodes = nodes.map(|(index, name)| Node::new(shop.path(), name, &address(index)));
        let cluster = Self {
            nodes: nodes.collect::<Result<_, _>>()?,
            balancer: None,
            documents: shop.path().join("demo"),
            clock: Clock::default(),
            shop,
            net: Net::new()?,
        };
        let mut cluster = cluster.with_balancer(0..names.len())?;
        for name in names {
            cluster.set_load_balanced(name, false)?;
        }
        Ok(cluster)
    }

    /// Powers on a machine with an OS that has no agent.
    pub fn power_on_without_agent(&mut self, name: &str) -> anyhow::Result<&Node> {
        let node = self.node(name)?;
        let base = node.image.clone().map_or_else(kubeadm::base_image, Ok)?;
        let image = node.derive_image(&base, &kubeadm::kernel_arguments(name))?;
        node.power_on_from(&image, &Clock::default())?;
        Ok(node)
    }

    /// Adds a machine to the load balancer or removes the machine. Open connections are kept.
    pub fn set_load_balanced(&mut self, name: &str, enabled: bool) -> anyhow::Result<()> {
        let address = self.node_ref(name)?.address.clone();
        let balancer = self.balancer.as_mut().context("no load balancer")?;
        balancer.set_enabled(&address, enabled)
    }
}
