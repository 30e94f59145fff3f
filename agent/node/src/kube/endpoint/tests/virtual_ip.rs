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
use crate::testing::space::NetNamespace;

/// How long a one-second step may take on a heavily loaded test host.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A control plane's keepalived, on the same network as its peer. The process is killed on drop.
struct KeepalivedMachine {
    space: NetNamespace,
    unready: PathBuf,
    log: PathBuf,
    virtual_ip: IpAddr,
    _scratch: Scratch,
    keepalived: Child,
}

impl Drop for KeepalivedMachine {
    fn drop(&mut self) {
        let _ = self.keepalived.kill();
        let _ = self.keepalived.wait();
    }
}

impl KeepalivedMachine {
    fn new(space: NetNamespace, nic: &str, own: IpAddr, peer: IpAddr, virtual_ip: IpAddr) -> Self {
        let scratch = Scratch::new();
        let at = |name: &str| scratch.path().join(name);
        let (unready, log) = (at("unready"), at("log"));
        let facts = HostFacts {
            interface: Some(nic.to_owned()),
            control_planes: vec![own, peer],
            ..HostFacts::with_node_ip(own)
        };
        let files = render::keepalived_files(&config(virtual_ip), &facts)
            .expect("the config has a virtual IP");
        let text = files[0].content.expose();
        let text = text.replace(render::READYZ_RESULT_FILE, &unready.display().to_string());
        put(&unready, "1");
        put(&at("keepalived.conf"), &text);
        let flag_arg = |flag: &str, name: &str| format!("--{flag}={}", at(name).display());
        let args = [
            "--dont-fork --vrrp --log-console --no-syslog".to_owned(),
            flag_arg("use-file", "keepalived.conf"),
            flag_arg("pid", "pid"),
            flag_arg("vrrp_pid", "vrrp.pid"),
        ];
        let output = std::fs::File::create(&log).unwrap();
        let keepalived = space.run(move || {
            let args = args.iter().flat_map(|args| args.split(' '));
            let mut command = Command::new("keepalived");
            command.args(args).stdin(Stdio::null());
            command.stderr(output.try_clone().unwrap()).stdout(output);
            command.spawn().expect("run keepalived")
        });
        Self {
            space,
            unready,
            log,
            virtual_ip,
            _scratch: scratch,
            keepalived,
        }
    }

    /// Writes the readiness file as the agent's readiness watcher would.
    fn set_ready(&self, ready: bool) {
        put(&self.unready, if ready { "0" } else { "1" });
    }

    fn holds_virtual_ip(&self) -> bool {
        let shown = self.space.run(|| {
            let mut command = Command::new("ip");
            command.args(["-o", "address", "show"]).output().unwrap()
        });
        let shown = String::from_utf8_lossy(&shown.stdout);
        let second = second_virtual_ip(self.virtual_ip);
        let [first, second] =
            [self.virtual_ip, second].map(|ip| shown.contains(&format!(" {ip}/")));
        first && second
    }

    /// Counts how often keepalived has logged entering the BACKUP or FAULT state.
    fn non_master_transitions(&self) -> usize {
        let log = std::fs::read_to_string(&self.log).unwrap().to_lowercase();
        log.matches("entering fault state").count() + log.matches("entering backup state").count()
    }

    /// Connects this machine to its peer, or drops all traffic in both directions.
    fn set_connected(&self, connected: bool) {
        let rules = if connected {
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
fn second_virtual_ip(virtual_ip: IpAddr) -> IpAddr {
    let text = if virtual_ip.is_ipv4() {
        "fd09::200"
    } else {
        "10.9.0.200"
    };
    text.parse().unwrap()
}

fn config(virtual_ip: IpAddr) -> machine_config::MachineConfig {
    let (pods, services) = if virtual_ip.is_ipv4() {
        ("10.244.0.0/16", "10.96.0.0/16")
    } else {
        ("fd44::/56", "fd96::/112")
    };
    let text = format!(
        "apiVersion: machined/v1\nkind: MachineConfig\nmachine:\n  role: controlplane\n  hostname: n1\n\
         cluster:\n  name: demo\n  id: 0123456789abcdef\n  controlPlaneEndpoint: api.demo.example\n  \
         virtualIP: {{address: \"{virtual_ip}\", secondAddress: \"{}\"}}\n  kubernetesVersion: v1.33.0\n  networking:\n    \
         podSubnet: \"{pods}\"\n    serviceSubnet: \"{services}\"\n",
        second_virtual_ip(virtual_ip)
    );
    let read = machine_config::parse_and_validate(text.as_bytes());
    read.unwrap_or_else(|problems| panic!("{problems}")).config
}
