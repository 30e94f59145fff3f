//! Signatures of releases, by Ed25519: what `openssl pkeyutl -sign -rawin` makes and `openssl pkeyutl -verify -rawin` checks.

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use rustls_pki_types::SubjectPublicKeyInfoDer;
use rustls_pki_types::pem::PemObject;

use crate::PkiError;

/// The length of one signature.
const SIGNATURE: usize = 64;

/// What stands before the 32 bytes of an Ed25519 key (RFC 8410).
const ED25519_KEY: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];

/// Public keys by which something may be signed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PublicKeys(Vec<Vec<u8>>);

/// A release's manifest with all that says who made it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Signed {
    /// What is signed.
    pub message: Vec<u8>,
    /// By one of these keys or more: 64 bytes each, one after the other.
    pub signatures: Vec<u8>,
    /// PEM: the keys that are in use.
    pub keys: Vec<u8>,
    /// Of the keys, by a root.
    pub keys_signatures: Vec<u8>,
}

impl PublicKeys {
    /// All that a PEM text has.
    ///
    /// # Errors
    /// There is none, or one that is not for Ed25519.
    pub fn read(pem: &[u8]) -> Result<Self, PkiError> {
        let wrong = |problem: String| PkiError::Pem {
            what: "a key of releases",
            problem,
        };
        let mut keys = Vec::new();
        for key in SubjectPublicKeyInfoDer::pem_slice_iter(pem) {
            let key = key.map_err(|e| wrong(e.to_string()))?;
            let key = key.strip_prefix(&ED25519_KEY).filter(|key| key.len() == 32);
            keys.push(
                key.ok_or_else(|| wrong("it is not an Ed25519 key".to_owned()))?
                    .to_vec(),
            );
        }
        if keys.is_empty() {
            Err(wrong("there is none".to_owned()))
        } else {
            Ok(Self(keys))
        }
    }

    /// Whether one of these keys has made one of the signatures.
    #[must_use]
    pub fn have_signed(&self, message: &[u8], signatures: &[u8]) -> bool {
        let by = |key: &Vec<u8>, signature: &[u8]| {
            UnparsedPublicKey::new(&ED25519, key)
                .verify(message, signature)
                .is_ok()
        };
        let mut signatures = signatures.chunks_exact(SIGNATURE);
        signatures.any(|signature| self.0.iter().any(|key| by(key, signature)))
    }
}

impl Signed {
    /// Returns the message if one of the user's `own` keys signed it, or a key in a list that one of the `roots` signed.
    ///
    /// A list with a serial number below `min_serial` has been replaced, which revokes its keys.
    ///
    /// # Errors
    /// No trusted key signed the message, or the list cannot be read.
    pub fn by(
        &self,
        roots: &PublicKeys,
        min_serial: u32,
        own: &PublicKeys,
    ) -> Result<&[u8], PkiError> {
        let refused = |problem: &str| PkiError::Signature {
            problem: problem.to_owned(),
        };
        if own.have_signed(&self.message, &self.signatures) {
            return Ok(&self.message);
        }
        if !roots.have_signed(&self.keys, &self.keys_signatures) {
            return Err(refused(
                "no root that this machine knows has signed its keys",
            ));
        }
        let serial = serial(&self.keys)
            .ok_or_else(|| refused("the serial number of its key list is not a number"))?;
        if serial < min_serial {
            return Err(refused(&format!(
                "its key list has serial number {serial} and was revoked: this machine requires {min_serial} or higher. \
                 Use a copy of the release that is signed with a current key"
            )));
        }
        if PublicKeys::read(&self.keys)?.have_signed(&self.message, &self.signatures) {
            Ok(&self.message)
        } else {
            Err(refused(
                "it was changed after it was signed, or signed by a key that is no longer in use",
            ))
        }
    }
}

