//! Runs a real keepalived with the planner's configuration on two machines that are simulated with
//! network namespaces.

mod real;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use machine_plan::facts::HostFacts;
use machine_plan::render;

use crate::testing::Scratch;
use crate::testing::space::Space;

/// How long a one-second step may take on a heavily loaded test host.
const LATE: Duration = Duration::from_secs(60);

/// A control plane's keepalived, on the same network as its peer. The process is killed on drop.
struct LabMachine {
    space: Space,
    unready: PathBuf,
    log: PathBuf,
    shared: IpAddr,
    _scratch: Scratch,
    keepalived: Child,
}

impl Drop for LabMachine {
    fn drop(&mut self) {
        let _ = self.keepalived.kill();
        let _ = self.keepalived.wait();
    }
}

impl LabMachine {
    fn new(space: Space, card: &str, own: IpAddr, peer: IpAddr, shared: IpAddr) -> Self {
        let scratch = Scratch::new();
        let at = |name: &str| scratch.path().join(name);
        let (unready, log) = (at("unready"), at("log"));
        let facts = HostFacts {
            interface: Some(card.to_owned()),
            control_planes: vec![own, peer],
            ..HostFacts::at(own)
        };
        let files = render::keepalived(&config(shared), &facts).expect("the config has a virtual IP");
        let text = files[0].content.expose();
        let text = text.replace(render::UNREADY_FILE, &unready.display().to_string());
        put(&unready, "1");
        put(&at("keepalived.conf"), &text);
        let word = |flag: &str, name: &str| format!("--{flag}={}", at(name).display());
        let words = [
            "--dont-fork --vrrp --log-console --no-syslog".to_owned(),
            word("use-file", "keepalived.conf"),
            word("pid", "pid"),
            word("vrrp_pid", "vrrp.pid"),
        ];
        let output = std::fs::File::create(&log).unwrap();
        let keepalived = space.run(move || {
            let words = words.iter().flat_map(|words| words.split(' '));
            let mut command = Command::new("keepalived");
            command.args(words).stdin(Stdio::null());
            command.stderr(output.try_clone().unwrap()).stdout(output);
            command.spawn().expect("run keepalived")
        });
        Self {
            space,
            unready,
            log,
            shared,
            _scratch: scratch,
            keepalived,
        }
    }

    /// Writes the readiness file as the agent's readiness watcher would.
    fn is_ready(&self, ready: bool) {
        put(&self.unready, if ready { "0" } else { "1" });
    }

    fn holds(&self) -> bool {
        let shown = self.space.run(|| {
            let mut command = Command::new("ip");
            command.args(["-o", "address", "show"]).output().unwrap()
        });
        let shown = String::from_utf8_lossy(&shown.stdout);
        let second = second(self.shared);
        let [first, second] = [self.shared, second].map(|ip| shown.contains(&format!(" {ip}/")));
        first && second
    }

    /// Counts how often keepalived has logged entering the BACKUP or FAULT state.
    fn stood_back(&self) -> usize {
        let log = std::fs::read_to_string(&self.log).unwrap().to_lowercase();
        log.matches("entering fault state").count() + log.matches("entering backup state").count()
    }

    /// Connects this machine to its peer, or drops all traffic in both directions.
    fn hears(&self, whole: bool) {
        let rules = if whole {
            "table inet cut\ndelete table inet cut\n"
        } else {
            "table inet cut {\n chain in { type filter hook input priority 0; policy drop; }\n \
                 chain out { type filter hook output priority 0; policy drop; }\n}\n"
        };
        self.space.load(rules).unwrap();
    }
}

// Writes in place, as the readiness watcher does: keepalived reacts when the file is closed after
// writing.
fn put(path: &Path, text: &str) {
    use std::io::Write;
    let mut options = std::fs::File::options();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .unwrap();
    file.write_all(text.as_bytes()).unwrap();
}

/// Returns the second virtual IP, of the other address family, which moves together with the first.
fn second(shared: IpAddr) -> IpAddr {
    let text = if shared.is_ipv4() {
        "fd09::200"
    } else {
        "10.9.0.200"
    };
    text.parse().unwrap()
}

fn config(shared: IpAddr) -> machine_config::MachineConfig {
    let (pods, services) = if shared.is_ipv4() {
        ("10.244.0.0/16", "10.96.0.0/16")
    } else {
        ("fd44::/56", "fd96::/112")
    };
    let text = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  role: controlplane\n  hostname: n1\n\
         cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.demo.example\n  \
         virtualIP: {{address: \"{shared}\", secondAddress: \"{}\"}}\n  kubernetesVersion: v1.33.0\n  networking:\n    \
         podSubnet: \"{pods}\"\n    serviceSubnet: \"{services}\"\n",
        second(shared)
    );
    let read = machine_config::read(text.as_bytes());
    read.unwrap_or_else(|problems| panic!("{problems}")).config
}
