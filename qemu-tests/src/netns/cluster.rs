//! A cluster of namespace machines behind a load balancer or a virtual IP.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::net::{ENDPOINT, Net};
use super::node::{Ended, Node};
use super::programs::{Balancer, Programs};
use crate::command::{enrolment, gen_config, run_quietly};
use crate::deadline::Deadline;
use crate::put;
use crate::vm::Workshop;

/// The address that the control planes share in clusters with a virtual IP.
pub const VIRTUAL_IP: &str = "192.0.2.100";

/// The machines of one cluster. The network is the last field, so that it is dropped last.
pub struct Cluster {
    nodes: Vec<Node>,
    balancer: Option<Balancer>,
    pub(super) documents: PathBuf,
    pub(super) programs: Programs,
    shop: Workshop,
    net: Net,
}

impl Cluster {
    /// Creates powered-off control planes and their configs, behind a load balancer.
    pub fn new(story: &str, double: &str, names: &[&str]) -> anyhow::Result<Self> {
        Self::with(story, double, names, &[])
    }

    /// Like [`Self::new`], with extra arguments for `gen config`.
    pub fn with(story: &str, double: &str, names: &[&str], more: &[&str]) -> anyhow::Result<Self> {
        let endpoint = format!("{ENDPOINT}:6443");
        let said = placed(names, 0);
        let words = ["--endpoint", &endpoint, "--control-planes", &said];
        let words = [&words[..], more].concat();
        Self::described(story, double, names, &words)?.balanced(0..names.len())
    }

    /// Creates control planes followed by workers.
    pub fn with_workers(
        story: &str,
        double: &str,
        control_planes: &[&str],
        workers: &[&str],
    ) -> anyhow::Result<Self> {
        let endpoint = format!("{ENDPOINT}:6443");
        let (serving, working) = (
            placed(control_planes, 0),
            placed(workers, control_planes.len()),
        );
        let words = [
            "--endpoint",
            &endpoint,
            "--control-planes",
            &serving,
            "--workers",
            &working,
        ];
        let cluster = Self::described(story, double, &[control_planes, workers].concat(), &words)?;
        cluster.balanced(0..control_planes.len())
    }

    fn balanced(mut self, to: Range<usize>) -> anyhow::Result<Self> {
        let to: Vec<_> = self.nodes[to]
            .iter()
            .map(|node| node.address.as_str())
            .collect();
        self.balancer = Some(Balancer::start(&self.programs, &to)?);
        Ok(self)
    }

    /// Creates control planes and dedicated machines with the role `etcd`. The load balancer
    /// forwards to the control planes.
    pub fn apart(
        story: &str,
        double: &str,
        etcd: &[&str],
        control_planes: &[&str],
    ) -> anyhow::Result<Self> {
        let endpoint = format!("{ENDPOINT}:6443");
        let (at, said) = (placed(etcd, 0), placed(control_planes, etcd.len()));
        let words = ["--endpoint", &endpoint, "--etcd-nodes", &at];
        let words = [&["--control-planes", &said], &words[..]].concat();
        let names = [etcd, control_planes].concat();
        Self::described(story, double, &names, &words)?.balanced(etcd.len()..names.len())
    }

    /// Like [`Self::new`], but with a virtual IP instead of a load balancer.
    pub fn sharing(story: &str, double: &str, names: &[&str]) -> anyhow::Result<Self> {
        let said = placed(names, 0);
        let words = ["--virtual-ip", VIRTUAL_IP, "--control-planes", &said];
        Self::described(story, double, names, &words)
    }

