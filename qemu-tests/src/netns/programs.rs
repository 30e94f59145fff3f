//! The binaries that run on namespace nodes, and the load balancer in front of the nodes.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::Context;

use super::net::{ENDPOINT, Net};

/// The kind of a cluster's machines.
#[derive(Debug, Clone, Copy)]
pub enum Backend<'a> {
    /// The node image in containers.
    Containers,
    /// Machines whose systemd and kubelet are mocked by the `node-double` at this path.
    Mock(&'a str),
}

/// The binaries that run on a node, and their clock offset.
#[derive(Debug, Clone)]
pub struct NodeBinaries {
    /// The `node-double` binary, which mocks the system around the agent. Container machines have none.
    pub double: Option<PathBuf>,
    /// The agent.
    pub machined: PathBuf,
    /// Whether a container machine with a blank disk gets the agent.
    pub has_agent: bool,
    /// The directory of the control plane binaries.
    pub kubernetes: PathBuf,
    /// How many seconds all nodes' clocks are ahead of the host's, if clock shifting is enabled.
    pub clock_offset: Option<Arc<AtomicI64>>,
}

impl NodeBinaries {
    /// Reads the paths from the environment variables that the `just` recipe sets.
    pub fn from_env(backend: Backend<'_>) -> anyhow::Result<Self> {
        let path = |variable: &str| {
            let path = std::env::var_os(variable).map(PathBuf::from);
            let path = path.filter(|path| path.exists());
            path.with_context(|| {
                format!("{variable} must be set to an existing path: run the tests with `just`")
            })
        };
        Ok(Self {
            double: match backend {
                Backend::Containers => None,
                Backend::Mock(double) => Some(double.into()),
            },
            machined: path("MACHINED")?,
            has_agent: true,
            kubernetes: path("KUBERNETES_BINARIES")?,
            clock_offset: None,
        })
    }

    /// Returns the current clock offset, if clock shifting is enabled.
    pub(super) fn offset_seconds(&self) -> Option<i64> {
        let ahead = self.clock_offset.as_ref();
        ahead.map(|ahead| ahead.load(Ordering::Relaxed))
    }

    /// Returns the command line that runs `program` in the operator's network namespace with the
    /// cluster's clock offset.
    pub(super) fn operator_command(&self, program: &str) -> Vec<String> {
        let mut args = Net::operator_prefix().to_vec();
        if let Some((seconds, double)) = self.offset_seconds().zip(self.double.as_ref()) {
            let double = double.display().to_string();
            args.extend([double, "ahead".to_owned(), seconds.to_string()]);
        }
        args.push(program.to_owned());
        args
    }
}

/// The mock load balancer process that serves the cluster endpoint.
pub(super) struct Balancer(Child);

impl Balancer {
    pub(super) fn start(to: &[&str]) -> anyhow::Result<Self> {
        // Cargo puts the package's programs beside the benchmark, and one directory above the tests.
        let mut directory = std::env::current_exe()?;
        while directory.pop() && directory.ends_with("deps") {}
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL"])
            .args(Net::operator_prefix())
            .arg(directory.join("load-balancer"))
            .args([ENDPOINT, "6443,50000", &to.join(",")])
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        Ok(Self(command.spawn().context("start the load balancer")?))
    }

    pub(super) fn set_enabled(&mut self, address: &str, enabled: bool) -> anyhow::Result<()> {
        let commands = self.0.stdin.as_mut().context("stdin is not piped")?;
        let command = if enabled { "enable" } else { "disable" };
        Ok(writeln!(commands, "{command} {address}")?)
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
