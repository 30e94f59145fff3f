//! Network namespaces for tests. Each namespace is held by a thread and ends with that thread.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};

use crate::testing::Scratch;

/// How long to wait before concluding that a packet was dropped. An accepted packet is answered in
/// a fraction of this time, even on a busy machine.
pub(crate) const DROP_TIMEOUT: Duration = Duration::from_millis(1500);

type Job = Box<dyn FnOnce() + Send>;

/// A network namespace and a thread that runs jobs in it.
pub(crate) struct NetNamespace {
    jobs: Sender<Job>,
    id: String,
}

impl NetNamespace {
    pub(crate) fn new() -> Self {
        let (jobs, queue) = channel::<Job>();
        let (sender, receiver) = channel();
        std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET)
                .expect("cannot create a network namespace: run the test as root");
            // The link's target has the form `PID/task/TID`.
            let thread_path = std::fs::read_link("/proc/thread-self").unwrap();
            let id = thread_path.file_name().unwrap().to_str().unwrap();
            sender.send(id.to_owned()).unwrap();
            queue.iter().for_each(|job| job());
        });
        let namespace = Self {
            jobs,
            id: receiver.recv().unwrap(),
        };
        namespace.ip("link set lo up");
        namespace
    }

    /// Runs `work` in the namespace. Threads and processes that it starts inherit the namespace.
    pub(crate) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, receiver) = channel();
        let job = Box::new(move || drop(sender.send(work())));
        self.jobs.send(job).unwrap();
        receiver
            .recv()
            .expect("the job in the network namespace panicked")
    }

    /// Like [`Self::run`], for asynchronous work.
    pub(crate) fn block_on<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce() -> T + Send + 'static,
    ) -> T {
        self.run(|| {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(work())
        })
    }

    pub(crate) fn ip(&self, args: &str) {
        let args: Vec<String> = args.split(' ').map(str::to_owned).collect();
        let output = self.run(move || Command::new("ip").args(args).output().unwrap());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
    }

    /// Connects two namespaces with a veth pair, and gives each end an IPv4 and an IPv6 address.
    pub(crate) fn connect_veth(
        &self,
        interface: &str,
        own: [&str; 2],
        other: &Self,
        others: [&str; 2],
    ) {
        let id = &other.id;
        self.ip(&format!(
            "link add {interface} type veth peer name en0 netns {id}"
        ));
        for (namespace, interface, addresses) in [(self, interface, own), (other, "en0", others)] {
            namespace.ip(&format!("address add {} dev {interface}", addresses[0]));
            // Duplicate address detection is skipped, because the link has no other hosts.
            namespace.ip(&format!(
                "address add {} dev {interface} nodad",
                addresses[1]
            ));
            namespace.ip(&format!("link set {interface} up"));
        }
    }

    /// Runs `nft`, and returns its stdout on success or its stderr on failure.
    pub(crate) fn nft(&self, args: &[&str], rules: &str) -> Result<String, String> {
        let scratch = Scratch::new();
        let file = scratch.path().join("rules.nft");
        crate::durable::write_atomically(&file, rules.as_bytes(), 0o600).unwrap();
        let mut command = Command::new("nft");
        command.args(args).stdin(Stdio::null());
        if args.last() == Some(&"-f") {
            command.arg(&file);
        }
        let output = self.run(move || command.output().expect("cannot run nft"));
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stderr))
        }
    }

    pub(crate) fn load(&self, rules: &str) -> Result<String, String> {
        self.nft(&["-f"], rules)
    }

    /// Returns the complete nftables ruleset.
    pub(crate) fn rules(&self) -> String {
        self.nft(&["-s", "list", "ruleset"], "").unwrap()
    }

    /// Listens on `ports` over IPv4 and IPv6, and sends each client its source address as seen from
    /// this namespace.
    pub(crate) fn serve(&self, ports: &[u16]) {
        for port in ports.iter().copied() {
            let listener = self.run(move || TcpListener::bind(("::", port)).unwrap());
            std::thread::spawn(move || {
                for client in listener.incoming().flatten() {
                    let Ok(peer) = client.peer_addr() else {
                        continue;
                    };
                    let ip = peer.ip().to_canonical().to_string();
                    let _ = (&client).write_all(ip.as_bytes());
                }
            });
        }
    }

    /// Connects to all `ports` of `ip` in parallel. Returns each port that responded, with the
    /// source address that the server saw.
    pub(crate) fn reaches(&self, ip: IpAddr, ports: &[u16]) -> Vec<(u16, String)> {
        let ports = ports.to_vec();
        let probe = move |port: u16| {
            let connected = TcpStream::connect_timeout(&SocketAddr::new(ip, port), DROP_TIMEOUT);
            let mut source_address = String::new();
            connected.ok()?.read_to_string(&mut source_address).ok()?;
            Some((port, source_address))
        };
        self.run(move || {
            let probes = ports
                .into_iter()
                .map(|p| std::thread::spawn(move || probe(p)));
            let probes: Vec<_> = probes.collect();
            probes
                .into_iter()
                .filter_map(|a| a.join().unwrap())
                .collect()
        })
    }
}
