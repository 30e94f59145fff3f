//! Derives the recovery keys that unlock a machine's encrypted disks if its TPM cannot.
//!
//! Operators derive a key again years after the machine was installed, so the derivation and the
//! key's format must never change.

use aws_lc_rs::hmac;
use data_encoding::{BASE64, HEXLOWER};
use zeroize::Zeroizing;

use crate::Secret;

/// The "modhex" alphabet. Its letters are on the same keys in most keyboard layouts, which matters
/// on a remote console.
const ALPHABET: &[u8; 16] = b"cbdefghijklnrtuv";

/// A key has six groups of six letters, which is 144 bits.
const GROUP_LETTERS: usize = 6;
const KEY_LETTERS: usize = 6 * GROUP_LETTERS;

/// The length of a key's ID in bytes.
const ID_BYTES: usize = 4;

/// One machine's disk recovery key. Its text is the LUKS passphrase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryKey(Secret);

impl RecoveryKey {
    /// Derives a machine's key from the cluster's recovery secret.
    #[must_use]
    pub fn derive(cluster_secret: &Secret, hostname: &str) -> Self {
        let message = format!("machined disk recovery key v1 for {hostname}");
        let tag = hmac_sha256(cluster_secret.expose().trim(), &message);
        let nibbles = tag.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
        Self::from_letters(nibbles.map(|nibble| ALPHABET[usize::from(nibble)]))
    }

    /// Parses a key as a person types it: in either case, with or without dashes and spaces.
    /// Returns `None` if the text has other letters or the wrong length.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let letters = text
            .bytes()
            .filter(|byte| *byte != b'-' && !byte.is_ascii_whitespace())
            .map(|byte| byte.to_ascii_lowercase());
        let is_valid = letters.clone().all(|letter| ALPHABET.contains(&letter))
            && letters.clone().count() == KEY_LETTERS;
        is_valid.then(|| Self::from_letters(letters))
    }

    fn from_letters(letters: impl Iterator<Item = u8>) -> Self {
        // Allocate enough up front: a reallocation would leave a copy of the key in memory.
        let mut text = String::with_capacity(2 * KEY_LETTERS);
        for (index, letter) in letters.take(KEY_LETTERS).enumerate() {
            if index > 0 && index % GROUP_LETTERS == 0 {
                text.push('-');
            }
            text.push(char::from(letter));
        }
        Self(Secret::new(text))
    }

    /// Returns the key as the passphrase that `cryptsetup` accepts.
    #[must_use]
    pub const fn passphrase(&self) -> &Secret {
        &self.0
    }

    /// Returns a short fingerprint, by which an operator tells the current key from an earlier one.
    /// The fingerprint is not secret.
    #[must_use]
    pub fn id(&self) -> String {
        let tag = hmac_sha256(self.0.expose(), "machined disk recovery key ID v1");
        HEXLOWER.encode(&tag.as_ref()[..ID_BYTES])
    }
}

/// Derives a cluster's recovery secret from a private key in PEM. Line lengths, line endings and
/// indentation do not affect the result.
#[must_use]
pub fn recovery_secret_from_private_key(pem: &Secret) -> Secret {
    let mut body = Zeroizing::new(String::with_capacity(pem.expose().len()));
    let lines = pem.expose().lines().map(str::trim);
    body.extend(lines.filter(|line| !line.starts_with("-----")));
    let tag = hmac_sha256(&body, "machined disk recovery secret v1");
    Secret::new(BASE64.encode(tag.as_ref()))
}

fn hmac_sha256(key: &str, message: &str) -> hmac::Tag {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes());
    hmac::sign(&key, message.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(hostname: &str) -> RecoveryKey {
        let secret = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
        RecoveryKey::derive(&Secret::new(secret.to_owned()), hostname)
    }

    /// The expected values were computed with Python's `hmac` module.
    #[test]
    fn derivation_never_changes() {
        assert_eq!(
            key("cp1").passphrase().expose(),
            "hkbice-dgbkhd-vcbuhl-nkgikf-ljllul-rleceh"
        );
        assert_eq!(key("cp1").id(), "1269c98e");
        assert_ne!(key("cp1"), key("cp2"));
        for pem in [
            "-----BEGIN PRIVATE KEY-----\nYWJj\nZGVm\n-----END PRIVATE KEY-----\n",
            "-----BEGIN PRIVATE KEY-----\r\n  YWJjZGVm\r\n-----END PRIVATE KEY-----",
        ] {
            let secret = recovery_secret_from_private_key(&Secret::new(pem.to_owned()));
            assert_eq!(
                secret.expose(),
                "HkhUT+wmRzb4IWyUgZr1PuqPim/I1ia5YYE0N61lUi4="
            );
        }
    }

    #[test]
    fn typed_key_may_differ_in_case_and_separators_but_not_in_its_letters() {
        let text = key("cp1").passphrase().expose().to_owned();
        for typed in [
            text.to_uppercase(),
            text.replace('-', ""),
            format!(" {}\r", text.replace('-', " ")),
        ] {
            assert_eq!(RecoveryKey::parse(&typed), Some(key("cp1")), "{typed}");
        }
        for typed in [
            "",
            &text[1..],
            &format!("{text}c"),
            &format!("x{}", &text[1..]),
        ] {
            assert_eq!(RecoveryKey::parse(typed), None, "{typed}");
        }
        assert!(!format!("{:?}", key("cp1")).contains(&text[..6]));
    }
}
