//! The node's WireGuard private key, which is stored in the format of `wg genkey`.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use anyhow::Context;
use aws_lc_rs::agreement::{PrivateKey, X25519};
use data_encoding::BASE64;
use machine_plan::network::tunnel::TunnelPublicKey;
use nix::errno::Errno;
use zeroize::Zeroizing;

use crate::durable;

const KEY_BYTES: usize = 32;

/// The length of a key in base64.
const ENCODED_BYTES: usize = 44;

/// A private key. The type has no `Debug` or `Display`, so a key cannot be logged.
pub(crate) struct TunnelPrivateKey(Box<Zeroizing<[u8; KEY_BYTES]>>);

impl TunnelPrivateKey {
    /// Returns the stored key, or stores a new key if the file is missing or damaged. No stored data
    /// depends on the old key, and the other nodes learn the new public key from the Node.
    pub(crate) fn load_or_generate(path: &Path) -> anyhow::Result<Self> {
        if let Some(key) = Self::load(path)? {
            return Ok(key);
        }
        let was_damaged = path.exists();
        let mut key = Self(Box::default());
        aws_lc_rs::rand::fill(key.0.as_mut_slice()).context("cannot generate a private key")?;
        let mut line = Zeroizing::new([b'\n'; ENCODED_BYTES + 1]);
        BASE64.encode_mut(key.expose(), &mut line[..ENCODED_BYTES]);
        durable::write_atomically(path, line.as_slice(), 0o600)
            .with_context(|| format!("cannot write {}", path.display()))?;
        if was_damaged {
            tracing::warn!(
                "replaced the damaged WireGuard key {} with a new key",
                path.display()
            );
        }
        Ok(key)
    }

    /// Returns the stored key, or `None` if the file is missing or damaged.
    pub(crate) fn load(path: &Path) -> anyhow::Result<Option<Self>> {
        let mut text = Zeroizing::new([0; ENCODED_BYTES]);
        match File::open(path).and_then(|mut file| file.read_exact(text.as_mut_slice())) {
            Ok(()) => Ok(Self::decode(&text)),
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => {
                Ok(None)
            }
            // A bad sector must not keep the node out of the pod network.
            Err(e) if e.raw_os_error() == Some(Errno::EIO as i32) => Ok(None),
            Err(e) => Err(e).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    fn decode(text: &[u8; ENCODED_BYTES]) -> Option<Self> {
        // The decoder also needs space for the padding.
        let mut bytes = Zeroizing::new([0; KEY_BYTES + 1]);
        let length = BASE64.decode_mut(text, bytes.as_mut_slice()).ok()?;
        let mut key = Self(Box::default());
        key.0.copy_from_slice(&bytes[..KEY_BYTES]);
        // The kernel treats an all-zero key as a request to remove the device's key.
        (length == KEY_BYTES && key.expose() != &[0; KEY_BYTES]).then_some(key)
    }

    pub(crate) fn public_key(&self) -> anyhow::Result<TunnelPublicKey> {
        let public = PrivateKey::from_private_key(&X25519, self.expose())
            .context("cannot use the private key")?
            .compute_public_key()
            .context("cannot derive the public key")?;
        Ok(TunnelPublicKey(public.as_ref().try_into()?))
    }

    pub(super) fn expose(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }
}

/// Removes the key so that a power cut cannot bring the key back. Succeeds if there is no key.
pub(crate) fn remove_key_file(path: &Path) -> anyhow::Result<()> {
    let removed = match durable::remove_without_sync(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => path.parent().map_or(Ok(()), durable::sync),
    };
    removed.with_context(|| format!("cannot remove {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use data_encoding::HEXLOWER;

    use super::*;

    fn public_key(path: &Path) -> TunnelPublicKey {
        TunnelPrivateKey::load_or_generate(path)
            .unwrap()
            .public_key()
            .unwrap()
    }

    #[test]
    fn stored_key_yields_the_public_key_of_rfc_7748() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let private = b"77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a";
        let line = BASE64.encode(&HEXLOWER.decode(private).unwrap()) + "\n";
        durable::write_atomically(&path, line.as_bytes(), 0o600).unwrap();
        assert_eq!(
            HEXLOWER.encode(&public_key(&path).0),
            "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a"
        );
    }

    #[test]
    fn damaged_file_is_replaced_once_with_a_key_that_only_root_can_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        for damaged in [
            String::new(),
            "\0".repeat(45),
            BASE64.encode(&[0; 32]),
            BASE64.encode(&[1; 31]),
            BASE64.encode(&[1; 33]),
        ] {
            durable::write_atomically(&path, damaged.as_bytes(), 0o644).unwrap();
            assert!(TunnelPrivateKey::load(&path).unwrap().is_none());
            let generated = public_key(&path);
            assert_eq!(public_key(&path), generated);
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}