    fn described(
        story: &str,
        double: &str,
        names: &[&str],
        words: &[&str],
    ) -> anyhow::Result<Self> {
        let (programs, shop, net) = (
            Programs::from_env(double)?,
            Workshop::new(story)?,
            Net::new()?,
        );
        let home = shop.path();
        let args = ["--name", "demo", "--node-subnets", "192.0.2.0/24"];
        let documents = gen_config(home, "demo", &[&args, words].concat())?;
        let mut nodes = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let bundle = enrolment(home, &documents, name)?;
            nodes.push(Node::new(home, name, &address(index), &bundle)?);
        }
        Ok(Self {
            nodes,
            balancer: None,
            documents,
            programs,
            shop,
            net,
        })
    }

    /// Creates a running cluster: bootstraps the first machine and waits until all machines have
    /// joined.
    pub fn together(story: &str, double: &str, names: &[&str]) -> anyhow::Result<Self> {
        let mut cluster = Self::new(story, double, names)?;
        cluster.power_on(names)?;
        cluster.enrol(names)?;
        cluster.bootstrap(names[0], 180)?;
        cluster.until_together(names, 180)?;
        Ok(cluster)
    }

    /// Adds a firewall rule that opens `port` to all sources. Call this before the configs are
    /// applied.
    pub fn admit(&self, what: &str, port: u16) -> anyhow::Result<()> {
        let entry =
            format!("  network: {{firewall: {{ingress: [{{name: {what}, ports: [{port}]}}]}}}}\n");
        self.say("machine", &entry)
    }

    /// Adds `entry` to a section of every machine's config. Call this before the configs are
    /// applied.
    pub fn say(&self, section: &str, entry: &str) -> anyhow::Result<()> {
        let begin = format!("\n{section}:\n");
        for node in &self.nodes {
            self.change(&node.name, &begin, &format!("{begin}{entry}"))?;
        }
        Ok(())
    }

    /// Replaces the first occurrence of `from` with `to` in a machine's config, and returns the
    /// file's path.
    pub fn change(&self, name: &str, words: &str, other: &str) -> anyhow::Result<String> {
        let path = self.documents.join(format!("{name}.yaml"));
        let text = std::fs::read_to_string(&path);
        let text = text.with_context(|| format!("read {}", path.display()))?;
        ensure!(
            text.contains(words),
            "{} does not contain the text to replace",
            path.display()
        );
        put(&path, &text.replacen(words, other, 1))?;
        Ok(path.display().to_string())
    }

    /// Returns the machine with this name.
    pub fn node(&mut self, name: &str) -> anyhow::Result<&mut Node> {
        let node = self.nodes.iter_mut().find(|node| node.name == name);
        node.with_context(|| format!("no machine {name}"))
    }

    /// Like [`Self::node`], but returns a shared reference.
    pub(super) fn named(&self, name: &str) -> anyhow::Result<&Node> {
        let node = self.nodes.iter().find(|node| node.name == name);
        node.with_context(|| format!("no machine {name}"))
    }

    /// Returns a machine together with the network and the binaries that it needs.
    fn wired(&mut self, name: &str) -> anyhow::Result<(&mut Node, &Net, &Programs)> {
        let node = self.nodes.iter_mut().find(|node| node.name == name);
        let node = node.with_context(|| format!("no machine {name}"))?;
        Ok((node, &self.net, &self.programs))
    }

    /// Starts a single ARP lookup for a powered-off machine, which fails after 5 s. Connections to
    /// the machine during that time fail with the lookup, even if the machine has been powered on
    /// since.
    pub fn asked_for(&self, name: &str) -> anyhow::Result<()> {
        let [nsenter, space] = Net::seat();
        let ask = "cd /proc/sys/net/ipv4/neigh/br0 && echo 1 >mcast_solicit && echo 5000 >retrans_time_ms \
                   && ip neigh flush dev br0 && echo >/dev/udp/$0/9";
        let words = [&space, "bash", "-c", ask, &self.named(name)?.address];
        let deadline = Deadline::new(20, format!("the ARP lookup for {name} to start"));
        let ran = run_quietly(Path::new(&nsenter), &words, &[], &deadline)?;
        ensure!(ran.code == 0, "cannot start an ARP lookup for {name}: {}", ran.stderr);
        Ok(())
    }

    /// Powers on the named machines.
    pub fn power_on(&mut self, names: &[&str]) -> anyhow::Result<()> {
        for name in names {
            let (node, net, programs) = self.wired(name)?;
            node.power_on(net, programs)?;
        }
        Ok(())
    }

    /// Cuts a machine's power.
    pub fn cut_power(&mut self, name: &str) -> anyhow::Result<()> {
        let (node, net, _) = self.wired(name)?;
        node.cut_power(net);
        Ok(())
    }

    /// Allows shifting the clock of machines that are powered on afterwards. Every clock read then
    /// needs a system call, which is slightly slower.
    pub fn keeps_time(&mut self) {
        self.programs.ahead = Some(Arc::default());
    }

    /// Advances the clocks of all running machines and of the operator by `days`.
    pub fn leap(&mut self, days: i64) -> anyhow::Result<()> {
        let ahead = self.programs.ahead.as_ref().context("clock shifting is not enabled")?;
        let seconds = ahead.fetch_add(days * 86_400, Ordering::Relaxed) + days * 86_400;
        eprintln!("advancing the clock by {days} days, {} days in total", seconds / 86_400);
        // Let in-flight requests finish first, while their certificates are still valid.
        std::thread::sleep(Duration::from_secs(1));
        for node in self.nodes.iter_mut().filter(|node| node.is_on()) {
            node.leap(seconds)?;
        }
        // Wake the agents now. Each would run a reconcile pass within five minutes anyway.
        let on = self.nodes.iter().filter(|node| node.is_on());
        let on: Vec<_> = on.map(|node| node.name.clone()).collect();
        let deadline = Deadline::new(60, "the agents to be woken");
        on.iter().try_for_each(|name| self.wake(name, &deadline))
    }

    /// Triggers a reconcile pass by starting a unit, because the end of any systemd job wakes the
    /// agent.
    pub fn wake(&self, name: &str, deadline: &Deadline) -> anyhow::Result<()> {
        let on = self.named(name)?.on()?;
        let call = "busctl --quiet --address=unix:path=/run/dbus/system_bus_socket call \
                    org.freedesktop.systemd1 /org/freedesktop/systemd1 \
                    org.freedesktop.systemd1.Manager StartUnit ss systemd-resolved.service replace";
        let words: Vec<_> = on.iter().map(String::as_str).skip(1).collect();
        let words: Vec<_> = words.into_iter().chain(call.split_whitespace()).collect();
        let ran = run_quietly(Path::new(&on[0]), &words, &[], deadline)?;
        ensure!(ran.code == 0, "busctl: {}", ran.stderr);
        Ok(())
    }

    /// Waits until a machine goes down to reboot, and leaves it powered off.
    pub fn ended(&mut self, name: &str, seconds: u64) -> anyhow::Result<()> {
        let (node, net, _) = self.wired(name)?;
        let ended = node.ended(net, seconds)?;
        ensure!(ended == Ended::Reboot, "{name} went down with {ended:?} instead of rebooting");
        Ok(())
    }

    /// Powers on all machines that have gone down to reboot.
    pub fn turns_on_what_restarts(&mut self) -> anyhow::Result<()> {
        let ended = self
            .nodes
            .iter_mut()
            .filter_map(|node| node.has_ended().then(|| node.name.clone()));
        ended
            .collect::<Vec<_>>()
            .iter()
            .try_for_each(|name| self.rebooted(name, 1))
    }

    /// Waits until a machine goes down to reboot, and powers it on again.
    pub fn rebooted(&mut self, name: &str, seconds: u64) -> anyhow::Result<()> {
        self.ended(name, seconds)?;
        self.power_on(&[name])
    }

    /// Sets the agent that machines run from their next boot on, and returns the previous one.
    pub fn set_agent(&mut self, binary: PathBuf) -> PathBuf {
        std::mem::replace(&mut self.programs.machined, binary)
    }

    /// Connects or disconnects a machine's network cable.
    pub fn cable(&mut self, name: &str, whole: bool) -> anyhow::Result<()> {
        let what = if whole { "connected" } else { "disconnected" };
        eprintln!("the network cable of {name} is {what}");
        self.net.cable(name, whole)
    }

    /// Returns the machines that hold the virtual IP.
    pub fn holders(&self) -> anyhow::Result<Vec<String>> {
        self.holders_of(VIRTUAL_IP)
    }

    /// Returns the running machines that have `address` on an interface.
    pub fn holders_of(&self, address: &str) -> anyhow::Result<Vec<String>> {
        let mut holders = Vec::new();
        for node in self.nodes.iter().filter(|node| node.is_on()) {
            let [nsenter, space] = node.inside();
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
        let Self {
            mut nodes,
            balancer,
            shop,
            net,
            ..
        } = self;
        for node in &mut nodes {
            node.cut_power(&net);
        }
        drop(balancer);
        shop.done();
    }
}

/// Formats machines as a `name=address` list for `gen config`. `before` is the number of machines
/// that precede them.
fn placed(names: &[&str], before: usize) -> String {
    let at = names.iter().zip(before..);
    let at: Vec<_> = at
        .map(|(name, i)| format!("{name}={}", address(i)))
        .collect();
    at.join(",")
}

fn address(index: usize) -> String {
    format!("192.0.2.{}", 11 + index)
}
