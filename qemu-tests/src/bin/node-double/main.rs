//! Mocks the system around the agent on a namespace node: PID 1, systemd and logind on a private
//! D-Bus, and a kubelet that runs static pods as processes. It runs in the namespaces that
//! `netns/root.sh` creates. It also provides the cluster's mock load balancer.

mod agent;
mod balance;
mod beside;
mod bus;
mod clock;
mod containers;
mod http;
mod image;
mod init;
mod kubelet;
mod once;
mod report;
mod services;
mod slots;
mod units;

use std::process::ExitCode;

use anyhow::{Context, bail};
use qemu_tests::netns::clock as moved;

fn main() -> ExitCode {
    match run() {
        Ok(code) => code,
        Err(error) => {
            println!("node-double: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> anyhow::Result<ExitCode> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        ["wait", ref words @ ..] => return moved::wait(words),
        ["ahead", seconds, ref words @ ..] => return ahead(seconds, words),
        _ => clock::read()?,
    }
    if let ["init"] = words[..] {
        return init::run();
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("start the runtime")?;
    match words[..] {
        ["system"] => runtime.block_on(bus::run()),
        ["balance", at, ports, to] => runtime.block_on(balance::run(at, ports, to)),
        _ => bail!("usage: node-double init | system | balance ADDRESS PORTS ADDRESSES | ahead SECONDS PROGRAM..."),
    }
}

/// Runs a program with its clock shifted by `seconds`.
fn ahead(seconds: &str, words: &[&str]) -> anyhow::Result<ExitCode> {
    let [program, words @ ..] = words else {
        bail!("no program");
    };
    let mut child = moved::command("/proc/self/exe", program)
        .args(words)
        .spawn()
        .with_context(|| format!("start {program}"))?;
    moved::begin(child.id(), seconds.parse()?)?;
    let code = child.wait()?.code().unwrap_or(1);
    Ok(ExitCode::from(u8::try_from(code)?))
}
