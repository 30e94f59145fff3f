//! Starts the launcher and the network process in the background, and sets up those processes.
//!
//! A helper reads its description as JSON on standard input. It answers with one line on standard
//! output, which is empty after a successful start and has the error otherwise.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::Mode;
use rustix::mount::{MountPropagationFlags, mount_change};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use super::cgroups::HostCgroups;
use super::{programs, sys};

/// How long a helper may take to start. A launcher may first copy the image's `/usr`.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Starts a helper, and waits until it reports its start. With cgroup v2, systemd gives the helper a
/// scope of its own, which also outlasts the user's login session.
pub async fn spawn(
    role: &str,
    spec: &impl Serialize,
    pid_file: &Path,
    log: &Path,
) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    let mut command = Command::new(&program);
    if HostCgroups::read()?.needs_scope() {
        for path in [&program, pid_file] {
            ensure!(
                !path.to_string_lossy().contains('$'),
                "systemd-run would expand the `$` in {}: use another directory",
                path.display()
            );
        }
        command = Command::new(programs::require("systemd-run")?);
        command.args(["--scope", "--quiet", "--collect", "--property=Delegate=yes"]);
        command.arg("--property=TasksMax=infinity");
        command.args([
            &format!("--description=machined local cluster {role}"),
            "--",
        ]);
        command.arg(&program);
    }
    let log_file = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(log)
        .with_context(|| format!("cannot open {}", log.display()))?;
    let mut child = command
        .args([crate::HELPER_ARGUMENT, role])
        .arg(pid_file)
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log_file)
        .spawn()
        .with_context(|| format!("cannot start the {role} process"))?;
    let pipes = child.stdin.take().zip(child.stdout.take());
    let (mut stdin, stdout) = pipes.context("the helper process has no pipes")?;
    // If the helper has already exited, its missing answer is reported below.
    let _ = stdin.write_all(&serde_json::to_vec(spec)?).await;
    drop(stdin);
    let mut lines = BufReader::new(stdout).lines();
    let Ok(answer) = tokio::time::timeout(START_TIMEOUT, lines.next_line()).await else {
        child.kill().await?;
        bail!(
            "the {role} process did not start within {} s; see {}",
            START_TIMEOUT.as_secs(),
            log.display()
        );
    };
    let error =
        answer?.with_context(|| format!("the {role} process exited; see {}", log.display()))?;
    ensure!(error.is_empty(), "{error}");
    Ok(())
}

/// Detaches this helper from its caller's terminal, files and mounts, and returns its description.
pub fn detach<Spec: DeserializeOwned>() -> anyhow::Result<Spec> {
    sys::close_inherited_files().context("cannot close the inherited files")?;
    rustix::process::setsid().context("cannot leave the terminal's session")?;
    rustix::process::umask(Mode::from_raw_mode(0o022));
    unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace")?;
    // Unmounts on the host still arrive here, so that a helper keeps no file system busy.
    let propagation = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
    mount_change("/", propagation).context("cannot separate the helper's mounts from the host")?;
    serde_json::from_reader(std::io::stdin()).context("cannot read the helper's description")
}

/// Moves the calling thread into the network namespace of the process `pid`.
pub fn join_network_of(pid: i32) -> anyhow::Result<()> {
    let join = || {
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        anyhow::Ok(setns(namespace, CloneFlags::CLONE_NEWNET)?)
    };
    join().with_context(|| format!("cannot join the cluster's network, held by process {pid}"))
}

/// Writes a short file that matters only until the host reboots, or a file of the kernel.
#[allow(clippy::disallowed_methods, reason = "the file need not be durable")]
pub fn write_file(path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let path = path.as_ref();
    std::fs::write(path, content).with_context(|| format!("cannot write {}", path.display()))
}

/// Answers the process that started this helper. That process reads only the first answer.
pub fn report_to_caller(error: &str) {
    let _ = writeln!(std::io::stdout(), "{}", error.replace('\n', " "));
}

/// Appends a line to the helper's log.
pub fn log(message: std::fmt::Arguments<'_>) {
    let _ = std::io::stderr().write_all(format!("machinectl: {message}\n").as_bytes());
}

/// Returns a runtime that runs on the calling thread.
pub fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build();
    runtime.context("cannot start the async runtime")
}
