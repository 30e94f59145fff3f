//! Runs machinectl, kubectl and other commands as a user would, with a deadline.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context;

use crate::deadline::{Deadline, slowdown_factor};

/// The result of a finished command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit code, or -1 if a signal killed the command.
    pub code: i32,
    /// The captured standard output.
    pub stdout: String,
    /// The captured standard error.
    pub stderr: String,
}

/// Runs a command to completion, and logs its exit code and output.
pub fn run(
    program: &Path,
    args: &[&str],
    env: &[(&str, &Path)],
    seconds: u64,
) -> anyhow::Result<CommandOutput> {
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    let what = format!("{name} {}", args.join(" "));
    let output = run_quietly(program, args, env, &Deadline::new(seconds, &what))?;
    eprintln!(
        "$ {what} => {}\n{}{}",
        output.code, output.stdout, output.stderr
    );
    Ok(output)
}

/// Like [`run`], but without logging and under a shared deadline. Use it for polling.
pub fn run_quietly(
    program: &Path,
    args: &[&str],
    env: &[(&str, &Path)],
    deadline: &Deadline,
) -> anyhow::Result<CommandOutput> {
    let mut command = Command::new(program);
    command
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.envs(env.iter().map(|(key, value)| (key, value)));
    let mut child = command.spawn()?;
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let (send, ended) = std::sync::mpsc::channel();
    let pid = child.id();
    let out = std::thread::spawn(move || out.map(slurp).unwrap_or_default());
    let err = std::thread::spawn(move || err.map(slurp).unwrap_or_default());
    std::thread::spawn(move || send.send(child.wait()));
    let status = match ended.recv_timeout(deadline.left()?) {
        Ok(status) => status?,
        Err(_) => {
            let _ = Command::new("kill").args(["-9", &pid.to_string()]).status();
            let stderr = err.join().unwrap_or_default();
            anyhow::bail!(
                "{}: {stderr}",
                deadline
                    .left()
                    .err()
                    .map_or_else(String::new, |e| e.to_string())
            );
        }
    };
    let (stdout, stderr) = (
        out.join().unwrap_or_default(),
        err.join().unwrap_or_default(),
    );
    Ok(CommandOutput {
        code: status.code().unwrap_or(-1),
        stdout,
        stderr,
    })
}

fn slurp(mut stream: impl std::io::Read) -> String {
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Runs the machinectl under test with the test's own config directory. Returns its standard
/// output, or an error if it fails.
pub fn machinectl(home: &Path, args: &[&str], seconds: u64) -> anyhow::Result<String> {
    succeeded("machinectl", args, run_machinectl(home, args, seconds)?)
}

/// Returns a command for the machinectl under test, with the test's own config directory.
pub fn machinectl_command(home: &Path) -> anyhow::Result<Command> {
    let mut command = Command::new(binary("MACHINECTL", "machinectl")?);
    command.envs(environment(home)).stdin(Stdio::null());
    Ok(command)
}

/// Runs machinectl when this value is dropped or the test process dies, so that an interrupted test
/// leaves no machines behind.
pub struct CleanupCommand(Child);

impl CleanupCommand {
    /// Schedules machinectl to run with these arguments.
    pub fn machinectl(home: &Path, args: &[&str]) -> anyhow::Result<Self> {
        let program = binary("MACHINECTL", "machinectl")?;
        let child = Command::new("sh")
            .args(["-c", "read -r end; exec \"$0\" \"$@\""])
            .arg(program)
            .args(args)
            .envs(environment(home))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // Use a separate process group, because killing a test kills its whole group.
            .process_group(0)
            .spawn();
        Ok(Self(child.context("run sh")?))
    }
}

impl Drop for CleanupCommand {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        match self.0.wait() {
            Ok(status) if status.success() => {}
            ended => eprintln!("the cleanup command failed: {ended:?}"),
        }
    }
}

