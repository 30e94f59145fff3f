//! Generates tokens, keys and IDs with the operating system's random number generator.

use aws_lc_rs::rand;
use data_encoding::{BASE64, HEXLOWER};
use zeroize::Zeroizing;

use crate::{PkiError, Secret};

/// The characters that kubeadm allows in bootstrap tokens: `[a-z0-9]`.
const TOKEN_ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// Returns `N` random bytes. `what` describes their purpose in the error message.
pub(crate) fn bytes<const N: usize>(what: &'static str) -> Result<[u8; N], PkiError> {
    let mut bytes = [0_u8; N];
    rand::fill(&mut bytes).map_err(|_| PkiError::Random { what })?;
    Ok(bytes)
}

/// Generates a Kubernetes bootstrap token such as `abcdef.0123456789abcdef`, with 6 public and 16
/// secret characters.
///
/// # Errors
///
/// Fails if the operating system's random number generator fails.
pub fn random_bootstrap_token() -> Result<Secret, PkiError> {
    let id = token_text::<6>()?;
    let secret = token_text::<16>()?;
    Ok(Secret::new(format!("{}.{}", *id, *secret)))
}

/// Generates a random 32-byte key, encoded in base64.
///
/// # Errors
///
/// Fails if the operating system's random number generator fails.
pub fn random_encryption_key() -> Result<Secret, PkiError> {
    let key = Zeroizing::new(bytes::<32>("an encryption key")?);
    Ok(Secret::new(BASE64.encode(&*key)))
}

/// Generates a random 16-byte ID, encoded in hexadecimal. The ID is not a secret.
///
/// # Errors
///
/// Fails if the operating system's random number generator fails.
pub fn random_id() -> Result<String, PkiError> {
    Ok(HEXLOWER.encode(&bytes::<16>("a random ID")?))
}

fn token_text<const N: usize>() -> Result<Zeroizing<String>, PkiError> {
    let mut text = Zeroizing::new(String::with_capacity(N));
    while text.len() < N {
        let [byte] = bytes::<1>("a bootstrap token")?;
        // 252 is the largest multiple of 36 that fits in a byte. Higher values are discarded to
        // avoid modulo bias.
        if byte < 252 {
            text.push(char::from(TOKEN_ALPHABET[usize::from(byte % 36)]));
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_tokens_have_the_kubeadm_format() {
        let token = random_bootstrap_token().unwrap();
        let (id, secret) = token.expose().split_once('.').unwrap();
        assert_eq!((id.len(), secret.len()), (6, 16));
        let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        assert!(id.chars().chain(secret.chars()).all(allowed));
        assert_ne!(token, random_bootstrap_token().unwrap());
    }

    #[test]
    fn encryption_key_has_32_bytes_and_random_id_has_32_characters() {
        let key = random_encryption_key().unwrap();
        assert_eq!(BASE64.decode(key.expose().as_bytes()).unwrap().len(), 32);
        assert_eq!(random_id().unwrap().len(), 32);
    }
}
