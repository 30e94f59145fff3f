//! Verifies the Ed25519 signatures of releases. The format is that of `openssl pkeyutl -sign
//! -rawin` and `openssl pkeyutl -verify -rawin`.

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use rustls_pki_types::SubjectPublicKeyInfoDer;
use rustls_pki_types::pem::PemObject;

use crate::PkiError;

/// The length of one Ed25519 signature, in bytes.
const SIGNATURE_LEN: usize = 64;

/// The DER prefix before the 32 bytes of an Ed25519 public key (RFC 8410).
const ED25519_SPKI_PREFIX: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];

/// A set of Ed25519 public keys for verifying release signatures.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReleasePublicKeys(Vec<Vec<u8>>);

/// A release manifest together with the signatures and keys needed to verify it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SignedManifest {
    /// The bytes of the manifest, which the signatures cover.
    pub message: Vec<u8>,
    /// The concatenated 64-byte signatures of the manifest, by one or more signing keys.
    pub signatures: Vec<u8>,
    /// The list of current signing keys, in PEM format.
    pub keys: Vec<u8>,
    /// The signatures of the key list, made with root keys.
    pub keys_signatures: Vec<u8>,
}

impl ReleasePublicKeys {
    /// Parses all public keys in the PEM text.
    ///
    /// # Errors
    ///
    /// Fails if the text has no key, or has a key that is not Ed25519.
    pub fn from_pem(pem: &[u8]) -> Result<Self, PkiError> {
        let pem_error = |problem: String| PkiError::Pem {
            what: "a release signing key",
            problem,
        };
        let mut keys = Vec::new();
        for key in SubjectPublicKeyInfoDer::pem_slice_iter(pem) {
            let key = key.map_err(|e| pem_error(e.to_string()))?;
            let key = key
                .strip_prefix(&ED25519_SPKI_PREFIX)
                .filter(|key| key.len() == 32);
            keys.push(
                key.ok_or_else(|| {
                    pem_error(
                        "only Ed25519 public keys can verify releases, and this key is of another \
                         type"
                            .to_owned(),
                    )
                })?
                .to_vec(),
            );
        }
        if keys.is_empty() {
            Err(pem_error(
                "the PEM text contains no public key to verify releases with".to_owned(),
            ))
        } else {
            Ok(Self(keys))
        }
    }

    /// Whether any of `signatures` is a valid signature of `message` by any of these keys.
    #[must_use]
    pub fn verifies_any_signature(&self, message: &[u8], signatures: &[u8]) -> bool {
        let is_valid = |key: &Vec<u8>, signature: &[u8]| {
            UnparsedPublicKey::new(&ED25519, key)
                .verify(message, signature)
                .is_ok()
        };
        let mut signatures = signatures.chunks_exact(SIGNATURE_LEN);
        signatures.any(|signature| self.0.iter().any(|key| is_valid(key, signature)))
    }
}

impl SignedManifest {
    /// Verifies the manifest and returns its bytes. The manifest must be signed by one of the
    /// `user_keys`, or by a key in a key list that one of the `roots` signed.
    ///
    /// A key list with a serial number below `min_serial` has been replaced, which revokes its
    /// keys.
    ///
    /// # Errors
    ///
    /// Fails if no trusted key signed the manifest, or the key list cannot be read.
    pub fn verify(
        &self,
        roots: &ReleasePublicKeys,
        min_serial: u32,
        user_keys: &ReleasePublicKeys,
    ) -> Result<&[u8], PkiError> {
        let refused = |problem: &str| PkiError::Signature {
            problem: problem.to_owned(),
        };
        if user_keys.verifies_any_signature(&self.message, &self.signatures) {
            return Ok(&self.message);
        }
        if !roots.verifies_any_signature(&self.keys, &self.keys_signatures) {
            return Err(refused(
                "the release's key list is not signed by a root key that this machine trusts",
            ));
        }
        let serial = parse_key_list_serial(&self.keys).ok_or_else(|| {
            refused("the serial number of the release's list of signing keys is not a number")
        })?;
        if serial < min_serial {
            return Err(refused(&format!(
                "the release's key list has serial number {serial} and was revoked: this machine \
                 requires {min_serial} or higher. Use a copy of the release that is signed with a \
                 current key"
            )));
        }
        if ReleasePublicKeys::from_pem(&self.keys)?
            .verifies_any_signature(&self.message, &self.signatures)
        {
            Ok(&self.message)
        } else {
            Err(refused(
                "the release was modified after signing, or was signed with a key that is no longer in use",
            ))
        }
    }
}

