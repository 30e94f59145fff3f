//! A directory with a cluster file and encrypted secrets, in which machinectl runs as it would in a
//! CI job: with an empty home directory, no context and no terminal.

use std::cell::RefCell;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::command::{CommandOutput, binary};
use crate::deadline::Deadline;
use crate::put;

/// The program that encrypts a repository's secrets.
#[derive(Debug, Clone, Copy)]
pub enum SecretsFormat {
    /// `sops`, into `secrets.sops.yaml`.
    Sops,
    /// `age`, into `secrets.age`.
    Age,
}

/// The files and the environment of an operator who uses `machinectl apply`.
pub struct Repository {
    /// The directory that holds `repository`, `home`, `tmp` and the age key.
    root: PathBuf,
    /// The command that enters the operator's network namespace, if there is one.
    prefix: Vec<String>,
    /// Values that must appear in no output and no file.
    secrets: Vec<String>,
    /// Everything that machinectl has printed.
    transcript: RefCell<String>,
}

impl Repository {
    /// Creates a repository below `parent`, with an encrypted copy of the file `secrets`.
    pub fn new(
        parent: &Path,
        prefix: &[String],
        secrets: &Path,
        format: SecretsFormat,
    ) -> anyhow::Result<Self> {
        let root = parent.join("operator");
        for name in ["repository", "home", "tmp"] {
            std::fs::create_dir_all(root.join(name))?;
        }
        let repository = Self {
            root,
            prefix: prefix.to_vec(),
            secrets: private_lines(&std::fs::read_to_string(secrets)?),
            transcript: RefCell::default(),
        };
        let encrypt = match format {
            SecretsFormat::Sops => "sops encrypt --age \"$to\" \"$0\" >secrets.sops.yaml",
            SecretsFormat::Age => "age -r \"$to\" -o secrets.age \"$0\"",
        };
        let script = format!("age-keygen -o ../key 2>&1; to=$(age-keygen -y ../key); {encrypt}");
        repository.shell(&script, &secrets.display().to_string())?;
        Ok(repository)
    }

    /// Returns the path of a file in the repository.
    pub fn path(&self, name: &str) -> PathBuf {
        self.root.join("repository").join(name)
    }

    /// Replaces the first occurrence of `from` in `cluster.yaml`.
    pub fn edit(&self, from: &str, to: &str) -> anyhow::Result<()> {
        let text = std::fs::read_to_string(self.path("cluster.yaml"))?;
        ensure!(text.contains(from), "cluster.yaml lacks {from:?}:\n{text}");
        put(&self.path("cluster.yaml"), &text.replacen(from, to, 1))
    }

    /// Sets a registry password in the SOPS file, with `sops`.
    pub fn set_registry_password(&mut self, password: &str) -> anyhow::Result<()> {
        self.secrets.push(password.to_owned());
        let value =
            serde_json::json!({ "registry.example": { "username": "ci", "password": password } });
        self.shell(
            r#"sops set secrets.sops.yaml '["registries"]' "$0""#,
            &value.to_string(),
        )
    }

    /// Writes a file, and encrypts it with `sops` for the repository's key.
    pub fn write_sops_file(&self, name: &str, text: &str) -> anyhow::Result<()> {
        put(&self.path(name), text)?;
        self.shell(
            r#"sops encrypt -i --age "$(age-keygen -y ../key)" "$0""#,
            name,
        )
    }

