//! Reads the files that a cluster file includes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use machine_cluster::file::{IncludeReader, IncludedFile};
use machine_config::ValueError;
use machine_config::unusable_content::{SOPS_VALUE_PREFIX, git_leftover_error};
use machine_pki::Secret;

use crate::files;
use crate::secrets_file::{DecryptedFile, SecretsKeyArgs};

/// Reads included files from disk, and decrypts those that are encrypted. Without keys, encrypted
/// files are skipped.
pub(super) struct DiskReader<'a>(pub(super) Option<&'a SecretsKeyArgs>);

impl IncludeReader for DiskReader<'_> {
    fn canonicalize(&self, path: &Path) -> Result<PathBuf, ValueError> {
        path.canonicalize()
            .map_err(|error| read_error(path, &error))
    }

    fn skips(&self, path: &Path) -> bool {
        self.0.is_none() && is_encrypted_file(path)
    }

    fn storage_warning(&self, path: &Path) -> Option<String> {
        ensure_regular_file(path).ok()?;
        let bytes = files::read_up_to_config_limit(path).ok()?;
        is_sops_without_encrypted_values(&String::from_utf8_lossy(&bytes)).then(|| {
            format!(
                "the SOPS file {} has no encrypted value; decrypt the file, and encrypt it again \
                 with a rule that selects its fields (no encrypted_regex)",
                path.display()
            )
        })
    }

    fn read(&self, path: &Path) -> Result<IncludedFile, ValueError> {
        ensure_regular_file(path)?;
        let keys = self.0.cloned().unwrap_or_default();
        let file = DecryptedFile::read(path, &keys).map_err(|failure| ValueError {
            hint: failure.next,
            ..ValueError::new(failure.message)
        })?;
        let text = std::str::from_utf8(&file.bytes).map_err(|_| {
            ValueError::new(format!("{} is not UTF-8 or UTF-16 text", path.display()))
                .with_hint("save the file as UTF-8")
        })?;
        Ok(IncludedFile {
            text: Secret::new(text.to_owned()),
            encrypted: file.is_encrypted(),
        })
    }
}

/// Whether the only ciphertext outside comments is the MAC, which each document of the file repeats.
fn is_sops_without_encrypted_values(text: &str) -> bool {
    let values: BTreeSet<_> = text
        .split(SOPS_VALUE_PREFIX)
        .skip(1)
        .filter_map(|rest| rest.split(']').next())
        .filter(|value| !value.ends_with("type:comment"))
        .collect();
    values.len() == 1 && text.contains("lastmodified")
}

/// Refuses standard input, pipes and devices, from which a read might never return.
pub(super) fn ensure_regular_file(path: &Path) -> Result<(), ValueError> {
    let metadata = path.metadata().map_err(|error| read_error(path, &error))?;
    if metadata.is_file() && path != Path::new("-") {
        return Ok(());
    }
    Err(ValueError::new(format!(
        "cannot read {}: the path is not a regular file",
        path.display()
    )))
}

fn read_error(path: &Path, error: &std::io::Error) -> ValueError {
    let why = files::describe_io_error(error);
    ValueError::new(format!("cannot read {}: {why}", path.display()))
        .with_hint("a path is relative to the file that contains it")
}

/// Whether a regular file appears to be encrypted with SOPS or age. This needs no key.
pub fn is_encrypted_file(path: &Path) -> bool {
    if ensure_regular_file(path).is_err() {
        return false;
    }
    let bytes = files::read_up_to_config_limit(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let is_encrypted = bytes.starts_with(crate::secrets_file::encrypted::AGE_MAGIC)
        || text
            .trim_start()
            .starts_with("-----BEGIN AGE ENCRYPTED FILE-----")
        || (text.contains(SOPS_VALUE_PREFIX) && text.contains("lastmodified"));
    is_encrypted && git_leftover_error("the file", &text).is_none()
}
