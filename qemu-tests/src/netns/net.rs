//! The network between nodes: a namespace with a bridge and no route to the outside. The operator's
//! commands run in this namespace too.

use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// How many test networks can exist on a host at once. All of them use the same names and addresses
/// inside.
const SLOTS: usize = 3;

/// The slot that this process uses. A process has one network at a time.
static SLOT: AtomicUsize = AtomicUsize::new(0);

/// Returns the name of one of this network's namespaces.
fn namespace_name(suffix: &str) -> String {
    format!("machined-{}-{suffix}", Net::slot())
}

/// Returns the name of the namespace with the bridge.
fn lan() -> String {
    namespace_name("lan")
}

/// The operator's address on the bridge.
const OPERATOR_ADDRESS: &str = "192.0.2.1/24";
/// The address of the cluster's load balancer.
pub const ENDPOINT: &str = "192.0.2.10";

/// A script that deletes all namespaces whose names start with `$0`, and kills every process in
/// them. The launchers of container machines first get up to 30 seconds to remove their cgroups.
const CLEANUP_SCRIPT: &str = r#"
for name in $(ip netns list | sed -n "s/^\($0[^ ]*\).*/\1/p"); do
    for pid in $(ip netns pids "$name"); do
        grep -qz '^launcher$' "/proc/$pid/cmdline" 2>&- && kill "$pid" &&
            timeout 30 sh -c "while [ -e /proc/$pid/exe ]; do sleep 0.1; done"
    done
    for pid in $(ip netns pids "$name"); do kill -9 "$pid" 2>&-; done
    ip netns delete "$name" || failed=1
done
exit "${failed:-0}""#;

/// An isolated test network whose namespace names are unique on the host.
pub struct Net {
    /// A process that cleans up when this process exits for any reason. It holds the slot's lock,
    /// so no other test can reuse the names before the cleanup is done.
    cleaner: Child,
}

impl Net {
    /// Waits for a free slot, removes anything left over from a run whose cleanup process was
    /// killed, and creates the network.
    pub fn new() -> anyhow::Result<Self> {
        let slot_lock = lock_free_slot()?;
        let swept = Command::new("sh")
            .args(["-c", CLEANUP_SCRIPT, &namespace_name("")])
            .status();
        ensure!(
            swept.context("run sh")?.success(),
            "cannot remove the network left over from an earlier run"
        );
        let cleaner = Command::new("sh")
            .args([
                "-c",
                &format!("read -r end; {CLEANUP_SCRIPT}"),
                &namespace_name(""),
            ])
            .stdin(Stdio::piped())
            .stdout(slot_lock)
            // Use a separate process group, because killing a test kills its whole group.
            .process_group(0)
            .spawn();
        let net = Self {
            cleaner: cleaner.context("run sh")?,
        };
        let lan = lan();
        ip(&["netns", "add", &lan])?;
        for args in [
            "link set lo up",
            // A bridge without an address of its own changes it when a node is plugged in, and the other
            // nodes then answer to the old one.
            "link add bridge0 address 52:54:00:6e:72:01 type bridge",
            "link set bridge0 up",
            &format!("address add {OPERATOR_ADDRESS} dev bridge0"),
            &format!("address add {ENDPOINT}/24 dev bridge0"),
        ] {
            let args: Vec<_> = args.split(' ').collect();
            ip(&[&["-n", &lan], &args[..]].concat())?;
        }
        // The gateway then replies with ICMP unreachable, so requests to other networks fail at once.
        let forward = "echo 1 >/proc/sys/net/ipv4/ip_forward";
        ip(&["netns", "exec", &lan, "sh", "-c", forward])?;
        Ok(net)
    }

    /// Returns a number that no other test network on this host has.
    pub(super) fn slot() -> usize {
        SLOT.load(Ordering::Relaxed)
    }

    /// Returns the command prefix that runs a program in the operator's network namespace.
    pub fn operator_prefix() -> [String; 2] {
        ["nsenter".to_owned(), format!("--net=/run/netns/{}", lan())]
    }

    /// Moves the calling thread into the operator's network namespace for the rest of its life.
    pub fn enter_operator_namespace() -> anyhow::Result<()> {
        enter(&format!("/run/netns/{}", lan()))
    }

    /// Moves the calling thread into the operator's network namespace while `work` runs.
    pub fn in_operator_namespace<T>(work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        in_namespace(&format!("/run/netns/{}", lan()), work)
    }

    /// Connects or disconnects a node's network cable.
    pub(super) fn set_link(&self, link: &str, connected: bool) -> anyhow::Result<()> {
        let state = if connected { "up" } else { "down" };
        ip(&["-n", &lan(), "link", "set", link, state])
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        drop(self.cleaner.stdin.take());
        match self.cleaner.wait() {
            Ok(status) if status.success() => {}
            ended => eprintln!("cannot remove the test network: {ended:?}"),
        }
    }
}

/// Locks the first free slot, or waits for slot 0 if all are in use.
fn lock_free_slot() -> anyhow::Result<File> {
    let open = |slot: usize| {
        SLOT.store(slot, Ordering::Relaxed);
        let lock = std::env::temp_dir().join(format!("{}.lock", namespace_name("namespaces")));
        File::create(&lock).with_context(|| format!("open {}", lock.display()))
    };
    for slot in 0..SLOTS {
        let lock = open(slot)?;
        if lock.try_lock().is_ok() {
            return Ok(lock);
        }
    }
    let lock = open(0)?;
    lock.lock()?;
    Ok(lock)
}

/// Moves the calling thread into the network namespace at this path.
pub(super) fn enter(namespace: &str) -> anyhow::Result<()> {
    let file = File::open(namespace).with_context(|| format!("open {namespace}"))?;
    let kind = Some(LinkNameSpaceType::Network);
    move_into_link_name_space(file.as_fd(), kind).with_context(|| format!("enter {namespace}"))
}

/// Moves the calling thread into the network namespace at this path while `work` runs.
pub(crate) fn in_namespace<T>(
    namespace: &str,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let own = File::open("/proc/thread-self/ns/net")?;
    enter(namespace)?;
    let result = work();
    move_into_link_name_space(own.as_fd(), Some(LinkNameSpaceType::Network))
        .with_context(|| format!("leave {namespace}"))?;
    result
}

fn ip(args: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new("ip");
    let output = command.args(args).stdin(Stdio::null()).output();
    let output = output.context("run ip")?;
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip {}: {why}", args.join(" "));
    Ok(())
}
