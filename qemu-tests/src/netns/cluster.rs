//! A cluster behind a load balancer or a virtual IP.

mod unmanaged;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};

use super::balancer::Balancer;
use super::clock::Clock;
use super::net::{ENDPOINT, Net};
use super::node::Node;
use crate::command::{gen_config, gen_enrolment, run_quietly};
use crate::deadline::Deadline;
use crate::put;
use crate::vm::{Image, TestDir};

/// The address that the control planes share in clusters with a virtual IP.
pub const VIRTUAL_IP: &str = "192.0.2.100";

/// The machines of one cluster. The network is the last field, so that it is dropped last.
pub struct Cluster {
    nodes: Vec<Node>,
    balancer: Option<Balancer>,
    pub(super) documents: PathBuf,
    pub(super) clock: Clock,
    shop: TestDir,
    net: Net,
}

impl Cluster {
    /// Creates powered-off control planes and their configs, behind a load balancer.
    pub fn new(test_name: &str, names: &[&str]) -> anyhow::Result<Self> {
        Self::with_gen_config_args(test_name, names, &[])
    }

    /// Like [`Self::new`], with extra arguments for `gen config`.
    pub fn with_gen_config_args(
        test_name: &str,
        names: &[&str],
        extra_args: &[&str],
    ) -> anyhow::Result<Self> {
        let endpoint = format!("{ENDPOINT}:6443");
        let control_plane_list = node_list(names, 0);
        let words = [
            "--endpoint",
            &endpoint,
            "--control-planes",
            &control_plane_list,
        ];
        let words = [&words[..], extra_args].concat();
        Self::generate(test_name, names, &words)?.with_balancer(0..names.len())
    }

    /// Creates control planes followed by workers.
    pub fn with_workers(
        test_name: &str,
        control_planes: &[&str],
        workers: &[&str],
    ) -> anyhow::Result<Self> {
        let endpoint = format!("{ENDPOINT}:6443");
        let (serving, working) = (
            node_list(control_planes, 0),
            node_list(workers, control_planes.len()),
        );
        let words = [
            "--endpoint",
            &endpoint,
            "--control-planes",
            &serving,
            "--workers",
            &working,
        ];
        let cluster = Self::generate(test_name, &[control_planes, workers].concat(), &words)?;
        cluster.with_balancer(0..control_planes.len())
    }

    fn with_balancer(mut self, to: Range<usize>) -> anyhow::Result<Self> {
        let to: Vec<_> = self.nodes[to]
            .iter()
            .map(|node| node.address.as_str())
            .collect();
        self.balancer = Some(Balancer::start(&to)?);
        Ok(self)
    }

    /// Creates control planes and dedicated machines with the role `etcd`. The load balancer
    /// forwards to the control planes.
    pub fn with_dedicated_etcd(
        test_name: &str,
        etcd: &[&str],
        control_planes: &[&str],
    ) -> anyhow::Result<Self> {
        let endpoint = format!("{ENDPOINT}:6443");
        let (at, control_plane_list) = (node_list(etcd, 0), node_list(control_planes, etcd.len()));
        let words = ["--endpoint", &endpoint, "--etcd-nodes", &at];
        let words = [&["--control-planes", &control_plane_list], &words[..]].concat();
        let names = [etcd, control_planes].concat();
        Self::generate(test_name, &names, &words)?.with_balancer(etcd.len()..names.len())
    }

    /// Like [`Self::new`], but with a virtual IP instead of a load balancer.
    pub fn with_virtual_ip(test_name: &str, names: &[&str]) -> anyhow::Result<Self> {
        let control_plane_list = node_list(names, 0);
        let words = [
            "--virtual-ip",
            VIRTUAL_IP,
            "--control-planes",
            &control_plane_list,
        ];
        Self::generate(test_name, names, &words)
    }

