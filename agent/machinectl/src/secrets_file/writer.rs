//! The only writer of secrets files. A command first prepares a [`SecretsWrite`], which runs all
//! checks, and commits it once the command's other files are ready too.

use std::io::Write;
use std::path::{Path, PathBuf};

use machine_pki::Secret;
use zeroize::Zeroizing;

use super::{MAX_STORED_BYTES, SecretsFile, SecretsKeyArgs, age_format, sops};
use crate::failure::Failure;
use crate::files::{self, FilePermissions};

/// The checked content for a secrets file, or for standard output if the path is `-`.
#[must_use]
pub struct SecretsWrite {
    path: PathBuf,
    stored: Zeroizing<Vec<u8>>,
}

impl SecretsWrite {
    /// Prepares a new cluster's secrets, in clear text.
    pub fn plain(path: &Path, text: &Secret) -> Result<Self, Failure> {
        Self::new(path, text.expose().as_bytes().to_vec())
    }

    /// Prepares secrets that are stored in the same way as `model`. Fails if the operator could not
    /// decrypt the result, a recipient would be lost, or SOPS would leave a secret in clear text.
    pub fn like(
        model: &SecretsFile,
        path: &Path,
        text: &Secret,
        keys: &SecretsKeyArgs,
    ) -> Result<Self, Failure> {
        let write = Self::new(path, model.encode_like(text, keys)?)?;
        if keys.recipients.is_empty() || keys.identity_file().is_some() {
            return Ok(write);
        }
        if !write.is_stdout() {
            return Err(Failure::usage(format!(
                "cannot check that you can decrypt {}: no age private key was given",
                path.display()
            ))
            .with_next_step("pass --identity FILE with the private key of one --recipient"));
        }
        crate::tell!(
            "warning: cannot check that you can decrypt the output, because --identity is \
             missing; keep the old secrets until you have decrypted the new secrets"
        );
        Ok(write)
    }

    fn new(path: &Path, stored: Vec<u8>) -> Result<Self, Failure> {
        let write = Self {
            path: path.to_owned(),
            stored: Zeroizing::new(stored),
        };
        if write.is_stdout() || !path.is_file() || is_encrypted(&write.stored) {
            return Ok(write);
        }
        let previous = Zeroizing::new(files::read_limited(MAX_STORED_BYTES as u64, path)?);
        if is_encrypted(&previous) {
            return Err(Failure::usage(format!(
                "refusing to replace the encrypted file {} with secrets in clear text",
                path.display()
            ))
            .with_next_step("choose another name for the new secrets"));
        }
        Ok(write)
    }

    fn is_stdout(&self) -> bool {
        self.path == Path::new("-")
    }

    /// Writes the secrets. Fails if the file exists.
    pub fn create(self) -> Result<(), Failure> {
        self.commit(false)
    }

    /// Writes the secrets, keeps an existing file as `<path>.oldN`, and prints both names.
    pub fn replace(self) -> Result<(), Failure> {
        self.commit(true)?;
        if !self.is_stdout() {
            crate::tell!("wrote {}", self.path.display());
        }
        Ok(())
    }

    fn commit(&self, may_replace: bool) -> Result<(), Failure> {
        if self.is_stdout() {
            let mut out = std::io::stdout().lock();
            let written = out.write_all(&self.stored).and_then(|()| out.flush());
            return written.map_err(|error| {
                let why = files::describe_io_error(&error);
                Failure::failed(format!(
                    "cannot write the new secrets to standard output: {why}"
                ))
            });
        }
        if may_replace {
            files::back_up_if_changed(&self.path, &self.stored)?;
        }
        files::write_if_absent_or_forced(
            &self.path,
            &self.stored,
            FilePermissions::Owner,
            may_replace,
        )
    }
}

fn is_encrypted(stored: &[u8]) -> bool {
    age_format::is_age_file(stored) || sops::SopsEnvelope::detect(stored).is_some()
}
