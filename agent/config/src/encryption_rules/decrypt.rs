//! Checks whether an API server with given encryption rules could decrypt a value from etcd.

use aws_lc_rs::{aead, cipher};
use crypto_secretbox::aead::Aead;
use crypto_secretbox::{KeyInit, Nonce, XSalsa20Poly1305};
use zeroize::Zeroizing;

use super::{EncryptionCipher, EncryptionRules, Provider, ProviderKey, SECRETS};

const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
const SECRETBOX_NONCE_LEN: usize = 24;

/// The first bytes of a Kubernetes object in protobuf, JSON and CBOR.
const OBJECT_PREFIXES: [&[u8]; 3] = [b"k8s\0", b"{\"", b"\xd9\xd9\xf7"];

impl EncryptionRules {
    /// Whether the value at `etcd_key` is unencrypted, or one of the keys decrypts it. etcd keys do
    /// not reliably name their resource, so all resources other than Secrets share their keys here.
    #[must_use]
    pub fn can_read_value(&self, secrets_prefix: &str, etcd_key: &[u8], value: &[u8]) -> bool {
        let opens = |key: &ProviderKey| try_decrypt(key, etcd_key, value).is_some();
        if !value.starts_with(ENCRYPTED_PREFIX) {
            true
        } else if etcd_key.starts_with(secrets_prefix.as_bytes()) {
            self.keys_for_secrets().any(opens)
        } else {
            self.keys_for_other_resources().any(opens)
        }
    }

    /// Whether these rules write Secrets with the provider and the key that wrote `value`.
    #[must_use]
    pub fn writes_secrets_like(&self, etcd_key: &[u8], value: &[u8]) -> bool {
        match self.providers_for(SECRETS).first().and_then(Provider::key) {
            Some(key) => try_decrypt(key, etcd_key, value).is_some(),
            None => !value.starts_with(ENCRYPTED_PREFIX),
        }
    }
}

fn try_decrypt(key: &ProviderKey, etcd_key: &[u8], value: &[u8]) -> Option<()> {
    let data = value.strip_prefix(key.value_prefix().as_bytes())?;
    let secret = Zeroizing::new(key.decode()?);
    let (cbc, gcm) = match secret.len() {
        16 => (&cipher::AES_128, &aead::AES_128_GCM),
        24 => (&cipher::AES_192, &aead::AES_192_GCM),
        _ => (&cipher::AES_256, &aead::AES_256_GCM),
    };
    match key.cipher {
        EncryptionCipher::Secretbox => {
            let (nonce, sealed) = data.split_at_checked(SECRETBOX_NONCE_LEN)?;
            let key = XSalsa20Poly1305::new_from_slice(&secret).ok()?;
            key.decrypt(Nonce::from_slice(nonce), sealed)
                .ok()
                .map(Zeroizing::new)
                .map(drop)
        }
        EncryptionCipher::AesGcm => {
            let (nonce, sealed) = data.split_at_checked(aead::NONCE_LEN)?;
            let nonce = aead::Nonce::try_assume_unique_for_key(nonce).ok()?;
            let key = aead::LessSafeKey::new(aead::UnboundKey::new(gcm, &secret).ok()?);
            let mut buffer = Zeroizing::new(sealed.to_vec());
            key.open_in_place(nonce, aead::Aad::from(etcd_key), buffer.as_mut_slice())
                .ok()?;
            Some(())
        }
        EncryptionCipher::AesCbc => {
            let (iv, sealed) = data
                .split_first_chunk::<16>()
                .filter(|(_, sealed)| !sealed.is_empty())?;
            let key = cipher::UnboundCipherKey::new(cbc, &secret).ok()?;
            let key = cipher::PaddedBlockDecryptingKey::cbc_pkcs7(key).ok()?;
            let mut buffer = Zeroizing::new(sealed.to_vec());
            let plain = key
                .decrypt(
                    buffer.as_mut_slice(),
                    cipher::DecryptionContext::Iv128(iv.into()),
                )
                .ok()?;
            // CBC is not authenticated: one wrong key in 256 produces valid padding.
            OBJECT_PREFIXES
                .iter()
                .any(|prefix| plain.starts_with(prefix))
                .then_some(())
        }
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::BASE64;

    use super::*;

    // A real kube-apiserver wrote these values.
    const AESCBC: &str = "azhzOmVuYzphZXNjYmM6djE6a2V5MTqsAKdgMculNOx9UBIO1gvnTbdb5H97pZIrKjvK1f5qRyW7oe5mMPfJ0LujrQ0bsERUJIPY7kyLn9n4oGOl2D33TtBz5f9gEWGuX0q0qpCD92F1Hkfv6YtVSj2nXHZaLqa0Wf2/Q3Ag9DI7z4U7i4HUAb4oG22kD52oMiZ8TshFy4oDoQb0LvUwlK4XEnZCbCYl/aFx0RIcNLmAsNEby1BJma8RLg416rxD1w8TQaV8ly+YtY6apvhsoJF8o4RPptI=";
    const AESGCM: &str = "azhzOmVuYzphZXNnY206djE6MjqcfpfwLWvbC5ogGGLO5yZofPCIiSsHtqcDgdoiROIxQNgYDnwlfVWX+dq7jtUasXyr3CeOh82C9PTFsEdt8hzN6o8AC1nTTeXG3ISW8KYkq+Qv21Jx+ly0mjSSru0FSbodz4FB75OkHJc2GIZ/+lPAVOIWkcqgK05zdc8azg==";
    const SECRETBOX: &str = "azhzOmVuYzpzZWNyZXRib3g6djE6a2V5MTp0jlYF7Ghmn7xj8zxb37CgTXxMgIHfk2KZUcD60cc7LG9yJiMGiVTOT3VfBEB9yZJQhPOf/hqnVxagxHZLGwZ8bDTc7Qn35BzRySlrXfu+tS0O0cY2cIFtPF0PLJuLaIO36l+3R7GB35+LmSV6A78/6bilrx7hftHxDNi9IjcUXZWirN3LnxZo8IvDEszN";

    #[test]
    fn value_is_readable_only_with_its_key_and_key_name() {
        for (resource, provider, name, key, value) in [
            ("secrets", "aescbc", "key1", vec![1_u8; 32], AESCBC),
            ("configmaps", "aesgcm", "2", vec![2; 16], AESGCM),
            (
                "serviceaccounts",
                "secretbox",
                "key1",
                vec![3; 32],
                SECRETBOX,
            ),
        ] {
            let etcd_key = format!("/registry/{resource}/default/a");
            let value = BASE64.decode(value.as_bytes()).unwrap();
            let reads = |resource: &str, name: &str, key: &[u8], value: &[u8]| {
                let key = BASE64.encode(key);
                let text = format!(
                    "kind: EncryptionConfiguration\nresources:\n- resources: [{resource}]\n  \
                     providers:\n  - {provider}:\n      keys: [{{name: '{name}', secret: \
                     '{key}'}}]\n"
                );
                let rules = EncryptionRules::parse(&text).unwrap();
                rules.can_read_value("/registry/secrets/", etcd_key.as_bytes(), value)
            };
            assert!(reads(resource, name, &key, &value), "{provider}");
            assert!(reads(resource, name, &key, b"k8s\0plain"));
            assert!(!reads(resource, "other", &key, &value));
            assert!(!reads(resource, name, &[7; 32], &value));
            assert!(!reads(resource, name, &key, b"k8s:enc:kms:v2:a:"));
            assert_eq!(reads("secrets", name, &key, &value), resource == "secrets");
            assert!((8..54).all(|length| !reads(resource, name, &key, &value[..length])));
        }
    }
}
