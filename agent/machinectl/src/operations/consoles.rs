//! Reads each machine's address and enrolment code from its serial console log, as saved by a
//! console server or BMC. This allows installing many network-booted machines at once, which cannot
//! be given secrets in advance.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use machine_pki::code::EnrolmentCode;

use crate::client::enrol;
use crate::client::target::Target;
use crate::failure::Failure;
use crate::files;

/// The console text that precedes a machine's address. `CODE_PREFIX` precedes its enrolment code.
const ADDRESS_PREFIX: &str = "machined: maintenance, waiting for a config at ";
const CODE_PREFIX: &str = "machined: enrolment code ";

/// How many bytes are read from the end of a console log.
const MAX_TAIL_BYTES: u64 = 4 << 20;

/// Returns the address and enrolment code that the named machine last printed to its console log
/// in `folder`.
pub(crate) fn read_address_and_enrolment_code(
    folder: &Path,
    name: &str,
) -> Result<(Target, EnrolmentCode), Failure> {
    let path = log_path(folder, name)?;
    let bytes = read_tail(&path).map_err(|error| {
        Failure::usage(format!(
            "cannot read the console log {}: {}",
            path.display(),
            files::describe_io_error(&error)
        ))
    })?;
    let text = String::from_utf8_lossy(&bytes);
    let (address, code) = last_address_and_code(&text).ok_or_else(|| {
        Failure::failed(format!(
            "{}: the console log shows no machine waiting for a config with an enrolment code",
            path.display()
        ))
        .with_next_step(
            "boot the machine from the installer image, and try again when its console shows an \
             enrolment code",
        )
    })?;
    let target: Target = format!("{name}={address}").parse().map_err(|why| {
        Failure::failed(format!(
            "{}: the console log shows an invalid machine address: {why}",
            path.display()
        ))
    })?;
    Ok((target, enrol::parse_code(code)?))
}

fn read_tail(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let from = file.metadata()?.len().saturating_sub(MAX_TAIL_BYTES);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(MAX_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Finds a machine's console log: the file named after the machine, with or without an extension
/// (`cp1`, `cp1.log`).
fn log_path(folder: &Path, name: &str) -> Result<PathBuf, Failure> {
    let read = std::fs::read_dir(folder).map_err(|error| {
        Failure::usage(format!(
            "cannot read the console log directory {}: {}",
            folder.display(),
            files::describe_io_error(&error)
        ))
    })?;
    let name_matches = |path: &PathBuf| path.file_name().is_some_and(|file| file == name);
    let stem_matches = |path: &PathBuf| path.file_stem().is_some_and(|file| file == name);
    let mut all: Vec<_> = read.flatten().map(|entry| entry.path()).collect();
    all.sort();
    let found = all
        .iter()
        .find(|path| name_matches(path) || stem_matches(path));
    found.cloned().ok_or_else(|| {
        Failure::usage(format!(
            "{} contains no console log for machine {name}",
            folder.display()
        ))
        .with_next_step(format!("name the console log file {name}.log"))
    })
}

/// Returns the first address in the last "waiting for a config" line, and the last enrolment code
/// after that line. Returns `None` if either is missing.
fn last_address_and_code(text: &str) -> Option<(&str, &str)> {
    let (at, _) = text.match_indices(ADDRESS_PREFIX).last()?;
    let rest = &text[at + ADDRESS_PREFIX.len()..];
    let address = first_word(rest);
    let (at, _) = rest.match_indices(CODE_PREFIX).last()?;
    let code = first_word(&rest[at + CODE_PREFIX.len()..]);
    let is_address = address.starts_with(|c: char| c.is_ascii_hexdigit() || c == '[');
    is_address.then_some((address, code))
}

fn first_word(text: &str) -> &str {
    let end = text.find(|c: char| c.is_whitespace() || c.is_control() || c == ',');
    &text[..end.unwrap_or(text.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_and_enrolment_code_are_parsed_from_the_last_console_banner() {
        let banner = |at: &str, code: &str| {
            format!(
                "\u{1b}[2J{ADDRESS_PREFIX}{at}\r\n{CODE_PREFIX}{code}\r\nmachined: machinectl install -n ADDRESS\r\n"
            )
        };
        let twice =
            banner("no address yet", "OLD") + &banner("192.0.2.7:50000, [fd00::7]:50000", "NEW");
        assert_eq!(
            last_address_and_code(&twice),
            Some(("192.0.2.7:50000", "NEW"))
        );
        assert_eq!(
            last_address_and_code(&banner("[fd00::7]:50000", "A")),
            Some(("[fd00::7]:50000", "A"))
        );
        assert_eq!(last_address_and_code(&banner("no address yet", "A")), None);
        let enrolled =
            format!("{ADDRESS_PREFIX}192.0.2.7:50000\nmachined: enrolment uses the bundle");
        assert_eq!(last_address_and_code(&(twice + &enrolled)), None);
        assert_eq!(last_address_and_code("login:"), None);
    }
}
