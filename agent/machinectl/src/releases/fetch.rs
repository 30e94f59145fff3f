//! Downloads files with curl, and parses and computes their SHA-256 digests.

use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::failure::Failure;
use crate::files;

/// The optional prefix of a digest given on the command line.
const DIGEST_PREFIX: &str = "sha256:";

/// Validates a SHA-256 digest and returns it as lowercase hex without the `sha256:` prefix.
pub fn parse_digest(text: &str) -> Result<String, Failure> {
    let digits = text
        .strip_prefix(DIGEST_PREFIX)
        .unwrap_or(text)
        .to_ascii_lowercase();
    if digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        Ok(digits)
    } else {
        Err(
            Failure::usage(format!("`{text}` is not a valid SHA-256 digest")).with_next_step(
                "write sha256: followed by the 64 hexadecimal digits that sha256sum prints",
            ),
        )
    }
}

/// Downloads a URL into `folder` and returns the path of the file.
pub fn download(url: &str, folder: &Path) -> Result<PathBuf, Failure> {
    crate::tell!("downloading {url}");
    let file = folder.join("file");
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--location", "--connect-timeout", "30"]);
    // On a terminal, show curl's progress bar and errors directly.
    if std::io::stderr().is_terminal() {
        curl.arg("--progress-bar").stderr(Stdio::inherit())
    } else {
        curl.args(["--silent", "--show-error"])
    };
    curl.args(["--speed-limit", "1000", "--speed-time", "60", "--output"]);
    run_external_command(curl.arg(&file).arg("--").arg(url), "curl")?;
    Ok(file)
}

/// Runs an external command. If it fails, the last line of its standard error becomes the failure
/// message.
pub fn run_external_command(command: &mut Command, name: &str) -> Result<(), Failure> {
    let output = command.output().map_err(|error| {
        Failure::failed(format!(
            "cannot run {name}: {}",
            files::describe_io_error(&error)
        ))
        .with_next_step(format!("install {name}"))
    })?;
    let errors = String::from_utf8_lossy(&output.stderr);
    // Most programs prefix errors with their own name, so avoid repeating it.
    let last = errors.lines().last().unwrap_or_default();
    let why = match last.strip_prefix(&format!("{name}: ")).unwrap_or(last) {
        "" => output.status.to_string(),
        why => why.to_owned(),
    };
    if output.status.success() {
        Ok(())
    } else {
        Err(Failure::failed(format!("{name}: {why}")))
    }
}

/// Returns the SHA-256 digest of a file in hex.
pub fn file_sha256(path: &Path) -> Result<String, Failure> {
    let read = |error| {
        Failure::failed(format!(
            "cannot read {}: {}",
            path.display(),
            files::describe_io_error(&error)
        ))
    };
    let mut file = File::open(path).map_err(read)?;
    let (mut hash, mut chunk) = (Sha256::new(), vec![0; 1 << 20]);
    loop {
        match file.read(&mut chunk).map_err(read)? {
            0 => return Ok(HEXLOWER.encode(&hash.finalize())),
            length => hash.update(&chunk[..length]),
        }
    }
}
