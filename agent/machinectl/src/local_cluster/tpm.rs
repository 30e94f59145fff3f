//! A software TPM (`swtpm`) for machines that boot through UEFI firmware.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};

use super::emulator::Emulator;
use super::process;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};

/// How long swtpm has to create its control socket.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The TPM of one machine. Its state is kept across reboots, in the directory `NAME.tpm`.
pub(super) struct EmulatedTpm<'a> {
    cluster_folder: &'a Path,
    machine: &'a str,
}

impl<'a> EmulatedTpm<'a> {
    pub(super) fn new(cluster_folder: &'a Path, machine: &'a str) -> Self {
        Self {
            cluster_folder,
            machine,
        }
    }

    /// swtpm and QEMU get paths relative to the cluster's folder: a socket path is limited to
    /// 107 bytes, and swtpm's options cannot contain a comma.
    fn relative_directory(&self) -> String {
        format!("{}.tpm", self.machine)
    }

    fn directory(&self) -> PathBuf {
        self.cluster_folder.join(self.relative_directory())
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory().join(name)
    }

    /// Starts swtpm and returns the QEMU arguments that attach it.
    ///
    /// If swtpm is not installed or does not start, prints a warning and returns no arguments.
    pub(super) async fn start(&self) -> Result<Vec<String>, Failure> {
        self.stop().await?;
        files::create_dirs(&self.directory(), FilePermissions::Owner)?;
        if let Err(reason) = self.run_swtpm().await {
            crate::tell!(
                "{}: warning: starting without a TPM: {reason}. UEFI firmware waits for the missing TPM, \
                 which adds minutes to every boot of an emulated machine",
                self.machine
            );
            return Ok(Vec::new());
        }
        let socket = format!("socket,id=tpm,path={}/socket", self.relative_directory());
        let arguments = [
            "-chardev",
            &socket,
            "-tpmdev",
            "emulator,id=tpm,chardev=tpm",
            "-device",
            "tpm-tis,tpmdev=tpm",
        ];
        Ok(arguments.map(str::to_owned).to_vec())
    }

    async fn run_swtpm(&self) -> Result<(), SwtpmError> {
        // A socket left by a killed swtpm would make the new one look ready too early.
        let _ = std::fs::remove_file(self.file("socket"));
        let mut child = self.spawn().map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => SwtpmError::NotInstalled,
            _ => SwtpmError::Spawn { error },
        })?;
        let ready = tokio::time::timeout(START_TIMEOUT, self.wait_for_socket(&mut child)).await;
        let ready = ready.unwrap_or_else(|_| {
            let seconds = START_TIMEOUT.as_secs();
            Err(SwtpmError::Timeout { seconds })
        });
        if ready.is_err() {
            let _ = child.kill().await;
        }
        ready
    }

    fn spawn(&self) -> std::io::Result<Child> {
        let directory = self.relative_directory();
        Command::new("swtpm")
            // `process::running_pid_from_file` recognizes a process by its PID file's path in the command
            // line.
            .arg0(format!("swtpm[{}]", self.file("pid").display()))
            .current_dir(self.cluster_folder)
            .args(["socket", "--tpm2", "--terminate"])
            .args(["--tpmstate", &format!("dir={directory}")])
            .args(["--pid", &format!("file={directory}/pid")])
            .args(["--ctrl", &format!("type=unixio,path={directory}/socket")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(self.file("log"))?)
            // Ctrl-C ends `machinectl`, but the machine keeps running and needs its TPM.
            .process_group(0)
            .spawn()
    }

    async fn wait_for_socket(&self, child: &mut Child) -> Result<(), SwtpmError> {
        while !self.file("socket").exists()
            || process::running_pid_from_file(&self.file("pid")).is_none()
        {
            if let Ok(Some(status)) = child.try_wait() {
                let log = self.file("log");
                return Err(SwtpmError::Exited { status, log });
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Stops swtpm if it is running, and keeps the TPM's state.
    pub(super) async fn stop(&self) -> Result<(), Failure> {
        process::stop_by_pid_file(
            &self.file("pid"),
            &format!("swtpm of machine {}", self.machine),
        )
        .await
    }

    /// Discards the TPM's state, for a machine that replaces an earlier one of the same name.
    pub(super) async fn erase(&self) -> Result<(), Failure> {
        self.stop().await?;
        match std::fs::remove_dir_all(self.directory()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Failure::failed(format!(
                    "cannot remove the virtual TPM's state directory {}: {}",
                    self.directory().display(),
                    files::describe_io_error(&error)
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Fails unless the machines can get a TPM. A machine with encrypted disks cannot do without one.
pub(super) async fn require_tpm(emulator: Emulator) -> Result<(), Failure> {
    if !emulator.supports_tpm() {
        return Err(Failure::usage(format!(
            "cannot create machines with encrypted disks: QEMU has no TPM that the {} image \
             supports",
            emulator.architecture
        ))
        .with_next_step("omit --encrypt, or use an x86-64 image"));
    }
    let found = Command::new("swtpm").arg("--version").output().await;
    found.map(drop).map_err(|_| {
        Failure::failed(format!(
            "cannot create machines with encrypted disks: {}",
            SwtpmError::NotInstalled
        ))
    })
}

/// The TPM emulator did not start.
#[derive(Debug, thiserror::Error)]
enum SwtpmError {
    #[error("swtpm is not installed (apt install swtpm, or brew install swtpm)")]
    NotInstalled,
    #[error("cannot run swtpm: {}", files::describe_io_error(.error))]
    Spawn { error: std::io::Error },
    #[error("the TPM emulator swtpm did not start within {seconds} s")]
    Timeout { seconds: u64 },
    #[error("swtpm failed ({status}), see {}", .log.display())]
    Exited {
        status: std::process::ExitStatus,
        log: PathBuf,
    },
}
