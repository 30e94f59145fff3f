//! Stores the machine's state in the rotation of CAs and keys, and applies that state to the secrets
//! of every config generation.

use std::path::Path;
use std::sync::Arc;

use machine_config::{ClusterSecrets, ConfigBundle};
use machine_plan::pki::key_rotation::{KeyRotationError, KeyRotationState};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{Inner, Ledger, LedgerError, io_error};
use crate::durable;

/// The state is stored twice, because a machine that lost it would trust a retired CA again. The
/// first readable file is used.
const FILES: [&str; 2] = ["authorities", "authorities.copy"];
const VERSION: u32 = 1;

/// A file that exists once a rotation has started. Older agents and installers take it for a config
/// generation that they cannot read, so they report a problem and refuse a reinstall that keeps data.
pub(super) const MARKER_FILE: &str = "authorities.generation";
const MARKER_TEXT: &str =
    "This machine's CAs have been rotated.\nIt needs a release that supports CA rotation.\n";

#[derive(Serialize, Deserialize)]
struct StoredState {
    version: u32,
    #[serde(flatten)]
    state: KeyRotationState,
}

/// Reads the state. Fails if the state has been stored and neither copy is readable.
pub(super) fn read(directory: &Path) -> Result<KeyRotationState, LedgerError> {
    let is_expected = directory.join(MARKER_FILE).exists();
    let mut problem = is_expected.then(|| "both of its files are missing".to_owned());
    for file in FILES {
        let version = |stored: &StoredState| stored.version;
        match super::read_versioned_json(directory, file, VERSION, version) {
            Ok(Some(stored)) => return Ok(stored.state),
            Ok(None) => {}
            Err(error) => problem = Some(super::describe(&error)),
        }
    }
    problem.map_or_else(
        || Ok(KeyRotationState::default()),
        |why| Err(LedgerError::KeyRotationUnreadable { why }),
    )
}

/// Writes each of the state's files whose content is outdated. `stored` is called once the state is
/// durable.
fn write(
    directory: &Path,
    state: &KeyRotationState,
    stored: impl FnOnce(),
) -> Result<(), LedgerError> {
    let record = StoredState {
        version: VERSION,
        state: state.clone(),
    };
    // Allocate enough up front: a reallocation would leave copies of the keys in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(64 << 10));
    serde_json::to_writer(&mut *bytes, &record)
        .map_err(|error| io_error("encode", &directory.join(FILES[0]))(error.into()))?;
    let write_if_changed = |file: &str, content: &[u8]| {
        let path = directory.join(file);
        if std::fs::read(&path).is_ok_and(|found| *Zeroizing::new(found) == content) {
            return Ok(());
        }
        durable::write_atomically(&path, content, 0o600).map_err(io_error("write", &path))
    };
    write_if_changed(FILES[0], &bytes)?;
    stored();
    write_if_changed(FILES[1], &bytes)?;
    if state.has_started() {
        write_if_changed(MARKER_FILE, MARKER_TEXT.as_bytes())?;
    }
    Ok(())
}

impl Inner {
    pub(super) fn apply_key_rotation(&mut self) {
        for entry in &mut self.entries {
            if let Some(secrets) = &mut Arc::make_mut(entry).bundle.secrets {
                self.key_rotation.apply_to(secrets);
            }
        }
    }
}

impl Ledger {
    pub fn key_rotation(&self) -> KeyRotationState {
        self.lock().key_rotation.clone()
    }

    /// Gives a config that is not stored yet the keys that this machine would use with it.
    pub fn apply_key_rotation(&self, bundle: &mut ConfigBundle) {
        if let Some(secrets) = &mut bundle.secrets {
            self.lock().key_rotation.apply_to(secrets);
        }
    }

    /// Changes the state. `change` also receives the secrets that are in use. The change is durable
    /// and active when this returns.
    pub fn update_key_rotation(
        &self,
        change: impl FnOnce(&mut KeyRotationState, &ClusterSecrets) -> Result<(), KeyRotationError>,
    ) -> Result<(), LedgerError> {
        let mut inner = self.lock();
        let active = super::active::active_config_entry(&inner.entries, &(self.clock)());
        let secrets = active.and_then(|entry| entry.bundle.secrets.as_ref());
        let mut state = inner.key_rotation.clone();
        change(&mut state, secrets.ok_or(LedgerError::Missing(0))?)?;
        if state.scopes.is_empty() {
            return Ok(());
        }
        self.track_write_failure(write(&self.directory, &state, || {
            inner.key_rotation = state.clone();
            inner.apply_key_rotation();
            self.keys_changed.notify_one();
        }))
    }

    /// Completes a write of the state that a crash or a power cut has interrupted.
    pub fn repair_key_rotation_files(&self) -> Result<(), LedgerError> {
        let inner = self.lock();
        if inner.key_rotation.scopes.is_empty() {
            return Ok(());
        }
        self.track_write_failure(write(&self.directory, &inner.key_rotation, || {}))
    }

    /// Waits until the state has changed since this method last returned. Only one task may wait.
    pub async fn wait_for_key_change(&self) {
        self.keys_changed.notified().await;
    }
}
