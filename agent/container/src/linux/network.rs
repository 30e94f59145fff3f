//! The network process, which holds a cluster's network namespace with its bridge and its uplink.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sched::{CloneFlags, setns, unshare};
use tokio::process::{Child, Command};

use super::forward::Listeners;
use super::helper::{self, write_file};
use super::programs;
use crate::{GATEWAY, MachineSpec, NetworkSpec};

pub const ROLE: &str = "network";

const BRIDGE: &str = "bridge0";
const UPLINK: &str = "uplink0";

/// The subnet between the gateway and slirp4netns. The range is reserved for documentation.
const UPLINK_SUBNET: &str = "203.0.113.0/24";

/// The address at which slirp4netns relays queries to the host's DNS server.
pub const UPLINK_DNS_SERVER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 3);

const UPLINK_TIMEOUT: Duration = Duration::from_secs(20);

/// The addresses at which clouds serve the host's own credentials: the link-local range, and the
/// addresses of Azure and Alibaba Cloud.
const METADATA_DESTINATIONS: [&str; 3] = ["169.254.0.0/16", "168.63.129.16", "100.100.100.200"];

/// Starts a cluster's network process in the background. Its messages are appended to `log`.
pub async fn start_network(spec: &NetworkSpec, log: &Path) -> anyhow::Result<()> {
    helper::spawn(ROLE, spec, &spec.pid_file, log).await
}

/// Runs the network process until a signal ends it.
pub fn run() -> anyhow::Result<()> {
    let spec: NetworkSpec = helper::detach()?;
    let listeners = Listeners::bind(&spec.forwarded_ports)?;
    let host_namespace = own_namespace()?;
    match spec.running_launcher {
        Some(pid) => helper::join_network_of(pid)?,
        None => create_namespace().context("cannot create the cluster's network")?,
    }
    helper::runtime()?.block_on(async {
        let uplink = spec.has_uplink.then(|| start_uplink(&host_namespace));
        let uplink = uplink.transpose().context("cannot set up the uplink")?;
        listeners.serve()?;
        write_file(&spec.pid_file, format!("{}\n", std::process::id()))?;
        helper::report_to_caller("");
        let Some(mut uplink) = uplink else {
            return std::future::pending().await;
        };
        // `wait` would close the pipe that keeps slirp4netns running.
        let _pipe = uplink.stdin.take();
        let status = uplink.wait().await?;
        helper::log(format_args!(
            "the uplink is down: slirp4netns ended ({status})"
        ));
        std::future::pending().await
    })
}

fn own_namespace() -> anyhow::Result<File> {
    File::open("/proc/thread-self/ns/net").context("cannot open the network namespace")
}

fn create_namespace() -> anyhow::Result<()> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    // Without a fixed MAC address, the bridge would change its address whenever a machine starts.
    let mut commands = format!(
        "link set lo up\n\
         link add {BRIDGE} address 52:54:ff:00:00:01 type bridge mcast_snooping 0\n\
         address add {GATEWAY}/24 dev {BRIDGE}\n\
         link set {BRIDGE} up\n"
    );
    for destination in METADATA_DESTINATIONS {
        commands += &format!("route add prohibit {destination}\n");
    }
    programs::ip(&commands)?;
    // A forwarded connection with unacknowledged data ends after about 13 seconds, not 15 minutes.
    write_file("/proc/sys/net/ipv4/tcp_retries2", "5")?;
    // Forwarding also makes a gateway without an uplink reply with ICMP unreachable, not drop packets.
    write_file("/proc/sys/net/ipv4/ip_forward", "1")
}

/// Starts slirp4netns, which turns the machines' packets into connections from the host, and so needs
/// no firewall rule or link on the host. It exits when its standard input is closed.
fn start_uplink(host_namespace: &File) -> anyhow::Result<Child> {
    let cluster_namespace = own_namespace()?;
    let (pid, fd) = (std::process::id(), cluster_namespace.as_raw_fd());
    let mut command = Command::new(programs::require("slirp4netns")?);
    // The sandbox has only these directories, and slirp4netns reads the host's DNS server from the file.
    let resolver_file = std::fs::canonicalize("/etc/resolv.conf");
    let fits_sandbox = resolver_file.map_or(true, |file| {
        file.starts_with("/etc") || file.starts_with("/run")
    });
    command
        .args(fits_sandbox.then_some("--enable-sandbox"))
        .args(["--configure", "--cidr", UPLINK_SUBNET, "--exit-fd=0"])
        .arg("--disable-host-loopback")
        .args(["--enable-seccomp", "--netns-type=path"])
        .args([&format!("/proc/{pid}/fd/{fd}"), UPLINK])
        .stdin(Stdio::piped())
        .stdout(Stdio::null());
    setns(host_namespace, CloneFlags::CLONE_NEWNET)?;
    let spawned = command.spawn();
    setns(&cluster_namespace, CloneFlags::CLONE_NEWNET)?;
    let mut child = spawned.context("cannot run slirp4netns")?;
    let started = Instant::now();
    while programs::run("ip", &["route", "show", "default"], "")?.is_empty() {
        if let Some(status) = child.try_wait()? {
            bail!("slirp4netns failed ({status})");
        }
        ensure!(
            started.elapsed() < UPLINK_TIMEOUT,
            "slirp4netns did not add the default route in time"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
    // slirp4netns has no routes, so it sends ARP requests for the machines' addresses.
    write_file(format!("/proc/sys/net/ipv4/conf/{UPLINK}/proxy_arp"), "1")?;
    write_file(
        format!("/proc/sys/net/ipv4/neigh/{UPLINK}/proxy_delay"),
        "0",
    )?;
    Ok(child)
}

fn link_name(machine: &MachineSpec) -> String {
    format!("machine{}", machine.address.octets()[3])
}

/// Connects the bridge to a new `eth0` in the network namespace of the process `pid`.
pub fn plug_in(machine: &MachineSpec, pid: i32) -> anyhow::Result<()> {
    unplug(machine);
    let (link, mac) = (link_name(machine), &machine.mac_address);
    programs::ip(&format!(
        "link add {link} type veth peer name eth0 address {mac} netns {pid}\n\
         link set {link} master {BRIDGE} up\n"
    ))
    .context("cannot connect the machine to the cluster's network")
}

/// Removes the machine's link. The kernel may already have removed it with the machine's namespace.
pub fn unplug(machine: &MachineSpec) {
    let _ = programs::ip(&format!("link delete {}\n", link_name(machine)));
}
