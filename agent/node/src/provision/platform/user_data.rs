//! Decodes user data, and accepts nothing but an enrolment bundle.

use std::io::Read;

use data_encoding::BASE64;
use flate2::read::MultiGzDecoder;
use machine_pki::{Secret, inspect_certificate, key_matches_certificate, split_certificates};

use super::error::MetadataError;
use super::http_client::Document;
use crate::provision::sources::is_enrolment_bundle;

/// The limit after decoding. A bundle has less than 2 KiB.
const MAX_USER_DATA_BYTES: usize = 64 << 10;
/// Azure adds a layer of base64 to data that the user may have compressed and encoded.
const MAX_ENCODING_LAYERS: usize = 3;
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
const CLOUD_INIT_PREFIXES: [&str; 6] = [
    "#cloud-",
    "#!",
    "#include",
    "## template:",
    "Content-Type:",
    "MIME-Version:",
];

pub(super) fn extract_bundle(bytes: Document, now_seconds: i64) -> Result<Secret, MetadataError> {
    let decoded = decode(bytes)?;
    let text = decoded.expose().trim();
    if text.is_empty() {
        Err(MetadataError::EmptyUserData)
    } else if contains_ca_key(text) {
        Err(MetadataError::CaKey)
    } else if text.contains("MachineConfig") || text.contains("ClusterSecrets") {
        Err(MetadataError::MachineConfig)
    } else if is_enrolment_bundle(&decoded) {
        // User data outlives a reset. An expired bundle would replace the enrolment code, and no client
        // could connect.
        let has_expired =
            |pem: &str| inspect_certificate(pem).is_ok_and(|facts| facts.not_after < now_seconds);
        if split_certificates(text).any(has_expired) {
            return Err(MetadataError::ExpiredBundle);
        }
        Ok(decoded)
    } else if CLOUD_INIT_PREFIXES
        .iter()
        .any(|prefix| text.starts_with(prefix))
    {
        Err(MetadataError::CloudInit)
    } else {
        Err(MetadataError::NotABundle)
    }
}

fn decode(mut bytes: Document) -> Result<Secret, MetadataError> {
    for _ in 0..MAX_ENCODING_LAYERS {
        if bytes.starts_with(GZIP_MAGIC) {
            bytes = decompress(&bytes)?;
        } else if let Some(decoded) = decode_base64(&bytes) {
            bytes = decoded;
        } else {
            break;
        }
    }
    if bytes.len() > MAX_USER_DATA_BYTES {
        return Err(MetadataError::UserDataTooLarge);
    }
    let bytes = Document::new(machine_config::decode_to_utf8(bytes.to_vec()));
    Ok(Secret::new(String::from_utf8_lossy(&bytes).into_owned()))
}

fn decompress(bytes: &[u8]) -> Result<Document, MetadataError> {
    let mut output = Document::default();
    MultiGzDecoder::new(bytes)
        .take(MAX_USER_DATA_BYTES as u64 + 1)
        .read_to_end(&mut output)
        .map_err(|_| MetadataError::NotABundle)?;
    if output.len() > MAX_USER_DATA_BYTES {
        return Err(MetadataError::UserDataTooLarge);
    }
    Ok(output)
}

/// Returns `None` unless the result is text or gzip, because a plain word can be valid base64 too.
fn decode_base64(bytes: &[u8]) -> Option<Document> {
    let mut compact = Document::new(bytes.to_vec());
    compact.retain(|byte| !byte.is_ascii_whitespace());
    let decoded = Document::new(BASE64.decode(&compact).ok()?);
    let utf8 = Document::new(machine_config::decode_to_utf8(decoded.to_vec()));
    let is_text = std::str::from_utf8(&utf8).is_ok() && !utf8.contains(&0);
    (is_text || decoded.starts_with(GZIP_MAGIC)).then_some(decoded)
}

/// Whether the text has a CA certificate and its key, as plain PEM or inside YAML or JSON.
fn contains_ca_key(text: &str) -> bool {
    let lines = text.lines().flat_map(|line| line.split("\\n"));
    let unindented = Secret::new(lines.map(str::trim).collect::<Vec<_>>().join("\n"));
    let text = unindented.expose();
    let keys: Vec<_> = text
        .split("-----BEGIN ")
        .filter(|block| block.contains("PRIVATE KEY-----"))
        .map(|block| Secret::new(["-----BEGIN ", block].concat()))
        .collect();
    split_certificates(text)
        .filter(|pem| inspect_certificate(pem).is_ok_and(|facts| facts.is_ca))
        .any(|pem| keys.iter().any(|key| key_matches_certificate(pem, key)))
}
