//! Encrypts text that is stored outside the encrypted volumes, with AES-256-GCM.

use anyhow::Context;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use data_encoding::BASE64;
use machine_pki::Secret;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::host::tpm::SealedKey;

/// Text that only this machine's TPM can decrypt, whatever the machine boots.
#[derive(Serialize, Deserialize)]
pub(crate) struct SealedText {
    pub key: SealedKey,
    pub text: Ciphertext,
}

impl SealedText {
    pub async fn seal(text: &Secret) -> anyhow::Result<Self> {
        let (key, secret) = SealedKey::generate().await?;
        Ok(Self {
            key,
            text: Ciphertext::encrypt(&secret, text)?,
        })
    }

    pub async fn unseal(&self) -> anyhow::Result<Secret> {
        self.text.decrypt(&self.key.unseal().await?)
    }
}

/// Encrypted and authenticated text.
#[derive(Serialize, Deserialize)]
pub(crate) struct Ciphertext {
    nonce: [u8; NONCE_LEN],
    base64: String,
}

impl Ciphertext {
    pub fn encrypt(key: &Secret, text: &Secret) -> anyhow::Result<Self> {
        let mut nonce = [0; NONCE_LEN];
        aws_lc_rs::rand::fill(&mut nonce).context("cannot generate a nonce")?;
        let mut bytes: Zeroizing<Vec<u8>> = Zeroizing::new(Vec::with_capacity(
            text.expose().len() + AES_256_GCM.tag_len(),
        ));
        bytes.extend_from_slice(text.expose().as_bytes());
        cipher(key)?
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::empty(),
                &mut *bytes,
            )
            .context("cannot encrypt the data to seal")?;
        Ok(Self {
            nonce,
            base64: BASE64.encode(&bytes),
        })
    }

    pub fn decrypt(&self, key: &Secret) -> anyhow::Result<Secret> {
        const DAMAGED: &str = "the sealed data is damaged";
        let mut bytes = Zeroizing::new(BASE64.decode(self.base64.as_bytes()).context(DAMAGED)?);
        let text = cipher(key)?
            .open_in_place(
                Nonce::assume_unique_for_key(self.nonce),
                Aad::empty(),
                &mut bytes,
            )
            .context(DAMAGED)?;
        Ok(Secret::new(
            std::str::from_utf8(text).context(DAMAGED)?.to_owned(),
        ))
    }
}

fn cipher(key: &Secret) -> anyhow::Result<LessSafeKey> {
    let derived = derive_key(key, "machined sealed text v1");
    let key =
        UnboundKey::new(&AES_256_GCM, derived.as_ref()).context("cannot create an AES key")?;
    Ok(LessSafeKey::new(key))
}

/// Derives a key with HMAC-SHA256. Stored data depends on the result, so it must never change.
pub(super) fn derive_key(key: &Secret, input: &str) -> hmac::Tag {
    hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, key.expose().as_bytes()),
        input.as_bytes(),
    )
}
