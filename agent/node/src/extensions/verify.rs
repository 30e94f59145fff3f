//! Verifies an extension's signature. Extensions are signed like releases, and by the same keys.

use std::path::Path;

use anyhow::Context;
use machine_config::MachineConfig;
use machine_pki::{ReleasePublicKeys, SignedManifest};
use machine_plan::extensions::ExtensionManifest;
use machine_plan::formats::digest::digest;
use machined_proto::v1::ExtensionHeader;

/// The keys that may sign releases and extensions for this machine.
#[derive(Debug, Clone, Default)]
pub struct TrustedKeys {
    roots: ReleasePublicKeys,
    min_serial: u32,
    from_config: ReleasePublicKeys,
}

/// An extension's manifest that a trusted key has signed.
#[derive(Debug, Clone)]
pub struct VerifiedExtension {
    pub id: String,
    pub manifest: ExtensionManifest,
    pub(super) signed: SignedManifest,
}

impl TrustedKeys {
    /// Reads the image's root keys from `roots_path`, and adds the config's keys.
    pub fn read(roots_path: &Path, min_serial: u32, config: &MachineConfig) -> Self {
        let parse = |pem: &[u8]| ReleasePublicKeys::from_pem(pem).unwrap_or_default();
        Self {
            roots: parse(&std::fs::read(roots_path).unwrap_or_default()),
            min_serial,
            from_config: parse(config.extra_release_public_keys().join("\n").as_bytes()),
        }
    }

    /// Returns the manifest's bytes if a trusted key has signed them.
    pub fn verify_signature<'a>(
        &self,
        signed: &'a SignedManifest,
    ) -> Result<&'a [u8], machine_pki::PkiError> {
        signed.verify(&self.roots, self.min_serial, &self.from_config)
    }

    /// Verifies and parses an extension's manifest.
    pub fn verify_extension(&self, header: ExtensionHeader) -> anyhow::Result<VerifiedExtension> {
        let signed = SignedManifest {
            message: header.manifest,
            signatures: header.manifest_signatures,
            keys: header.keys,
            keys_signatures: header.keys_signatures,
        };
        let bytes = self.verify_signature(&signed).ok().context(
            "cannot verify the extension's signature: its key is unknown or revoked, or the file \
             was modified. If the key is yours, add it to machine.releaseKeys on this machine",
        )?;
        Ok(VerifiedExtension {
            id: digest(bytes),
            manifest: ExtensionManifest::parse(bytes)?,
            signed,
        })
    }
}
