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
const KIND: &str = "sha256:";

/// Validates a SHA-256 digest and returns it as lowercase hex without the `sha256:` prefix.
pub fn checked(text: &str) -> Result<String, Failure> {
    let digits = text.strip_prefix(KIND).unwrap_or(text).to_ascii_lowercase();
    if digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        Ok(digits)
    } else {
        Err(Failure::usage(format!("`{text}` is not a valid SHA-256 digest"))
            .next("write sha256: followed by the 64 hexadecimal digits that sha256sum prints"))
    }
}

/// Downloads a URL into `folder` and returns the path of the file.
pub fn fetched(url: &str, folder: &Path) -> Result<PathBuf, Failure> {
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
    ran(curl.arg(&file).arg("--").arg(url), "curl")?;
    Ok(file)
}

/// Runs an external command. If it fails, the last line of its standard error becomes the failure
/// message.
pub fn ran(command: &mut Command, name: &str) -> Result<(), Failure> {
    let output = command.output().map_err(|error| {
        Failure::failed(format!("cannot run {name}: {}", files::plain(&error)))
            .next(format!("install {name}"))
    })?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    // Most programs prefix errors with their own name, so avoid repeating it.
    let last = complaint.lines().last().unwrap_or_default();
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
pub fn digest_of(path: &Path) -> Result<String, Failure> {
    let read =
        |error| Failure::failed(format!("cannot read {}: {}", path.display(), files::plain(&error)));
    let mut file = File::open(path).map_err(read)?;
    let (mut hash, mut piece) = (Sha256::new(), vec![0; 1 << 20]);
    loop {
        match file.read(&mut piece).map_err(read)? {
            0 => return Ok(HEXLOWER.encode(&hash.finalize())),
            length => hash.update(&piece[..length]),
        }
    }
}