    /// Runs `helm` with space-separated arguments on the operator's network.
    pub fn run_helm(&self, args: &str, kubeconfig: &Path) -> anyhow::Result<()> {
        let prefix = self.prefix.join(" ");
        let script = format!(r#"timeout 300 {prefix} helm --kubeconfig "$0" {args}"#);
        self.shell(&script, &kubeconfig.display().to_string())
    }

    fn shell(&self, script: &str, argument: &str) -> anyhow::Result<()> {
        let output = self
            .command("sh")
            .args(["-ec", script, argument])
            .output()?;
        ensure!(
            output.status.success(),
            "{script}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", self.root.join("home"))
            .env("TMPDIR", self.root.join("tmp"))
            .env("SOPS_AGE_KEY_FILE", self.root.join("key"))
            .current_dir(self.path(""))
            .stdin(Stdio::null());
        command
    }

    /// Runs machinectl with space-separated arguments, and calls `poll` with the standard error so
    /// far until the command exits. If `poll` returns `false`, the command gets SIGKILL.
    pub fn run_while(
        &self,
        args: &str,
        seconds: u64,
        mut poll: impl FnMut(&str) -> anyhow::Result<bool>,
    ) -> anyhow::Result<CommandOutput> {
        let deadline = Deadline::new(seconds, format!("machinectl {args}"));
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| self.root.join(name));
        // machinectl must not outlive the test process.
        let mut command = self.command("setpriv");
        command.args(["--pdeathsig", "KILL"]).args(&self.prefix);
        command
            .arg(binary("MACHINECTL", "machinectl")?)
            .args(args.split(' '));
        command
            .stdout(File::create(&stdout)?)
            .stderr(File::create(&stderr)?);
        let mut child = command.spawn().context("start machinectl")?;
        let read =
            |path| std::fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let mut watch = || -> anyhow::Result<()> {
            while child.try_wait()?.is_none() && poll(&read(&stderr)?)? {
                deadline.left()?;
                std::thread::sleep(Duration::from_millis(20));
            }
            Ok(())
        };
        let watched = watch();
        child.kill()?;
        let output = CommandOutput {
            code: child.wait()?.code().unwrap_or(-1),
            stdout: read(&stdout)?,
            stderr: read(&stderr)?,
        };
        let text = format!("{}{}", output.stdout, output.stderr);
        eprintln!("$ machinectl {args} => {}\n{text}", output.code);
        self.transcript.borrow_mut().push_str(&text);
        watched.map(|()| output)
    }

    /// Runs machinectl, checks its exit code, and returns its standard output and standard error.
    pub fn expect(&self, args: &str, code: i32, seconds: u64) -> anyhow::Result<String> {
        let output = self.run_while(args, seconds, |_| Ok(true))?;
        ensure!(
            output.code == code,
            "machinectl {args} exited with {}, not {code}",
            output.code
        );
        Ok(output.stdout + &output.stderr)
    }

    /// Runs machinectl in a terminal on which `answer` is typed. Returns the exit code and the output.
    pub fn answer_prompt(&self, args: &str, answer: &str) -> anyhow::Result<(i32, String)> {
        let input = self.root.join("stdin");
        put(&input, &format!("{answer}\n"))?;
        let machinectl = binary("MACHINECTL", "machinectl")?;
        let line = format!("{} {} {args}", self.prefix.join(" "), machinectl.display());
        let output = self
            .command("timeout")
            .args(["600", "script", "--quiet", "--return", "--command"])
            .args([&line, "/dev/null"])
            .stdin(File::open(input)?)
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        eprintln!("$ machinectl {args} => {}\n{text}", output.status);
        self.transcript.borrow_mut().push_str(&text);
        Ok((output.status.code().unwrap_or(-1), text))
    }

    /// Returns the output of `diff -o json`, whatever its exit code is.
    pub fn diff(&self) -> anyhow::Result<Value> {
        let output = self.run_while("diff -o json", 120, |_| Ok(true))?;
        Ok(serde_json::from_str(&output.stdout)?)
    }

    /// Checks that no secret is in any output or file, and that the home directory is still empty.
    pub fn ensure_no_secret_leaked(&self) -> anyhow::Result<()> {
        ensure!(self.secrets.len() >= 10, "the secrets were not recognized");
        let mut texts = vec![self.transcript.borrow().clone()];
        for entry in std::fs::read_dir(self.path(""))? {
            texts.push(String::from_utf8_lossy(&std::fs::read(entry?.path())?).into_owned());
        }
        let leaked = self
            .secrets
            .iter()
            .find(|secret| texts.iter().any(|text| text.contains(*secret)));
        ensure!(
            leaked.is_none(),
            "an output or a file contains the secret {leaked:?}"
        );
        for name in ["home", "tmp"] {
            let left = std::fs::read_dir(self.root.join(name))?.next();
            ensure!(left.is_none(), "{name} is not empty: {left:?}");
        }
        Ok(())
    }
}

/// Returns the lines of the private keys in a secrets file, and its tokens and symmetric keys.
pub fn private_lines(text: &str) -> Vec<String> {
    let (mut lines, mut in_key) = (Vec::new(), false);
    for line in text.lines().map(str::trim) {
        if line.starts_with("-----") {
            in_key = line.starts_with("-----BEGIN") && line.contains("PRIVATE");
        } else if in_key && line.len() > 20 {
            lines.push(line.to_owned());
        } else if let Some((name, value)) = line.split_once(": ")
            && ["Token", "Key", "Secret"]
                .iter()
                .any(|end| name.ends_with(end))
        {
            lines.push(value.trim_matches('"').to_owned());
        }
    }
    lines
}
