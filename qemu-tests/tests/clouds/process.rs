//! Runs the programs that set up a test's network and serve it.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::ensure;

/// A server process. It is killed when this value is dropped or the starting thread exits.
pub struct Background(Child);

impl Background {
    pub fn start(command: &[&str], log: &Path) -> anyhow::Result<Self> {
        let log = File::create(log)?;
        let child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .args(command)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        Ok(Self(child))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a shell script with these positional parameters, and returns its output.
pub fn sh(script: &str, parameters: &[&str]) -> anyhow::Result<String> {
    let args = [&["-ec", script, "sh"], parameters].concat();
    let output = qemu_tests::run(Path::new("sh"), &args, &[], 120)?;
    ensure!(output.code == 0, "`{script}` failed: {}", output.stderr);
    Ok(output.stdout)
}
