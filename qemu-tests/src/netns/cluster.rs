//! Nodes of one cluster, with a load balancer before them.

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

/// The address that control planes hold by turns, where they do.
pub const VIRTUAL_IP: &str = "192.0.2.100";

/// Machines of one cluster. The network goes last.
pub struct Cluster {
    nodes: Vec<Node>,
    balancer: Option<Balancer>,
    pub(super) documents: PathBuf,
    pub(super) programs: Programs,
    shop: Workshop,
    net: Net,
}

impl Cluster {
    /// Machines that are off, and documents for each. A load balancer leads to them.
    pub fn new(story: &str, double: &str, names: &[&str]) -> anyhow::Result<Self> {
        Self::with(story, double, names, &[])
    }

    /// The same, with this said to `gen config` too.
    pub fn with(story: &str, double: &str, names: &[&str], more: &[&str]) -> anyhow::Result<Self> {
        let endpoint = format!("{ENDPOINT}:6443");
        let said = placed(names, 0);
        let words = ["--endpoint", &endpoint, "--control-planes", &said];
        let words = [&words[..], more].concat();
        Self::described(story, double, names, &words)?.balanced(0..names.len())
    }

    /// Control planes, and workers after them.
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

    /// Control planes, and machines of role `etcd` for their data. The load balancer leads to the former.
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

    /// The same, with an address that they hold by turns.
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

    /// Machines that have come together: the first began the cluster.
    pub fn together(story: &str, double: &str, names: &[&str]) -> anyhow::Result<Self> {
        let mut cluster = Self::new(story, double, names)?;
        cluster.power_on(names)?;
        cluster.enrol(names)?;
        cluster.bootstrap(names[0], 180)?;
        cluster.until_together(names, 180)?;
        Ok(cluster)
    }

    /// Has the documents let everybody reach a port of the machines, from before they are handed over.
    pub fn admit(&self, what: &str, port: u16) -> anyhow::Result<()> {
        let entry =
            format!("  network: {{firewall: {{ingress: [{{name: {what}, ports: [{port}]}}]}}}}\n");
        self.say("machine", &entry)
    }

    /// Has the documents say more in a section, before they are handed over.
    pub fn say(&self, section: &str, entry: &str) -> anyhow::Result<()> {
        let begin = format!("\n{section}:\n");
        for node in &self.nodes {
            self.change(&node.name, &begin, &format!("{begin}{entry}"))?;
        }
        Ok(())
    }

    /// Has a machine's config say other words in place of these; its file.
    pub fn change(&self, name: &str, words: &str, other: &str) -> anyhow::Result<String> {
        let path = self.documents.join(format!("{name}.yaml"));
        let text = std::fs::read_to_string(&path);
        let text = text.with_context(|| format!("read {}", path.display()))?;
        ensure!(
            text.contains(words),
            "{} has changed its shape",
            path.display()
        );
        put(&path, &text.replacen(words, other, 1))?;
        Ok(path.display().to_string())
    }

    /// A machine.
    pub fn node(&mut self, name: &str) -> anyhow::Result<&mut Node> {
        let node = self.nodes.iter_mut().find(|node| node.name == name);
        node.with_context(|| format!("no machine {name}"))
    }

    /// The same, to look at.
    pub(super) fn named(&self, name: &str) -> anyhow::Result<&Node> {
        let node = self.nodes.iter().find(|node| node.name == name);
        node.with_context(|| format!("no machine {name}"))
    }

    /// A machine and what it hangs on.
    fn wired(&mut self, name: &str) -> anyhow::Result<(&mut Node, &Net, &Programs)> {
        let node = self.nodes.iter_mut().find(|node| node.name == name);
        let node = node.with_context(|| format!("no machine {name}"))?;
        Ok((node, &self.net, &self.programs))
    }

