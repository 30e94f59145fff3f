//! The binary in a home of its own.

use std::path::Path;

use assert_cmd::Command;

/// It knows nothing but this folder, also no kubectl that would ask somebody.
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

/// Runs it: exit code, standard output and standard error.
pub(crate) fn ran(command: &mut Command) -> (i32, String, String) {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let code = output.status.code().unwrap();
    (code, text(output.stdout), text(output.stderr))
}