/// Reads the line `Serial: N` of a key list. A list without that line counts as 0.
fn parse_key_list_serial(keys: &[u8]) -> Option<u32> {
    let text = String::from_utf8_lossy(keys);
    let number = text.lines().find_map(|line| line.strip_prefix("Serial:"));
    number.map_or(Some(0), |number| number.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use data_encoding::BASE64;

    use super::*;

    fn pair(seed: u8) -> (Ed25519KeyPair, Vec<u8>) {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
        let der = [&ED25519_SPKI_PREFIX[..], pair.public_key().as_ref()].concat();
        let pem = format!(
            "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n",
            BASE64.encode(&der)
        );
        (pair, pem.into_bytes())
    }

    #[test]
    fn rejects_release_key_list_below_the_minimum_serial_number() {
        let ((root, root_pem), (key, key_pem)) = (pair(1), pair(2));
        let roots = ReleasePublicKeys::from_pem(&root_pem).unwrap();
        for (header, min_serial, accepted) in [
            ("", 0, true),
            ("", 1, false),
            ("Serial: 1\n", 2, false),
            ("Serial: 2\r\n", 2, true),
            ("Serial: 10\n", 2, true),
            ("Serial: two\n", 0, false),
        ] {
            let keys = [header.as_bytes(), &key_pem].concat();
            let signed = SignedManifest {
                message: b"manifest".to_vec(),
                signatures: key.sign(b"manifest").as_ref().to_vec(),
                keys_signatures: root.sign(&keys).as_ref().to_vec(),
                keys,
            };
            let result = signed.verify(&roots, min_serial, &ReleasePublicKeys::default());
            assert_eq!(
                result.is_ok(),
                accepted,
                "{header:?} {min_serial}: {result:?}"
            );
        }
    }

    #[test]
    fn release_verifies_only_if_signed_by_a_trusted_key() {
        let ((root, root_pem), (key, key_pem), (next, next_pem)) = (pair(1), pair(2), pair(3));
        let (roots, none) = (
            ReleasePublicKeys::from_pem(&root_pem).unwrap(),
            ReleasePublicKeys::default(),
        );
        let keys = [key_pem, next_pem].concat();
        let good = SignedManifest {
            message: b"manifest".to_vec(),
            signatures: key.sign(b"manifest").as_ref().to_vec(),
            keys_signatures: root.sign(&keys).as_ref().to_vec(),
            keys,
        };
        assert_eq!(good.verify(&roots, 0, &none).unwrap(), b"manifest");
        // A release may carry several signatures, so that a machine that knows only one of the keys
        // accepts it during a key rotation.
        let both = [
            root.sign(b"other").as_ref(),
            next.sign(b"manifest").as_ref(),
        ]
        .concat();
        assert!(
            SignedManifest {
                signatures: both,
                ..good.clone()
            }
            .verify(&roots, 0, &none)
            .is_ok()
        );

        // An organization can add its own signature to the existing signatures.
        let (company, company_pem) = pair(5);
        let added = [&good.signatures[..], company.sign(b"manifest").as_ref()].concat();
        let added = SignedManifest {
            signatures: added,
            ..good.clone()
        };
        let own = ReleasePublicKeys::from_pem(&company_pem).unwrap();
        assert!(added.verify(&none, 0, &own).is_ok() && good.verify(&none, 0, &own).is_err());

        let stranger = ReleasePublicKeys::from_pem(&pair(4).1).unwrap();
        assert!(
            good.verify(&stranger, 0, &none)
                .unwrap_err()
                .to_string()
                .contains("not signed by a root key")
        );
        for damaged in [
            SignedManifest {
                message: b"manifesT".to_vec(),
                ..good.clone()
            },
            SignedManifest {
                signatures: Vec::new(),
                ..good.clone()
            },
            SignedManifest {
                signatures: root.sign(b"manifest").as_ref().to_vec(),
                ..good.clone()
            },
        ] {
            assert!(
                damaged
                    .verify(&roots, 0, &none)
                    .unwrap_err()
                    .to_string()
                    .contains("modified after signing")
            );
        }
        let more = SignedManifest {
            keys: [&good.keys[..], &pair(4).1].concat(),
            ..good
        };
        assert!(
            more.verify(&roots, 0, &none).is_err(),
            "a key list that no root key has signed must be rejected"
        );
        assert!(ReleasePublicKeys::from_pem(b"").is_err());
        let short = "-----BEGIN PUBLIC KEY-----\nMCo=\n-----END PUBLIC KEY-----\n";
        assert!(ReleasePublicKeys::from_pem(short.as_bytes()).is_err());
    }
}