    /// Somebody asks the network for a machine that is off, once, and gives up after 5 s: who calls the machine by
    /// then hears that verdict, though it may be on meanwhile.
    pub fn asked_for(&self, name: &str) -> anyhow::Result<()> {
        let [nsenter, space] = Net::seat();
        let ask = "cd /proc/sys/net/ipv4/neigh/br0 && echo 1 >mcast_solicit && echo 5000 >retrans_time_ms \
                   && ip neigh flush dev br0 && echo >/dev/udp/$0/9";
        let words = [&space, "bash", "-c", ask, &self.named(name)?.address];
        let deadline = Deadline::new(20, format!("somebody to ask for {name}"));
        let ran = run_quietly(Path::new(&nsenter), &words, &[], &deadline)?;
        ensure!(ran.code == 0, "ask for {name}: {}", ran.stderr);
        Ok(())
    }

    /// Turns machines on.
    pub fn power_on(&mut self, names: &[&str]) -> anyhow::Result<()> {
        for name in names {
            let (node, net, programs) = self.wired(name)?;
            node.power_on(net, programs)?;
        }
        Ok(())
    }

    /// Takes a machine's power away.
    pub fn cut_power(&mut self, name: &str) -> anyhow::Result<()> {
        let (node, net, _) = self.wired(name)?;
        node.cut_power(net);
        Ok(())
    }

    /// From the next power on its time can be moved: every program asks the kernel for it, which costs a little.
    pub fn keeps_time(&mut self) {
        self.programs.ahead = Some(Arc::default());
    }

    /// Moves the time of all that are on, and the operator's, by so many days.
    pub fn leap(&mut self, days: i64) -> anyhow::Result<()> {
        let ahead = self.programs.ahead.as_ref().context("its time stands")?;
        let seconds = ahead.fetch_add(days * 86_400, Ordering::Relaxed) + days * 86_400;
        eprintln!("{days} days pass: it is {} days later", seconds / 86_400);
        // A question that is under way was asked before: it ends among certificates that it knows.
        std::thread::sleep(Duration::from_secs(1));
        for node in self.nodes.iter_mut().filter(|node| node.is_on()) {
            node.leap(seconds)?;
        }
        // Each would look within five minutes anyway.
        let on = self.nodes.iter().filter(|node| node.is_on());
        let on: Vec<_> = on.map(|node| node.name.clone()).collect();
        let deadline = Deadline::new(60, "the agents to be woken");
        on.iter().try_for_each(|name| self.wake(name, &deadline))
    }

    /// Has an agent look: the end of any unit's job wakes it.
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

    /// Waits for a machine that reboots by itself, and leaves it off.
    pub fn ended(&mut self, name: &str, seconds: u64) -> anyhow::Result<()> {
        let (node, net, _) = self.wired(name)?;
        let ended = node.ended(net, seconds)?;
        ensure!(ended == Ended::Reboot, "{name} is {ended:?}");
        Ok(())
    }

    /// Has those come back that have gone down to reboot.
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

    /// Waits for a machine that reboots by itself, and has it come back.
    pub fn rebooted(&mut self, name: &str, seconds: u64) -> anyhow::Result<()> {
        self.ended(name, seconds)?;
        self.power_on(&[name])
    }

    /// Sets the agent that machines run from their next boot on, and returns the previous one.
    pub fn set_agent(&mut self, binary: PathBuf) -> PathBuf {
        std::mem::replace(&mut self.programs.machined, binary)
    }

    /// Cuts a machine's cable, or joins it.
    pub fn cable(&mut self, name: &str, whole: bool) -> anyhow::Result<()> {
        let what = if whole { "whole" } else { "cut" };
        eprintln!("the cable of {name} is {what}");
        self.net.cable(name, whole)
    }

    /// Who holds the virtual IP.
    pub fn holders(&self) -> anyhow::Result<Vec<String>> {
        self.holders_of(VIRTUAL_IP)
    }

    /// Who has an address.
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

    /// The story's folder.
    pub fn home(&self) -> &Path {
        self.shop.path()
    }

    /// The story held: its folder goes, and with it all else.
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

/// As `gen config` is told of them; so many are before them.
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