/// Reads the line `Serial: N` of a key list. A list without that line counts as 0.
fn serial(keys: &[u8]) -> Option<u32> {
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
        let der = [&ED25519_KEY[..], pair.public_key().as_ref()].concat();
        let pem = format!(
            "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n",
            BASE64.encode(&der)
        );
        (pair, pem.into_bytes())
    }

    #[test]
    fn a_key_list_with_a_lower_serial_number_is_revoked() {
        let ((root, root_pem), (key, key_pem)) = (pair(1), pair(2));
        let roots = PublicKeys::read(&root_pem).unwrap();
        for (header, min_serial, accepted) in [
            ("", 0, true),
            ("", 1, false),
            ("Serial: 1\n", 2, false),
            ("Serial: 2\r\n", 2, true),
            ("Serial: 10\n", 2, true),
            ("Serial: two\n", 0, false),
        ] {
            let keys = [header.as_bytes(), &key_pem].concat();
            let signed = Signed {
                message: b"manifest".to_vec(),
                signatures: key.sign(b"manifest").as_ref().to_vec(),
                keys_signatures: root.sign(&keys).as_ref().to_vec(),
                keys,
            };
            let result = signed.by(&roots, min_serial, &PublicKeys::default());
            assert_eq!(
                result.is_ok(),
                accepted,
                "{header:?} {min_serial}: {result:?}"
            );
        }
    }

    #[test]
    fn a_release_is_believed_when_a_root_vouches_for_its_key() {
        let ((root, root_pem), (key, key_pem), (next, next_pem)) = (pair(1), pair(2), pair(3));
        let (roots, none) = (PublicKeys::read(&root_pem).unwrap(), PublicKeys::default());
        let keys = [key_pem, next_pem].concat();
        let good = Signed {
            message: b"manifest".to_vec(),
            signatures: key.sign(b"manifest").as_ref().to_vec(),
            keys_signatures: root.sign(&keys).as_ref().to_vec(),
            keys,
        };
        assert_eq!(good.by(&roots, 0, &none).unwrap(), b"manifest");
        // By the next key too, so that those machines take it that know one of the two.
        let both = [
            root.sign(b"other").as_ref(),
            next.sign(b"manifest").as_ref(),
        ]
        .concat();
        assert!(
            Signed {
                signatures: both,
                ..good.clone()
            }
            .by(&roots, 0, &none)
            .is_ok()
        );

        // A company's own signature stands beside the others.
        let (company, company_pem) = pair(5);
        let added = [&good.signatures[..], company.sign(b"manifest").as_ref()].concat();
        let added = Signed {
            signatures: added,
            ..good.clone()
        };
        let own = PublicKeys::read(&company_pem).unwrap();
        assert!(added.by(&none, 0, &own).is_ok() && good.by(&none, 0, &own).is_err());

        let stranger = PublicKeys::read(&pair(4).1).unwrap();
        assert!(
            good.by(&stranger, 0, &none)
                .unwrap_err()
                .to_string()
                .contains("no root")
        );
        for damaged in [
            Signed {
                message: b"manifesT".to_vec(),
                ..good.clone()
            },
            Signed {
                signatures: Vec::new(),
                ..good.clone()
            },
            Signed {
                signatures: root.sign(b"manifest").as_ref().to_vec(),
                ..good.clone()
            },
        ] {
            assert!(
                damaged
                    .by(&roots, 0, &none)
                    .unwrap_err()
                    .to_string()
                    .contains("changed after")
            );
        }
        let more = Signed {
            keys: [&good.keys[..], &pair(4).1].concat(),
            ..good
        };
        assert!(
            more.by(&roots, 0, &none).is_err(),
            "keys that nobody vouches for"
        );
        assert!(PublicKeys::read(b"").is_err());
        let short = "-----BEGIN PUBLIC KEY-----\nMCo=\n-----END PUBLIC KEY-----\n";
        assert!(PublicKeys::read(short.as_bytes()).is_err());
    }
}
