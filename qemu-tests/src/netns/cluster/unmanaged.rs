//! Clusters that another tool creates, and that machines with the agent join later.

use anyhow::Context;

use super::{Backend, Cluster, Net, Node, NodeBinaries, TestDir, address};

impl Cluster {
    /// Creates powered-off container machines without configs, and a load balancer without enabled
    /// backends.
    pub fn without_configs(test_name: &str, names: &[&str]) -> anyhow::Result<Self> {
        let shop = TestDir::new(test_name)?;
        let programs = NodeBinaries::from_env(Backend::Containers)?;
        let nodes = names.iter().enumerate();
        let nodes = nodes
            .map(|(index, name)| Node::new(&programs, shop.path(), (name, &address(index)), b""));
        let cluster = Self {
            nodes: nodes.collect::<Result<_, _>>()?,
            balancer: None,
            documents: shop.path().join("demo"),
            programs,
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
        let (node, net, programs) = self.node_with_environment(name)?;
        let programs = NodeBinaries {
            has_agent: false,
            ..programs.clone()
        };
        node.power_on(net, &programs)?;
        Ok(node)
    }

    /// Adds a machine to the load balancer or removes the machine. Open connections are kept.
    pub fn set_load_balanced(&mut self, name: &str, enabled: bool) -> anyhow::Result<()> {
        let address = self.node_ref(name)?.address.clone();
        let balancer = self.balancer.as_mut().context("no load balancer")?;
        balancer.set_enabled(&address, enabled)
    }
}
