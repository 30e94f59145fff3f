//! Decrypts and encrypts age files in memory, in the binary and the armored format.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::path::Path;

use age::armor::{ArmoredReader, ArmoredWriter, Format};
use age::{Decryptor, Encryptor, IdentityFile, Recipient};
use machine_pki::Secret;
use zeroize::Zeroizing;

use super::SecretsKeyArgs;
use super::encrypted::AGE_MAGIC;
use crate::failure::Failure;
use crate::files;

const ARMOR_MAGIC: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";

const IDENTITY_HINT: &str = "set MACHINECTL_IDENTITY to the file with the age private key of one \
                             of the recipients, or pass --identity FILE if the command has that \
                             option";

/// The properties of an age file that a rewrite preserves.
#[derive(Debug)]
pub(super) struct AgeEnvelope {
    armored: bool,
    /// The number of recipients. An age file does not reveal their public keys.
    recipient_count: usize,
    /// The private key that decrypted the file.
    identity: Option<Secret>,
}

pub(super) fn is_age_file(stored: &[u8]) -> bool {
    stored.starts_with(AGE_MAGIC) || stored.trim_ascii_start().starts_with(ARMOR_MAGIC)
}

pub(super) fn decrypt(
    path: &Path,
    stored: &[u8],
    keys: &SecretsKeyArgs,
) -> Result<(Zeroizing<Vec<u8>>, AgeEnvelope), Failure> {
    let Some(identity_file) = keys.identity_file() else {
        return Err(Failure::usage(format!(
            "{} is encrypted with age, and no key was given to decrypt it",
            path.display()
        ))
        .with_next_step(IDENTITY_HINT));
    };
    let identities = read_identities(&identity_file)?;
    let binary = without_armor(path, stored)?;
    let Some((bytes, identity)) = decrypt_with_any(path, &binary, &identities)? else {
        return Err(Failure::usage(format!(
            "cannot decrypt {}: no key in {} belongs to one of its recipients",
            path.display(),
            identity_file.display()
        ))
        .with_next_step(IDENTITY_HINT));
    };
    let envelope = AgeEnvelope {
        armored: !stored.starts_with(AGE_MAGIC),
        recipient_count: count_recipients(&binary),
        identity: Some(identity.clone()),
    };
    Ok((bytes, envelope))
}

impl AgeEnvelope {
    /// Returns the envelope for a new armored file, whose recipients must be given.
    pub(super) fn armored() -> Self {
        Self {
            armored: true,
            recipient_count: 0,
            identity: None,
        }
    }

    pub(super) fn encrypt(
        &self,
        path: &Path,
        text: &Secret,
        keys: &SecretsKeyArgs,
    ) -> Result<Vec<u8>, Failure> {
        let failed = |why: &dyn std::fmt::Display| {
            Failure::failed(format!("cannot encrypt {}: {why}", path.display()))
        };
        let recipients = self.recipients(path, keys)?;
        let recipients = recipients.iter().map(|key| &**key as &dyn Recipient);
        let encryptor = Encryptor::with_recipients(recipients).map_err(|error| failed(&error))?;
        let format = if self.armored {
            Format::AsciiArmor
        } else {
            Format::Binary
        };
        let write = || {
            let mut writer =
                encryptor.wrap_output(ArmoredWriter::wrap_output(Vec::new(), format)?)?;
            writer.write_all(text.expose().as_bytes())?;
            writer.finish()?.finish()
        };
        let stored = write().map_err(|error: std::io::Error| failed(&error))?;

        let Some(identity_file) = keys.identity_file() else {
            return Ok(stored);
        };
        let identities = read_identities(&identity_file)?;
        match decrypt_with_any(path, &without_armor(path, &stored)?, &identities)? {
            Some((bytes, _)) if *bytes == text.expose().as_bytes() => {}
            Some(_) => return Err(super::round_trip_failure(path)),
            None => {
                return Err(Failure::usage(format!(
                    "you could not decrypt the new secrets for {}: no key in {} is among the \
                     --recipient keys",
                    path.display(),
                    identity_file.display()
                ))
                .with_next_step(crate::command!(
                    "nothing was changed; pass your own public key as a --recipient. Print it \
                     with: age-keygen -y {}",
                    identity_file.display()
                )));
            }
        }
        Ok(stored)
    }

    fn recipients(
        &self,
        path: &Path,
        keys: &SecretsKeyArgs,
    ) -> Result<Vec<Box<dyn Recipient + Send>>, Failure> {
        if !keys.recipients.is_empty() {
            let given = keys.recipients.iter();
            let distinct: BTreeSet<_> = given.map(|key| key.trim().to_lowercase()).collect();
            let parsed = distinct
                .iter()
                .map(|key| parse_recipient(key))
                .collect::<Result<_, _>>()?;
            if distinct.len() < self.recipient_count && !keys.drop_recipients {
                return Err(Failure::usage(format!(
                    "cannot encrypt {} again: the file has {} recipients, but --recipient names \
                     only {}",
                    path.display(),
                    self.recipient_count,
                    distinct.len()
                ))
                .with_next_step(
                    "pass --recipient once for each recipient, or add --drop-recipients",
                ));
            }
            return Ok(parsed);
        }
        let own_key = self.identity.as_ref().filter(|_| self.recipient_count == 1);
        let own_key = own_key
            .and_then(|key| IdentityFile::from_buffer(key.expose().as_bytes()).ok())
            .and_then(|file| file.to_recipients().ok());
        own_key.ok_or_else(|| {
            Failure::usage(format!(
                "cannot encrypt {} again: the file has {} recipients, and age does not store \
                 their public keys",
                path.display(),
                self.recipient_count
            ))
            .with_next_step("pass --recipient AGE_PUBLIC_KEY once for each recipient")
        })
    }
}

