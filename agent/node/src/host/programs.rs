//! Runs external commands, such as partitioning and file system tools, with a timeout.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Runs a command with `input` on stdin and returns its stdout. If the command fails, the error is
/// the last message on its stderr.
pub async fn run(
    program: &str,
    arguments: &[&str],
    input: &str,
    timeout: Duration,
) -> anyhow::Result<String> {
    run_with_error_parser(program, arguments, input, timeout, |_| None).await
}

/// Like [`run`], but fails with the error that `parse` finds in the whole of stderr, if there is one.
pub async fn run_with_error_parser(
    program: &str,
    arguments: &[&str],
    input: &str,
    timeout: Duration,
    parse: fn(&str) -> Option<anyhow::Error>,
) -> anyhow::Result<String> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let finished = async {
        if let Some(mut stdin) = child.stdin.take() {
            // If the command does not read its input, it reports the cause on stderr.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = tokio::time::timeout(timeout, finished)
        .await
        .with_context(|| format!("{program} did not finish within {} s", timeout.as_secs()))?
        .with_context(|| format!("cannot read the output of {program}"))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        if let Some(error) = parse(&stderr) {
            return Err(error);
        }
        let last = error_line(&stderr);
        bail!(
            "{program}: {}",
            last.unwrap_or("failed without an error message")
        );
    }
    // The output may be a key, so it is not copied.
    Ok(String::from_utf8(output.stdout)
        .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
}

/// Returns the last message in `stderr`. After its message, `nft` prints the command and a line
/// that underlines the mistake; these two lines are skipped.
fn error_line(stderr: &str) -> Option<&str> {
    let mut lines = stderr.lines().rev().filter(|line| !line.trim().is_empty());
    let last = lines.next()?;
    if last.chars().all(|c| matches!(c, ' ' | '^' | '~')) {
        lines.nth(1)
    } else {
        Some(last)
    }
}

/// Reboots without stopping units. For use early in the boot, before anything is mounted. Returns
/// only if the reboot fails, so that the boot does not continue in the meantime.
pub async fn force_reboot() -> anyhow::Error {
    const TIMEOUT: Duration = Duration::from_secs(600);
    if let Err(error) = run("systemctl", &["--force", "reboot"], "", TIMEOUT).await {
        return error.context("cannot reboot; power-cycle this machine");
    }
    tokio::time::sleep(TIMEOUT).await;
    anyhow::anyhow!("the machine did not reboot; power-cycle it")
}

/// Runs a command and returns its stdout, regardless of its exit status.
pub async fn run_ignoring_status(
    program: &str,
    arguments: &[&str],
    timeout: Duration,
) -> anyhow::Result<String> {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(timeout, command.output()).await?;
    Ok(String::from_utf8_lossy(&output?.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn run_returns_stdout_or_fails_with_last_stderr_line_or_timeout() {
        let sh = |script: &'static str| {
            let limit = Duration::from_secs(20);
            async move { run("sh", &["-c", script], "a line\n", limit).await }
        };
        assert_eq!(sh("cat").await.unwrap(), "a line\n");
        let error = sh("echo first >&2; echo last >&2; echo >&2; exit 3").await;
        assert_eq!(error.unwrap_err().to_string(), "sh: last");
        let limit = Duration::from_millis(10);
        let late = run("sleep", &["60"], "", limit).await.unwrap_err();
        assert!(late.to_string().contains("did not finish within"), "{late}");
        assert!(run("/no/such/program", &[], "", limit).await.is_err());
    }

    #[test]
    fn error_is_the_last_message_and_not_an_underlined_command() {
        assert_eq!(error_line("warning\nno space\n\n"), Some("no space"));
        let nft = "Error: No such file\nadd element inet x\n                 ^\n";
        assert_eq!(error_line(nft), Some("Error: No such file"));
    }
}
