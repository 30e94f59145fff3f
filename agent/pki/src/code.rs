//! The one-time enrolment code that an unconfigured machine shows on its console.
//!
//! The client proves to the machine that it knows the code, and the machine proves the same to the
//! client. Both proofs are bound to the TLS session. A man in the middle has a different session,
//! so relayed proofs are useless, and they reveal nothing that makes guessing faster than 2^90
//! attempts.

use std::fmt;

use aws_lc_rs::hmac;
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::{PkiError, random};

/// Crockford's Base32 alphabet, which omits I, L, O and U so that codes are easy to read aloud.
const ALPHABET: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// The number of random characters in a code. At 5 bits each, they give 90 bits.
const RANDOM_CHARS: usize = 18;
/// The total number of characters in a code, including the two checksum characters.
const CODE_LENGTH: usize = RANDOM_CHARS + 2;
/// The checksum's modulus: the largest prime that two characters can hold. The first powers of the
/// weight all differ, so any mistyped character or swap of two random characters changes the
/// checksum.
const CHECKSUM_MODULUS: u32 = 1021;
const CHECKSUM_WEIGHT: u32 = 37;

/// A one-time enrolment code, such as `7Q2MK-4F0ZT-XW9B3-RC6HN`.
///
/// `Display` shows the code, for printing on the console. `Debug` redacts it.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct EnrolmentCode([u8; CODE_LENGTH]);

/// The party that sends a proof of knowing the enrolment code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnrolmentProofSender {
    /// The operator's client, `machinectl`.
    Client,
    /// The machine that shows the code on its console.
    Machine,
}

/// The reason why a text is not a valid enrolment code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnrolmentCodeError {
    /// The text has too few or too many characters.
    #[error(
        "an enrolment code must have {CODE_LENGTH} letters and digits, but this one has {given}"
    )]
    Length {
        /// The number of characters found. Counting stops at the first excess character.
        given: usize,
    },
    /// The text has a character that is not in the code's alphabet.
    #[error("\"{character}\" at position {position} is not a valid character in an enrolment code")]
    Character {
        /// The invalid character.
        character: char,
        /// The character's position, starting at 1 and ignoring dashes and spaces.
        position: usize,
    },
    /// The format is valid but the checksum does not match, so the code was mistyped.
    #[error(
        "the enrolment code is mistyped: its checksum (the last two characters) does not match"
    )]
    Checksum,
}

impl EnrolmentCode {
    /// Generates a random enrolment code.
    ///
    /// # Errors
    ///
    /// Fails if the operating system's random number generator fails.
    pub fn generate() -> Result<Self, PkiError> {
        let mut code = [0_u8; CODE_LENGTH];
        let mut random: [u8; RANDOM_CHARS] = random::bytes("an enrolment code")?;
        for (slot, byte) in code.iter_mut().zip(random) {
            *slot = byte % 32;
        }
        random.zeroize();
        let check = checksum(&code[..RANDOM_CHARS]);
        code[RANDOM_CHARS..].copy_from_slice(&check);
        Ok(Self(code.map(|value| ALPHABET[usize::from(value)])))
    }

    /// Parses a code that an operator typed. Case, spaces and dashes are ignored; O is read as 0,
    /// and I and L as 1.
    ///
    /// # Errors
    ///
    /// Fails if the text has the wrong length, an invalid character or a wrong checksum.
    pub fn parse(text: &str) -> Result<Self, EnrolmentCodeError> {
        let mut values = [0_u8; CODE_LENGTH];
        let mut given = 0;
        for character in text.chars().filter(|c| !c.is_whitespace() && *c != '-') {
            let Some(slot) = values.get_mut(given) else {
                return Err(EnrolmentCodeError::Length { given: given + 1 });
            };
            given += 1;
            *slot = decode_char(character).ok_or(EnrolmentCodeError::Character {
                character,
                position: given,
            })?;
        }
        if given != CODE_LENGTH {
            return Err(EnrolmentCodeError::Length { given });
        }
        if checksum(&values[..RANDOM_CHARS]) != values[RANDOM_CHARS..] {
            return Err(EnrolmentCodeError::Checksum);
        }
        Ok(Self(values.map(|value| ALPHABET[usize::from(value)])))
    }

    /// Returns the HMAC with which `side` proves that it knows the code. `exporter` is the TLS
    /// session's exported keying material, which binds the proof to that session.
    #[must_use]
    pub fn compute_proof(&self, side: EnrolmentProofSender, exporter: &[u8]) -> [u8; 32] {
        let tag = hmac::sign(&self.hmac_key(), &proof_message(side, exporter));
        let mut proof = [0_u8; 32];
        proof.copy_from_slice(tag.as_ref());
        proof
    }

    /// Whether `proof` is the valid proof of `side` for this TLS session. The comparison takes
    /// constant time.
    #[must_use]
    pub fn verify_proof(&self, side: EnrolmentProofSender, exporter: &[u8], proof: &[u8]) -> bool {
        hmac::verify(&self.hmac_key(), &proof_message(side, exporter), proof).is_ok()
    }

    /// Returns the HMAC key, which is the code's 20 characters in upper case without dashes.
    fn hmac_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }
}

/// Returns the message that a proof authenticates. It includes the sender's role, so that one
/// side's proof cannot be replayed as the other's.
fn proof_message(side: EnrolmentProofSender, exporter: &[u8]) -> Vec<u8> {
    let domain: &[u8] = match side {
        EnrolmentProofSender::Client => b"machined enrolment client\0",
        EnrolmentProofSender::Machine => b"machined enrolment machine\0",
    };
    [domain, exporter].concat()
}

fn decode_char(character: char) -> Option<u8> {
    let character = match character.to_ascii_uppercase() {
        'O' => '0',
        'I' | 'L' => '1',
        other => other,
    };
    let slot = ALPHABET
        .iter()
        .position(|&letter| char::from(letter) == character)?;
    u8::try_from(slot).ok()
}

fn checksum(data: &[u8]) -> [u8; 2] {
    let sum = data.iter().fold(0, |sum, &value| {
        (sum * CHECKSUM_WEIGHT + u32::from(value)) % CHECKSUM_MODULUS
    });
    // Multiply once more, so that the last character also has a weight other than 1.
    let sum = sum * CHECKSUM_WEIGHT % CHECKSUM_MODULUS;
    let character = |value: u32| u8::try_from(value).expect("each checksum digit is below 32");
    [character(sum / 32), character(sum % 32)]
}

impl fmt::Display for EnrolmentCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, character) in self.0.iter().enumerate() {
            if number > 0 && number % 5 == 0 {
                f.write_str("-")?;
            }
            write!(f, "{}", char::from(*character))?;
        }
        Ok(())
    }
}

impl fmt::Debug for EnrolmentCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(crate::REDACTED)
    }
}

#[cfg(test)]
mod tests;
