//! Signed extensions for tests. Their images are not file systems.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use data_encoding::BASE64;
use machine_plan::formats::digest::digest;
use machined_proto::v1::ExtensionHeader;
use serde_json::json;

/// Returns a signing key's public key, as `machine.releaseKeys` and the image's root keys have it.
pub fn public_key_pem(key: &Ed25519KeyPair) -> String {
    let head = [
        0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
    ];
    let der = [&head[..], key.public_key().as_ref()].concat();
    format!(
        "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n",
        BASE64.encode(&der)
    )
}

/// Returns the manifest of an extension. `key` signs both the manifest and the key list.
pub fn signed_extension(
    key: &Ed25519KeyPair,
    name: &str,
    level: &str,
    image: &[u8],
) -> ExtensionHeader {
    let manifest = json!({
        "format": 1, "product": "machined-extension", "architecture": machine_config::Architecture::NATIVE, "name": name, "version": "1", "level": level,
        "image": { "bytes": image.len(), "sha256": digest(image), "hashOffset": 1, "rootHash": digest(image) },
    });
    let (manifest, keys) = (
        manifest.to_string().into_bytes(),
        public_key_pem(key).into_bytes(),
    );
    ExtensionHeader {
        manifest_signatures: key.sign(&manifest).as_ref().to_vec(),
        keys_signatures: key.sign(&keys).as_ref().to_vec(),
        manifest,
        keys,
        ..ExtensionHeader::default()
    }
}
