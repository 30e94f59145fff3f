//! The signed manifest of an extension file. `image/extension-builder/seal.py` writes it.

use std::collections::BTreeMap;

use machine_config::{Architecture, is_extension_name, is_label_value};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::set::is_extension_id;

const FORMAT: u32 = 1;
const PRODUCT: &str = "machined-extension";

/// The manifest lists every file, and must fit into one gRPC message.
pub const MAX_MANIFEST_BYTES: usize = 1 << 20;
const MAX_IMAGE_BYTES: u64 = 4 << 30;
/// The limit for each of the lists of modules, units, checks and runtime handlers.
const MAX_LIST_LENGTH: usize = 64;

/// Describes one build of an extension, and how to activate it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ExtensionManifest {
    pub format: u32,
    pub product: String,
    pub architecture: Architecture,
    pub name: String,
    /// A version for people, which is also the value of the node label.
    pub version: String,
    /// The level of the OS images that the extension fits.
    pub level: String,
    pub image: ExtensionImage,
    /// The kernel modules to load.
    pub modules: Vec<String>,
    /// The systemd units to start.
    pub units: Vec<String>,
    /// Commands that must succeed once the units have started, by name.
    pub checks: BTreeMap<String, Vec<String>>,
    /// The handlers to add to containerd, by name.
    pub runtime_handlers: BTreeMap<String, RuntimeHandler>,
    /// The SHA-256 of the certificate that signed the out-of-tree modules. Empty if those modules are
    /// unsigned, and `None` if there are none.
    pub module_signer: Option<String>,
    /// A digest of each file, by path.
    pub files: BTreeMap<String, String>,
}

/// An EROFS file system, followed by its dm-verity hash tree.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExtensionImage {
    pub bytes: u64,
    pub sha256: String,
    /// The position of the hash tree, in bytes.
    pub hash_offset: u64,
    pub root_hash: String,
}

/// A containerd runtime, which a RuntimeClass selects by its name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RuntimeHandler {
    pub runtime_type: String,
    #[serde(default)]
    pub options: BTreeMap<String, Value>,
}

/// An extension's manifest cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ExtensionManifestError {
    #[error("the extension's manifest is larger than 1 MiB")]
    TooLarge,
    #[error("cannot parse the extension's manifest: {0}")]
    Malformed(serde_json::Error),
    #[error("the file is not an extension")]
    WrongProduct,
    #[error(
        "the extension has manifest format {0}, but this version supports only format {FORMAT}: use a newer release"
    )]
    UnsupportedFormat(u32),
    #[error("the field {0} of the extension's manifest is invalid: build the extension again")]
    InvalidField(&'static str),
}

impl ExtensionManifest {
    /// Parses and validates a manifest. Does not verify its signature.
    pub fn parse(bytes: &[u8]) -> Result<Self, ExtensionManifestError> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
            product: String,
        }
        if bytes.len() > MAX_MANIFEST_BYTES {
            return Err(ExtensionManifestError::TooLarge);
        }
        match serde_json::from_slice(bytes).map_err(ExtensionManifestError::Malformed)? {
            Header { product, .. } if product != PRODUCT => {
                return Err(ExtensionManifestError::WrongProduct);
            }
            Header { format: FORMAT, .. } => {}
            Header { format, .. } => return Err(ExtensionManifestError::UnsupportedFormat(format)),
        }
        let manifest: Self =
            serde_json::from_slice(bytes).map_err(ExtensionManifestError::Malformed)?;
        match manifest.first_invalid_field() {
            Some(field) => Err(ExtensionManifestError::InvalidField(field)),
            None => Ok(manifest),
        }
    }

    fn first_invalid_field(&self) -> Option<&'static str> {
        let image = &self.image;
        let are_words = |words: &[String]| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.@".contains(&byte);
            let is_word = |word: &String| {
                word.starts_with(char::is_alphanumeric) && word.bytes().all(is_allowed)
            };
            words.len() <= MAX_LIST_LENGTH && words.iter().all(is_word)
        };
        let is_check = |(name, command): (&String, &Vec<String>)| {
            is_extension_name(name) && command.first().is_some_and(|path| path.starts_with('/'))
        };
        let is_handler = |name: &String| is_extension_name(name) && name != "runc";
        let fields = [
            ("name", is_extension_name(&self.name)),
            ("version", is_label_value(&self.version)),
            (
                "level",
                self.level.len() == 16 && self.level.bytes().all(|b| b.is_ascii_hexdigit()),
            ),
            (
                "image",
                image.hash_offset < image.bytes
                    && image.bytes <= MAX_IMAGE_BYTES
                    && is_extension_id(&image.sha256)
                    && is_extension_id(&image.root_hash),
            ),
            ("modules", are_words(&self.modules)),
            ("units", are_words(&self.units)),
            (
                "checks",
                self.checks.len() <= MAX_LIST_LENGTH && self.checks.iter().all(is_check),
            ),
            (
                "runtimeHandlers",
                self.runtime_handlers.len() <= MAX_LIST_LENGTH
                    && self.runtime_handlers.keys().all(is_handler),
            ),
        ];
        let invalid = fields.into_iter().find(|(_, is_valid)| !is_valid);
        invalid.map(|(field, _)| field)
    }
}

/// Returns why these extensions cannot run together on a machine, if they cannot.
///
/// `secure_boot_certificates` has the SHA-256 of each certificate that the firmware trusts, and is
/// `None` if Secure Boot is off.
pub fn describe_incompatibility(
    manifests: &[ExtensionManifest],
    secure_boot_certificates: Option<&[String]>,
) -> Option<String> {
    for (index, one) in manifests.iter().enumerate() {
        let name = &one.name;
        if let Some((signer, trusted)) = one.module_signer.as_ref().zip(secure_boot_certificates)
            && !trusted.contains(signer)
        {
            return Some(format!(
                "Secure Boot would refuse the kernel modules of extension {name}: build it with a \
                 SECUREBOOT_KEY whose certificate is in the firmware's db"
            ));
        }
        for other in &manifests[..index] {
            let differs = |(path, digest): &(&String, &String)| {
                other.files.get(*path).is_some_and(|own| own != *digest)
            };
            let mut handlers = one.runtime_handlers.keys();
            let handler = handlers.find(|name| other.runtime_handlers.contains_key(*name));
            let conflict = match (one.files.iter().find(differs), handler) {
                (Some((path, _)), _) => format!("have different versions of /{path}"),
                (None, Some(handler)) => format!("both have the runtime handler {handler}"),
                (None, None) => continue,
            };
            return Some(format!(
                "the extensions {} and {name} {conflict}: build both again, or use only one of them",
                other.name
            ));
        }
    }
    None
}
