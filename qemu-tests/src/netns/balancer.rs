//! The load balancer in front of a cluster's machines.

use std::io::Write;
use std::process::{Child, Command, Stdio};

use anyhow::Context;

use super::net::{ENDPOINT, Net};
use crate::command::harness_program;

/// The mock load balancer process that serves the cluster endpoint.
pub(super) struct Balancer(Child);

impl Balancer {
    pub(super) fn start(to: &[&str]) -> anyhow::Result<Self> {
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL"])
            .args(Net::operator_prefix())
            .arg(harness_program("load-balancer")?)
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
