//! A software TPM (`swtpm`) for machines that boot through UEFI firmware.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};

use crate::Deadline;

const STATE_FILE: &str = "tpm2-00.permall";

/// Creates a TPM with only the SHA-256 PCR bank. swtpm's default has four banks, and the emulated
/// firmware hashes every boot image for each of them.
fn create_state(directory: &Path) -> anyhow::Result<()> {
    let directory = directory.display().to_string();
    let args = ["--tpm2", "--tpmstate", &directory, "--pcr-banks", "sha256"];
    let result = crate::run(Path::new("swtpm_setup"), &args, &[], 60)
        .context("cannot run swtpm_setup; `just qemu` installs it")?;
    if result.code != 0 {
        bail!("swtpm_setup failed: {}{}", result.stdout, result.stderr);
    }
    Ok(())
}

/// A running swtpm process. Dropping it kills the process and keeps the TPM's state.
pub(crate) struct Tpm {
    child: Child,
    socket: PathBuf,
}

impl Tpm {
    /// Starts swtpm with its state in `directory`, which is created on the machine's first boot.
    pub(crate) fn start(directory: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(directory)?;
        if !directory.join(STATE_FILE).exists() {
            create_state(directory)?;
        }
        let socket = directory.join("socket");
        // A power cut leaves the previous boot's socket behind.
        let _ = std::fs::remove_file(&socket);
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "swtpm", "socket", "--tpm2"])
            .args(["--tpmstate", "dir=.", "--ctrl", "type=unixio,path=socket"])
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .context("start swtpm")?;
        let mut tpm = Self { child, socket };
        let deadline = Deadline::quiet(20, "swtpm's socket to appear");
        while !tpm.socket.exists() {
            if let Some(status) = tpm.child.try_wait()? {
                bail!("swtpm failed ({status}); `just qemu` installs it");
            }
            deadline.left()?;
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(tpm)
    }

    /// The QEMU arguments that attach this TPM.
    pub(crate) fn arguments(&self) -> Vec<String> {
        [
            "-chardev",
            &format!("socket,id=tpm,path={}", self.socket.display()),
            "-tpmdev",
            "emulator,id=tpm,chardev=tpm",
            "-device",
            "tpm-tis,tpmdev=tpm",
        ]
        .map(str::to_owned)
        .to_vec()
    }
}

impl Drop for Tpm {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
