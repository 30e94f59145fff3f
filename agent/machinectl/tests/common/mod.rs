//! Runs the machinectl binary in an isolated home directory.

use std::path::Path;

use assert_cmd::Command;

/// Returns a machinectl command with `home` as its home, working directory and `PATH`, so it cannot
/// find a kubectl that would contact a real cluster.
pub(crate) fn at_home(home: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_machinectl"));
    command
        .env_clear()
        .env("HOME", home)
        .env("PATH", home)
        .env("USER", "ann")
        .current_dir(home);
    command
}

/// Runs the command and returns its exit code, standard output and standard error.
pub(crate) fn run_and_capture(command: &mut Command) -> (i32, String, String) {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let code = output.status.code().unwrap();
    (code, text(output.stdout), text(output.stderr))
}
