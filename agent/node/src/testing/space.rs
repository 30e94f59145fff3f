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
pub(crate) const SILENCE: Duration = Duration::from_millis(1500);

type Job = Box<dyn FnOnce() + Send>;

/// A network namespace and a thread that runs jobs in it.
pub(crate) struct Space {
    jobs: Sender<Job>,
    id: String,
}

impl Space {
    pub(crate) fn new() -> Self {
        let (jobs, orders) = channel::<Job>();
        let (tell, told) = channel();
        std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("cannot create a network namespace: run the test as root");
            // The link's target has the form `PID/task/TID`.
            let itself = std::fs::read_link("/proc/thread-self").unwrap();
            let id = itself.file_name().unwrap().to_str().unwrap();
            tell.send(id.to_owned()).unwrap();
            orders.iter().for_each(|job| job());
        });
        let space = Self {
            jobs,
            id: told.recv().unwrap(),
        };
        space.ip("link set lo up");
        space
    }

    /// Runs `work` in the namespace. Threads and processes that it starts inherit the namespace.
    pub(crate) fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (tell, told) = channel();
        let job = Box::new(move || drop(tell.send(work())));
        self.jobs.send(job).unwrap();
        told.recv().expect("the job in the network namespace panicked")
    }

    pub(crate) fn ip(&self, words: &str) {
        let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
        let ran = self.run(move || Command::new("ip").args(words).output().unwrap());
        let why = String::from_utf8_lossy(&ran.stderr);
        assert!(ran.status.success(), "{why}");
    }

    /// Connects two namespaces with a veth pair, and gives each end an IPv4 and an IPv6 address.
    pub(crate) fn plug(&self, card: &str, own: [&str; 2], other: &Self, others: [&str; 2]) {
        let id = &other.id;
        self.ip(&format!(
            "link add {card} type veth peer name en0 netns {id}"
        ));
        for (space, card, addresses) in [(self, card, own), (other, "en0", others)] {
            space.ip(&format!("address add {} dev {card}", addresses[0]));
            // Duplicate address detection is skipped, because the link has no other hosts.
            space.ip(&format!("address add {} dev {card} nodad", addresses[1]));
            space.ip(&format!("link set {card} up"));
        }
    }

    /// Runs `nft`, and returns its stdout on success or its stderr on failure.
    pub(crate) fn nft(&self, words: &[&str], rules: &str) -> Result<String, String> {
        let scratch = Scratch::new();
        let file = scratch.path().join("rules.nft");
        crate::durable::replace(&file, rules.as_bytes(), 0o600).unwrap();
        let mut command = Command::new("nft");
        command.args(words).stdin(Stdio::null());
        if words.last() == Some(&"-f") {
            command.arg(&file);
        }
        let ran = self.run(move || command.output().expect("cannot run nft"));
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if ran.status.success() {
            Ok(text(&ran.stdout))
        } else {
            Err(text(&ran.stderr))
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
        let ask = move |port: u16| {
            let connected = TcpStream::connect_timeout(&SocketAddr::new(ip, port), SILENCE);
            let mut seen = String::new();
            connected.ok()?.read_to_string(&mut seen).ok()?;
            Some((port, seen))
        };
        self.run(move || {
            let asked = ports
                .into_iter()
                .map(|p| std::thread::spawn(move || ask(p)));
            let asked: Vec<_> = asked.collect();
            asked
                .into_iter()
                .filter_map(|a| a.join().unwrap())
                .collect()
        })
    }
}
