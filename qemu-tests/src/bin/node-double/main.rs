//! Mocks the system around the agent on a namespace node: PID 1, systemd and logind on a private
//! D-Bus, and a kubelet that runs static pods as processes. It runs in the namespaces that
//! `netns/root.sh` creates.

mod agent;
mod bus;
mod clock;
mod containers;
mod cri;
mod extensions;
mod extra_processes;
mod http;
mod image;
mod init;
mod kubelet;
mod manifest;
mod oneshot;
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
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["wait", ref args @ ..] => return moved::exec_stopped(args),
        ["ahead", seconds, ref args @ ..] => return run_with_clock_offset(seconds, args),
        _ => clock::init_from_env()?,
    }
    if let ["init"] = args[..] {
        return init::run();
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("start the runtime")?;
    match args[..] {
        ["system"] => runtime.block_on(bus::run()),
        _ => bail!("usage: node-double init | system | ahead SECONDS PROGRAM..."),
    }
}

/// Runs a program with its clock shifted by `seconds`.
fn run_with_clock_offset(seconds: &str, args: &[&str]) -> anyhow::Result<ExitCode> {
    let [program, args @ ..] = args else {
        bail!("no program");
    };
    let mut child = moved::command("/proc/self/exe", program)
        .args(args)
        .spawn()
        .with_context(|| format!("start {program}"))?;
    moved::resume(child.id(), seconds.parse()?)?;
    let code = child.wait()?.code().unwrap_or(1);
    Ok(ExitCode::from(u8::try_from(code)?))
}
