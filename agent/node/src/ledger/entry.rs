//! A config generation, in memory and as files in the ledger.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use machine_config::Bundle;
use machine_pki::Secret;
use machine_plan::minors::{Image, Pins};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Acceptance, LedgerError, Now, Witnesses, io, witnesses};
use crate::durable;

/// The extension of the file that marks a generation as being in a network trial.
const UNPROVEN: &str = "unproven";

const HEADER: &str = "machined-ledger/v1 sha256:";

/// The apply mode of a config, which determines when it becomes active.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// The config becomes active immediately.
    Auto,
    /// The config becomes active at the next boot.
    Staged,
    /// The config becomes active immediately, and is reverted after a timeout or a reboot unless it
    /// is confirmed.
    Try {
        /// The time allowed for confirmation, in milliseconds after the config was accepted.
        timeout_ms: u64,
    },
}

/// The metadata of one config generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The generation number. Numbers start at 1, and acknowledged generations have no gaps.
    pub number: u64,
    /// When the config was accepted, in milliseconds since the Unix epoch. It is only
    /// informational.
    pub accepted_ms: i64,
    /// The sender's wall clock time in milliseconds since the Unix epoch, if the sender provided
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_ms: Option<i64>,
    /// The identity of the client that sent the config.
    pub by: String,
    /// The apply mode with which the config was sent.
    pub mode: Mode,
    /// The ID of the boot in which the config was accepted.
    pub boot_id: String,
    /// When the config was accepted, in milliseconds since boot (`CLOCK_BOOTTIME`).
    pub boottime_ms: u64,
    /// Whether objects that this config no longer lists are deleted from the cluster. Earlier
    /// releases did not delete them, and users may rely on those objects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_objects_back: bool,
}

/// The state of a config generation, derived from its mode, its marker files and the current time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The generation is permanent.
    Confirmed,
    /// The generation is active until its `try` timeout expires.
    Trying,
    /// The generation becomes active at the next boot.
    Staged,
    /// The generation was not confirmed in time, or failed its network trial.
    Reverted,
}

impl State {
    /// Returns the state's name as it appears in the API.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Confirmed => "confirmed",
            Self::Trying => "trying",
            Self::Staged => "staged",
            Self::Reverted => "reverted",
        }
    }
}

/// A config generation that was read from the ledger, with its text and its parsed form.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The generation's number and other metadata.
    pub generation: Generation,
    /// The config's YAML text as it was accepted. It may contain secrets.
    pub text: Secret,
    /// The parsed config, with its versions resolved for the running image.
    pub bundle: Bundle,
    /// The SHA-256 digest of `text`, in hexadecimal.
    pub digest: String,
    pub(super) confirmed: bool,
    pub(super) reverted: bool,
    /// The peers that must respond before this generation is kept, if it has a network trial.
    pub(super) unproven: Option<Witnesses>,
}

impl Entry {
    pub(super) fn new(number: u64, acceptance: Acceptance, now: &Now) -> Self {
        let generation = Generation {
            number,
            accepted_ms: now.wall_ms,
            sent_ms: acceptance.sent_ms,
            by: acceptance.by,
            mode: acceptance.mode,
            boot_id: now.boot_id.clone(),
            boottime_ms: now.boottime_ms,
            takes_objects_back: true,
        };
        Self {
            generation,
            digest: hex(acceptance.text.as_bytes()),
            text: Secret::new(acceptance.text),
            bundle: acceptance.bundle,
            confirmed: false,
            reverted: false,
            unproven: None,
        }
    }

    pub(super) fn run_on(&mut self, image: Option<&Image>, pins: &Pins) {
        if let Some(image) = image {
            self.bundle.config = pins.run(self.bundle.config.clone(), image);
        }
    }

