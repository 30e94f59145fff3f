//! Runs OpenTofu as a CI job would: with an empty home directory, and with the provider installed
//! from its archive through a filesystem mirror.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::{CommandOutput, Deadline, binary, put};

const REQUIRED_PROVIDERS: &str = r#"terraform {
  required_providers {
    machined = { source = "machined.internal/machined/machined" }
  }
}
"#;

/// An initialised root module.
pub struct Tofu {
    /// The directory that holds `mirror`, `home`, `tmp` and `logs`.
    root: PathBuf,
    module: PathBuf,
    /// The command that enters the operator's network namespace, if there is one.
    prefix: Vec<String>,
    /// Extra environment variables.
    pub env: Vec<(&'static str, String)>,
    created: Instant,
    runs: usize,
}

impl Tofu {
    /// Writes `main.tf` to the directory `module`, and installs the provider from a copy of
    /// `$PROVIDER_MIRROR`. All other files go to `parent/tofu`.
    pub fn init(
        parent: &Path,
        module: &Path,
        prefix: &[String],
        main: &str,
    ) -> anyhow::Result<Self> {
        let root = parent.join("tofu");
        for name in ["home", "tmp", "logs"] {
            std::fs::create_dir_all(root.join(name))?;
        }
        let (built, mirror) = (
            binary("PROVIDER_MIRROR", "provider mirror")?,
            root.join("mirror"),
        );
        let copied = Command::new("cp")
            .arg("-r")
            .args([&built, &mirror])
            .status()?;
        ensure!(copied.success(), "cannot copy {}", built.display());
        // Without a `direct` block, OpenTofu contacts no registry.
        let config = format!(
            "provider_installation {{\n  filesystem_mirror {{\n    path = {mirror:?}\n  }}\n}}\n"
        );
        put(&root.join("tofurc"), &config)?;
        put(&module.join("versions.tf"), REQUIRED_PROVIDERS)?;
        put(&module.join("main.tf"), main)?;
        let mut tofu = Self {
            root,
            module: module.to_owned(),
            prefix: prefix.to_vec(),
            env: Vec::new(),
            created: Instant::now(),
            runs: 0,
        };
        tofu.succeed("init", 60)?;
        Ok(tofu)
    }

    /// Runs `tofu` with space-separated arguments. Returns its standard output, or an error if it
    /// fails.
    pub fn succeed(&mut self, args: &str, seconds: u64) -> anyhow::Result<String> {
        let output = self.run_while(args, seconds, |_| Ok(true))?;
        ensure!(output.code == 0, "tofu {args} exited with {}", output.code);
        Ok(output.stdout)
    }

    /// Runs `tofu`, and calls `poll` with the path of its log until it exits. When `poll` first
    /// returns `false`, `tofu` gets SIGINT.
    pub fn run_while(
        &mut self,
        args: &str,
        seconds: u64,
        mut poll: impl FnMut(&Path) -> anyhow::Result<bool>,
    ) -> anyhow::Result<CommandOutput> {
        self.runs += 1;
        let [stdout, stderr, log] = ["out", "err", "log"]
            .map(|suffix| self.root.join(format!("logs/{:02}.{suffix}", self.runs)));
        put(&log, "")?;
        let deadline = Deadline::new(seconds, format!("tofu {args} ({})", log.display()));
        let mut command = self.command(args);
        command
            .env("TF_LOG_PATH", &log)
            .stdout(File::create(&stdout)?)
            .stderr(File::create(&stderr)?);
        let mut child = command.spawn().context("start tofu")?;
        let (pid, mut interrupted) = (Pid::from_raw(child.id().try_into()?), false);
        let mut watch = || -> anyhow::Result<()> {
            while child.try_wait()?.is_none() {
                if !interrupted && !poll(&log)? {
                    kill(pid, Signal::SIGINT)?;
                    interrupted = true;
                }
                deadline.left()?;
                std::thread::sleep(Duration::from_millis(20));
            }
            Ok(())
        };
        let watched = watch();
        if watched.is_err() {
            killpg(pid, Signal::SIGKILL)?;
        }
        let code = child.wait()?.code().unwrap_or(-1);
        let (stdout, stderr) = (
            std::fs::read_to_string(stdout)?,
            std::fs::read_to_string(stderr)?,
        );
        let elapsed = self.created.elapsed().as_secs();
        eprintln!("[{elapsed} s] $ tofu {args} => {code}\n{stdout}{stderr}");
        watched.map(|()| CommandOutput {
            code,
            stdout,
            stderr,
        })
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL"])
            .args(&self.prefix)
            .arg("tofu")
            .args(args.split(' '))
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", self.root.join("home"))
            .env("TMPDIR", self.root.join("tmp"))
            .env("TF_CLI_CONFIG_FILE", self.root.join("tofurc"))
            .envs([
                ("TF_CLI_ARGS", "-no-color"),
                ("TF_INPUT", "0"),
                ("TF_IN_AUTOMATION", "1"),
            ])
            .envs(self.env.iter().cloned())
            .current_dir(&self.module)
            .stdin(Stdio::null())
            .process_group(0);
        command
    }
}