#[expect(
    deprecated,
    reason = "age deprecates X25519 recipients because they are not post-quantum, but most users still have them"
)]
fn parse_recipient(text: &str) -> Result<Box<dyn Recipient + Send>, Failure> {
    let text = text.trim();
    if let Ok(key) = text.parse::<age::x25519::Recipient>() {
        return Ok(Box::new(key));
    }
    // The value is not quoted, because it may be a private key that was passed by mistake.
    let key = text.parse::<age::pq::Recipient>().map_err(|_| {
        Failure::usage("a value of --recipient is not an age public key").with_next_step(
            "print the public key, which starts with age1, with: age-keygen -y FILE",
        )
    })?;
    Ok(Box::new(key))
}

/// Returns each private key of an identity file separately, so that the caller can tell which key
/// decrypts a file.
fn read_identities(path: &Path) -> Result<Vec<Secret>, Failure> {
    if crate::key_redaction::has_private_key(&path.to_string_lossy()) {
        return Err(Failure::usage(
            "--identity, MACHINECTL_IDENTITY or SOPS_AGE_KEY_FILE holds a private key instead of \
             a file name",
        )
        .with_next_step("save the key in a file, and specify that file's name"));
    }
    let text = files::read_text(path).map_err(|failure| failure.with_next_step(IDENTITY_HINT))?;
    let text = Secret::new(text);
    let lines = text.expose().lines().map(str::trim);
    let identities: Vec<_> = lines
        .filter(|line| line.starts_with("AGE-SECRET-KEY-"))
        .map(|line| Secret::new(line.to_owned()))
        .collect();
    if identities.is_empty() {
        return Err(Failure::usage(format!(
            "{} contains no age private key, which is a line that starts with AGE-SECRET-KEY-",
            path.display()
        ))
        .with_next_step(
            "for an SSH key, a plugin or a passphrase, pipe the secrets: age --decrypt … | \
             machinectl … --secrets -",
        ));
    }
    Ok(identities)
}

/// The decrypted content of a file, and the identity that decrypted it.
type Decrypted<'a> = (Zeroizing<Vec<u8>>, &'a Secret);

/// Returns `None` if none of the identities is a recipient of the file.
fn decrypt_with_any<'a>(
    path: &Path,
    binary: &[u8],
    identities: &'a [Secret],
) -> Result<Option<Decrypted<'a>>, Failure> {
    for identity in identities {
        let keys = IdentityFile::from_buffer(identity.expose().as_bytes()).ok();
        let Some(keys) = keys.and_then(|file| file.into_identities().ok()) else {
            return Err(Failure::usage(format!(
                "cannot decrypt {}: the identity file contains an invalid age private key",
                path.display()
            ))
            .with_next_step(IDENTITY_HINT));
        };
        let decryptor = Decryptor::new_buffered(binary).map_err(|error| damaged(path, &error))?;
        match decryptor.decrypt(keys.iter().map(|key| &**key as &dyn age::Identity)) {
            Ok(mut reader) => {
                // With enough capacity, the buffer never moves and leaves no copy behind.
                let mut bytes = Zeroizing::new(Vec::with_capacity(binary.len()));
                let read = reader.read_to_end(&mut bytes);
                read.map_err(|error| damaged(path, &error))?;
                return Ok(Some((bytes, identity)));
            }
            Err(age::DecryptError::NoMatchingKeys) => {}
            Err(error) => return Err(damaged(path, &error)),
        }
    }
    Ok(None)
}

fn without_armor(path: &Path, stored: &[u8]) -> Result<Vec<u8>, Failure> {
    let mut binary = Vec::new();
    let read = ArmoredReader::new(stored.trim_ascii_start()).read_to_end(&mut binary);
    read.map_err(|error| damaged(path, &error))?;
    Ok(binary)
}

/// Counts the header's recipient stanzas, without the random "grease" stanza that some
/// implementations add.
fn count_recipients(binary: &[u8]) -> usize {
    let lines = binary.split(|byte| *byte == b'\n');
    lines
        .take_while(|line| !line.starts_with(b"---"))
        .filter_map(|line| line.strip_prefix(b"-> "))
        .filter_map(|stanza| stanza.split(|byte| *byte == b' ').next())
        .filter(|tag| !tag.ends_with(b"-grease"))
        .count()
}

fn damaged(path: &Path, error: &dyn std::fmt::Display) -> Failure {
    let why = error.to_string();
    Failure::refused(format!(
        "cannot decrypt {}: the age file is damaged: {}",
        path.display(),
        why.split_whitespace().collect::<Vec<_>>().join(" ")
    ))
    .with_next_step(
        "restore the file from version control; Git must not convert the line endings of a binary \
         age file",
    )
}