    pub(super) fn write(&self, directory: &Path) -> Result<(), LedgerError> {
        // Write the trial file first. It has no effect without the generation file, and the
        // generation must never exist without it.
        let unproven = file(directory, self.generation.number, UNPROVEN);
        match self.unproven {
            Some(witnesses) => witnesses::keep(&unproven, witnesses)?,
            // A failed earlier write of this generation number may have left a trial file.
            None => drop(durable::remove(&unproven)),
        }
        let path = file(directory, self.generation.number, "generation");
        let meta =
            serde_json::to_string(&self.generation).map_err(|e| io("encode", &path)(e.into()))?;
        let body = format!("{meta}\n{}", self.text.expose());
        let whole = Secret::new(format!("{HEADER}{}\n{body}", hex(body.as_bytes())));
        durable::replace(&path, whole.expose().as_bytes(), 0o600).map_err(io("write", &path))
    }

    fn read(path: &Path) -> Result<Self, String> {
        let whole = std::fs::read_to_string(path).map_err(|e| e.to_string())?;
        let whole = Secret::new(whole);
        let (header, body) = whole.expose().split_once('\n').ok_or("the file has no header line")?;
        let digest = header
            .strip_prefix(HEADER)
            .ok_or("the file is not a version 1 ledger file")?;
        if digest != hex(body.as_bytes()) {
            return Err("the file's checksum does not match its content".to_owned());
        }
        let (meta, text) = body.split_once('\n').ok_or("the file contains no config")?;
        let generation: Generation = serde_json::from_str(meta).map_err(|e| e.to_string())?;
        let bundle = machine_config::read_stored(text.as_bytes())
            .map_err(|problems| format!("the stored config is not valid for this version of the agent: {problems}"))?;
        Ok(Self {
            confirmed: path.with_extension("confirmed").exists(),
            reverted: path.with_extension("reverted").exists(),
            unproven: witnesses::read(&path.with_extension(UNPROVEN)),
            digest: hex(text.as_bytes()),
            text: Secret::new(text.to_owned()),
            generation,
            bundle,
        })
    }
}

type ReadEntries = (Vec<Arc<Entry>>, Vec<(u64, String)>, u64);

/// Reads all generations in a directory. Returns the readable entries, oldest first, an error
/// message for each unreadable file, and the highest number in any file name, so that no number is
/// reused.
pub(super) fn read_all(directory: &Path) -> Result<ReadEntries, LedgerError> {
    let (mut entries, mut unreadable, mut newest) = (Vec::new(), Vec::new(), 0);
    for item in std::fs::read_dir(directory).map_err(io("list", directory))? {
        let path = item.map_err(io("list", directory))?.path();
        if path.extension().is_none_or(|e| e != "generation") {
            continue;
        }
        let number = path
            .file_stem()
            .and_then(|s| s.to_str())
            .and_then(|s| s.parse::<u64>().ok());
        newest = newest.max(number.unwrap_or(0));
        match Entry::read(&path) {
            Ok(entry) => entries.push(Arc::new(entry)),
            // A file without a number in its name could be of any age, so treat it as the newest.
            Err(why) => unreadable.push((
                number.unwrap_or(u64::MAX),
                format!("{}: {why}", path.display()),
            )),
        }
    }
    entries.sort_by_key(|e| e.generation.number);
    Ok((entries, unreadable, newest))
}

pub(super) fn mark(directory: &Path, number: u64, what: &str) -> Result<(), LedgerError> {
    let path = file(directory, number, what);
    durable::replace(&path, b"", 0o600).map_err(io("write", &path))
}

pub(super) fn remove(directory: &Path, number: u64) {
    // Remove the generation file last. A marker without a generation file is ignored.
    for what in ["confirmed", "reverted", UNPROVEN, "generation"] {
        let _ = std::fs::remove_file(file(directory, number, what));
    }
}

pub(super) fn change(entries: &mut [Arc<Entry>], number: u64, edit: impl FnOnce(&mut Entry)) {
    if let Some(entry) = entries.iter_mut().find(|e| e.generation.number == number) {
        edit(Arc::make_mut(entry));
    }
}

fn file(directory: &Path, number: u64, extension: &str) -> PathBuf {
    directory.join(format!("{number:010}.{extension}"))
}

fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(bytes))
}