/// A process that is killed when this value is dropped.
pub struct Background(pub Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Like [`machinectl`], but expects the command to fail, and returns its output.
pub fn machinectl_fails(home: &Path, args: &[&str], seconds: u64) -> anyhow::Result<CommandOutput> {
    let output = run_machinectl(home, args, seconds)?;
    anyhow::ensure!(
        output.code != 0,
        "machinectl {} succeeded, but was expected to fail",
        args.join(" ")
    );
    Ok(output)
}

/// Like [`machinectl`], but runs another build of machinectl.
pub fn other_machinectl(
    program: &Path,
    home: &Path,
    args: &[&str],
    seconds: u64,
) -> anyhow::Result<String> {
    let output = run_machinectl_binary(program, home, args, seconds)?;
    succeeded(&program.display().to_string(), args, output)
}

fn run_machinectl(home: &Path, args: &[&str], seconds: u64) -> anyhow::Result<CommandOutput> {
    run_machinectl_binary(&binary("MACHINECTL", "machinectl")?, home, args, seconds)
}

fn run_machinectl_binary(
    program: &Path,
    home: &Path,
    args: &[&str],
    seconds: u64,
) -> anyhow::Result<CommandOutput> {
    let env = environment(home);
    let env = env.each_ref().map(|(name, path)| (*name, path.as_path()));
    // Scale the request timeout, so that an emulated machine gets as much guest time to respond as
    // a real machine.
    let timeout_flag = format!("--request-timeout={:.0}s", 30.0 * slowdown_factor());
    let has_timeout = args.contains(&"--request-timeout");
    let args = if has_timeout {
        args.to_vec()
    } else {
        [args, &[&timeout_flag]].concat()
    };
    run(program, &args, &env, seconds)
}

// Keep contexts and local clusters in the test's own directory.
fn environment(home: &Path) -> [(&'static str, PathBuf); 2] {
    [
        ("MACHINECTL_CONFIG", home.join("contexts.yaml")),
        ("XDG_STATE_HOME", home.to_owned()),
    ]
}

/// Runs stock kubectl with the test's kubeconfig.
pub fn kubectl(kubeconfig: &Path, args: &[&str], seconds: u64) -> anyhow::Result<String> {
    let env = [("KUBECONFIG", kubeconfig)];
    succeeded(
        "kubectl",
        args,
        run(Path::new("kubectl"), args, &env, seconds)?,
    )
}

/// Writes a manifest to `home` and applies it with kubectl.
pub fn apply(home: &Path, kubeconfig: &Path, name: &str, manifest: &str) -> anyhow::Result<()> {
    let path = home.join(name);
    crate::put(&path, manifest)?;
    let path = path.display().to_string();
    kubectl(kubeconfig, &["apply", "-f", &path], 120).map(drop)
}

/// Generates a cluster's secrets and configs in the subdirectory `folder`, and returns its path.
pub fn gen_config(home: &Path, folder: &str, args: &[&str]) -> anyhow::Result<PathBuf> {
    let out = home.join(folder);
    let path = out.display().to_string();
    let mut words = vec!["gen", "config", "-o", &path];
    // Match the version of the test binaries and the image, because the tests also run against
    // older minor versions.
    let mut version = std::env::var("KUBERNETES_VERSION").ok();
    // An earlier release may have another patch version.
    if std::env::var_os("EARLIER_COMMIT").is_some() {
        version = version.and_then(|full| Some(full.rsplit_once('.')?.0.to_owned()));
    }
    words.extend(version.iter().flat_map(|v| ["--kubernetes-version", v]));
    machinectl(home, &[&words, args].concat(), 30)?;
    Ok(out)
}

/// Like [`gen_config`], but for VMs with a single control plane. Under emulation, it disables the
/// features that the machines are too slow for.
pub fn gen_config_to_boot(home: &Path, folder: &str, args: &[&str]) -> anyhow::Result<PathBuf> {
    let out = gen_config(home, folder, args)?;
    if crate::emulated() {
        for entry in std::fs::read_dir(&out)? {
            disable_slow_features(&entry?.path())?;
        }
    }
    Ok(out)
}

// Flags to turn off under emulation. An emulated machine is too slow for these features, and a
// cluster with one control plane does not need them (docs/decisions/0008).
const DISABLED_UNDER_EMULATION: [(&str, &str); 3] = [
    ("apiServer", "enable-priority-and-fairness"),
    ("controllerManager", "leader-elect"),
    ("scheduler", "leader-elect"),
];

fn disable_slow_features(config: &Path) -> anyhow::Result<()> {
    let mut text = std::fs::read_to_string(config)?;
    if !text.contains("\n  role: controlplane\n") {
        return Ok(());
    }
    for (component, name) in DISABLED_UNDER_EMULATION {
        let section = format!("\n  {component}:\n");
        let argument = format!("    extraArgs: [{{name: {name}, value: \"false\"}}]\n");
        let before = text.clone();
        text = if text.contains(&section) {
            text.replacen(&section, &format!("{section}{argument}"), 1)
        } else {
            text.replacen("\ncluster:\n", &format!("\ncluster:{section}{argument}"), 1)
        };
        anyhow::ensure!(
            text != before,
            "the generated config does not have the expected layout"
        );
    }
    crate::put(config, &text)
}

/// Generates the enrolment bundle (trust anchor) that the named machine is given before boot.
pub fn gen_enrolment(home: &Path, folder: &Path, name: &str) -> anyhow::Result<Vec<u8>> {
    let secrets = folder.join("secrets.yaml").display().to_string();
    let out = home.join(format!("{name}.enrolment"));
    let path = out.display().to_string();
    let args = ["gen", "enrolment", name, "--secrets", &secrets, "-o", &path];
    machinectl(home, &args, 30)?;
    Ok(std::fs::read(out)?)
}

fn succeeded(program: &str, args: &[&str], output: CommandOutput) -> anyhow::Result<String> {
    anyhow::ensure!(
        output.code == 0,
        "{program} {} exited with code {}:\n{}",
        args.join(" "),
        output.code,
        output.stderr
    );
    Ok(output.stdout)
}

/// Returns the path of the program `name` from an environment variable.
pub fn binary(variable: &str, name: &str) -> anyhow::Result<PathBuf> {
    let path = std::env::var_os(variable).map(PathBuf::from);
    path.ok_or_else(|| {
        anyhow::anyhow!(
            "{variable} must be set to the path of the {name} under test: run `just test`"
        )
    })
}

/// Returns the path of one of this package's programs.
pub(crate) fn harness_program(name: &str) -> anyhow::Result<PathBuf> {
    // Cargo puts the programs beside the benchmark, and one directory above the tests.
    let mut directory = std::env::current_exe()?;
    while directory.pop() && directory.ends_with("deps") {}
    Ok(directory.join(name))
}
