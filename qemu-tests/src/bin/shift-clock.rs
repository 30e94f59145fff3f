//! `shift-clock OFFSET_FILE PROGRAM [ARGUMENT...]` runs a program and all its descendants with a clock
//! that is ahead by the seconds in `OFFSET_FILE`.
//!
//! This process becomes the program, so the program keeps the PID and the signals that its caller
//! expects. A child process traces the program, and patches the vDSO after each `execve`.

use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use nix::libc;
use nix::sys::ptrace::{self, Options};
use nix::unistd::Pid;
use qemu_tests::netns::clock::shift_new_process;
use rustix::io::Errno;
use rustix::process::{WaitOptions, wait};

/// Programs whose names start like this start no process that needs the shifted clock. They are not
/// traced after their start, because Go's frequent signals would each stop a thread.
const UNTRACED_PROGRAMS: [&str; 3] = ["kube", "etcd", "coredns"];

fn main() -> anyhow::Result<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    match &args[..] {
        [flag, offset_file] if flag == "--trace-parent" => trace_parent(Path::new(offset_file)),
        [offset_file, program, args @ ..] => {
            start_tracer(offset_file)?;
            Err(Command::new(program).args(args).exec()).with_context(|| format!("start {program}"))
        }
        _ => bail!("usage: shift-clock OFFSET_FILE PROGRAM [ARGUMENT...]"),
    }
}

/// Returns once this process is traced. The tracer logs its errors beside the offset file.
fn start_tracer(offset_file: &str) -> anyhow::Result<()> {
    let log = format!("{offset_file}.log");
    let tracer = Command::new("/proc/self/exe")
        .args(["--trace-parent", offset_file])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(
            std::fs::File::options()
                .create(true)
                .append(true)
                .open(&log)?,
        )
        .process_group(0)
        .spawn()?;
    let ready = tracer.stdout.context("no pipe")?.read_exact(&mut [0]);
    ready.with_context(|| format!("the tracer did not start: see {log}"))
}

/// Runs until the last traced process has exited.
fn trace_parent(offset_file: &Path) -> anyhow::Result<()> {
    let options = Options::PTRACE_O_TRACEFORK
        | Options::PTRACE_O_TRACEVFORK
        | Options::PTRACE_O_TRACECLONE
        | Options::PTRACE_O_TRACEEXEC;
    ptrace::seize(Pid::parent(), options).context("trace the parent process")?;
    println!();
    loop {
        let (pid, status) = match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) => (pid.as_raw_nonzero().get(), status),
            Ok(None) | Err(Errno::INTR) => continue,
            Err(Errno::CHILD) => return Ok(()),
            Err(error) => return Err(error).context("wait for a traced process"),
        };
        match (status.stopping_signal(), status.as_raw() >> 16) {
            (None, _) => {}
            (Some(signal), 0) => resume(pid, signal),
            (Some(_), libc::PTRACE_EVENT_EXEC) => patch_and_resume(pid, offset_file),
            (Some(_), _) => resume(pid, 0),
        }
    }
}

fn patch_and_resume(pid: i32, offset_file: &Path) {
    let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    // The launcher sets up the machine's time namespace, for which it needs the host's boot time.
    let arguments = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    if !arguments.contains("\0--container-helper\0")
        && let Err(error) = shift_new_process(pid, offset_file)
    {
        eprintln!("cannot shift the clock of {}: {error:#}", name.trim());
    }
    if UNTRACED_PROGRAMS
        .iter()
        .any(|start| name.starts_with(start))
    {
        // This fails only if the process has been killed.
        let _ = ptrace::detach(Pid::from_raw(pid), None);
    } else {
        resume(pid, 0);
    }
}

/// Resumes a stopped thread, and delivers `signal` unless it is 0.
#[expect(
    unsafe_code,
    reason = "nix cannot deliver real-time signals, which glibc and Go use"
)]
fn resume(pid: i32, signal: i32) {
    // SAFETY: PTRACE_CONT takes a signal number, and accesses no memory of this process.
    unsafe { libc::ptrace(libc::PTRACE_CONT, pid, 0_usize, libc::c_long::from(signal)) };
}