    fn generate(test_name: &str, names: &[&str], words: &[&str]) -> anyhow::Result<Self> {
        let (shop, net) = (TestDir::new(test_name)?, Net::new()?);
        let home = shop.path();
        let args = ["--name", "demo", "--node-subnets", "192.0.2.0/24"];
        let documents = gen_config(home, "demo", &[&args, words].concat())?;
        let mut nodes = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let bundle = gen_enrolment(home, &documents, name)?;
            let mut node = Node::new(home, name, &address(index))?;
            node.enrolment_bundle = String::from_utf8(bundle)?;
            nodes.push(node);
        }
        Ok(Self {
            nodes,
            balancer: None,
            documents,
            clock: Clock::default(),
            shop,
            net,
        })
    }

    /// Creates a running cluster: bootstraps the first machine and waits until all machines have
    /// joined.
    pub fn bootstrapped(test_name: &str, names: &[&str]) -> anyhow::Result<Self> {
        let mut cluster = Self::new(test_name, names)?;
        cluster.power_on(names)?;
        cluster.enrol(names)?;
        cluster.bootstrap(names[0], 180)?;
        cluster.until_joined(names, 180)?;
        Ok(cluster)
    }

    /// Adds a firewall rule that opens `port` to all sources. Call this before the configs are
    /// applied.
    pub fn open_port(&self, rule_name: &str, port: u16) -> anyhow::Result<()> {
        let entry = format!(
            "  network: {{firewall: {{ingress: [{{name: {rule_name}, ports: [{port}]}}]}}}}\n"
        );
        self.add_to_configs("machine", &entry)
    }

    /// Adds `entry` to a section of every machine's config. Call this before the configs are
    /// applied.
    pub fn add_to_configs(&self, section: &str, entry: &str) -> anyhow::Result<()> {
        let begin = format!("\n{section}:\n");
        for node in &self.nodes {
            self.edit_config(&node.name, &begin, &format!("{begin}{entry}"))?;
        }
        Ok(())
    }

    /// Replaces the first occurrence of `from` with `to` in a machine's config, and returns the
    /// file's path.
    pub fn edit_config(&self, name: &str, from: &str, to: &str) -> anyhow::Result<String> {
        let path = self.documents.join(format!("{name}.yaml"));
        let text = std::fs::read_to_string(&path);
        let text = text.with_context(|| format!("read {}", path.display()))?;
        ensure!(
            text.contains(from),
            "{} does not contain the text to replace",
            path.display()
        );
        put(&path, &text.replacen(from, to, 1))?;
        Ok(path.display().to_string())
    }

    /// Returns the folder with the generated configs.
    pub fn config_dir(&self) -> &Path {
        &self.documents
    }

    /// Returns the machine with this name.
    pub fn node(&mut self, name: &str) -> anyhow::Result<&mut Node> {
        let node = self.nodes.iter_mut().find(|node| node.name == name);
        node.with_context(|| format!("no machine {name}"))
    }

    /// Like [`Self::node`], but returns a shared reference.
    pub fn node_ref(&self, name: &str) -> anyhow::Result<&Node> {
        let node = self.nodes.iter().find(|node| node.name == name);
        node.with_context(|| format!("no machine {name}"))
    }

    /// Starts a single ARP lookup for a powered-off machine, which fails after 5 s. Connections to
    /// the machine during that time fail with the lookup, even if the machine has been powered on
    /// since.
    pub fn start_failing_arp_lookup(&self, name: &str) -> anyhow::Result<()> {
        let [nsenter, space] = Net::operator_prefix();
        let ask = "cd /proc/sys/net/ipv4/neigh/bridge0 && echo 1 >mcast_solicit && echo 5000 >retrans_time_ms \
                   && ip neigh flush dev bridge0 && echo >/dev/udp/$0/9";
        let words = [&space, "bash", "-c", ask, &self.node_ref(name)?.address];
        let deadline = Deadline::new(20, format!("the ARP lookup for {name} to start"));
        let output = run_quietly(Path::new(&nsenter), &words, &[], &deadline)?;
        ensure!(
            output.code == 0,
            "cannot start an ARP lookup for {name}: {}",
            output.stderr
        );
        Ok(())
    }

    /// Makes all machines install `image` instead of the image under test.
    pub fn use_image(&mut self, image: &Image) {
        for node in &mut self.nodes {
            node.image = Some(image.clone());
        }
    }

    /// Powers on the named machines.
    pub fn power_on(&mut self, names: &[&str]) -> anyhow::Result<()> {
        for name in names {
            let clock = self.clock.clone();
            self.node(name)?.power_on(&clock)?;
        }
        Ok(())
    }

    /// Cuts a machine's power.
    pub fn cut_power(&mut self, name: &str) -> anyhow::Result<()> {
        self.node(name)?.cut_power();
        Ok(())
    }

    /// Gives a powered-off machine a new enrolment bundle, from the cluster's current secrets.
    pub fn renew_enrolment_bundle(&mut self, name: &str) -> anyhow::Result<()> {
        let (secrets, file) = (
            self.documents.join("secrets.yaml"),
            self.home().join("renewed.pem"),
        );
        let [secrets, path] = [&secrets, &file].map(|path| path.display().to_string());
        let generate = [
            "gen",
            "enrolment",
            name,
            "--secrets",
            &secrets,
            "-o",
            &path,
            "--force",
        ];
        self.machinectl(&generate, 30)?;
        self.set_enrolment_bundle(name, &std::fs::read_to_string(file)?)
    }

    /// Sets the enrolment bundle with which a machine is powered on next. Empty text is no bundle.
    pub fn set_enrolment_bundle(&mut self, name: &str, bundle: &str) -> anyhow::Result<()> {
        bundle.clone_into(&mut self.node(name)?.enrolment_bundle);
        Ok(())
    }

    /// Allows shifting the clock of machines that are powered on afterwards. Every clock read then
    /// needs a system call, which is slightly slower.
    pub fn enable_clock_shifting(&mut self) -> anyhow::Result<()> {
        self.clock = Clock::shiftable(self.home())?;
        Ok(())
    }

    /// Advances the clocks of all running machines and of the operator by `days`.
    pub fn advance_days(&self, days: i64) -> anyhow::Result<()> {
        eprintln!("advancing the clock by {days} days");
        let offset = self.clock.advance(days * 86_400)?;
        // Let in-flight requests finish first, while their certificates are still valid.
        std::thread::sleep(Duration::from_secs(1));
        let running = || self.nodes.iter().filter(|node| node.is_on());
        running().try_for_each(|node| super::clock::shift_machine(node.init_pid()?, offset))?;
        // Each agent would run a reconcile pass within five minutes anyway.
        running().try_for_each(Node::wake_agent)
    }

    /// Waits until a machine goes down to reboot, and leaves it powered off.
    pub fn wait_until_down_for_reboot(&mut self, name: &str, seconds: u64) -> anyhow::Result<()> {
        self.node(name)?.wait_for_reboot(seconds)?;
        self.cut_power(name)
    }

    /// Waits until a machine has gone down to reboot, and has started its next boot.
    pub fn complete_reboot(&mut self, name: &str, seconds: u64) -> anyhow::Result<()> {
        self.node(name)?.wait_for_next_boot(seconds)
    }

    /// Connects or disconnects a machine's network cable.
    pub fn set_link(&mut self, name: &str, connected: bool) -> anyhow::Result<()> {
        let what = if connected {
            "connected"
        } else {
            "disconnected"
        };
        eprintln!("the network cable of {name} is {what}");
        self.net.set_link(&self.node_ref(name)?.link()?, connected)
    }

    /// Returns the machines that hold the virtual IP.
    pub fn holders(&self) -> anyhow::Result<Vec<String>> {
        self.holders_of(VIRTUAL_IP)
    }

    /// Returns the running machines that have `address` on an interface.
    pub fn holders_of(&self, address: &str) -> anyhow::Result<Vec<String>> {
        let mut holders = Vec::new();
        for node in self.nodes.iter().filter(|node| node.is_on()) {
            // A machine that is rebooting has no network namespace.
            let Ok([nsenter, space]) = node.network_prefix() else {
                continue;
            };
            let words = [&space, "ip", "-o", "address", "show"];
            let deadline = Deadline::new(20, format!("the addresses of {}", node.name));
            let shown = run_quietly(Path::new(&nsenter), &words, &[], &deadline)?;
            if shown.stdout.contains(&format!(" {address}/")) {
                holders.push(node.name.clone());
            }
        }
        Ok(holders)
    }

    /// Returns the test's directory.
    pub fn home(&self) -> &Path {
        self.shop.path()
    }

    /// Powers off the machines and removes the test's directory after the test has passed.
    pub fn done(self) {
        drop((self.nodes, self.balancer));
        self.shop.done();
    }
}

/// Formats machines as a `name=address` list for `gen config`. `before` is the number of machines
/// that precede them.
fn node_list(names: &[&str], before: usize) -> String {
    let at = names.iter().zip(before..);
    let at: Vec<_> = at
        .map(|(name, i)| format!("{name}={}", address(i)))
        .collect();
    at.join(",")
}

fn address(index: usize) -> String {
    format!("192.0.2.{}", 11 + index)
}
