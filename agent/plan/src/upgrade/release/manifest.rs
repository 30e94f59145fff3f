//! The manifest of a release file. It describes the release, and specifies where each part is
//! written. The agent follows it without deriving anything, so that a current agent can install the
//! layout of a future release.

mod error;

use machine_config::Architecture;
use serde::{Deserialize, Serialize};

use crate::formats::minor_version::parse_minor_version;
use crate::formats::os_version::OsVersion;
use crate::upgrade::minor_versions::BundledMinorVersions;
pub use error::{ManifestViolation, ReleaseManifestError};

/// The manifest format version that this agent reads. The number increases only if an older agent
/// would misinterpret a release; unknown optional fields are ignored.
pub const MANIFEST_FORMAT: u32 = 1;

const PRODUCT: &str = "machined";

/// The maximum length of a GPT partition name.
const MAX_PARTITION_NAME_LEN: usize = 36;

/// The directory of the EFI system partition to which a release may write files.
const EFI_DIR: &str = "EFI/";

/// Describes an OS release: its version, the Kubernetes and etcd versions that it bundles, and the
/// files to install.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseManifest {
    /// The manifest's format version. See [`MANIFEST_FORMAT`].
    pub format: u32,
    /// The product name, which must be `machined`.
    pub product: String,
    /// The CPU architecture, which only the machine that installs the release compares with its own.
    pub architecture: Architecture,
    /// The OS version of this release.
    pub version: OsVersion,
    /// The minimum allowed version: once this release has passed its health checks, the machine
    /// refuses anything older.
    #[serde(default)]
    pub floor: OsVersion,
    /// The oldest OS version that can upgrade directly to this release.
    #[serde(default)]
    pub from: OsVersion,
    /// The newest bundled Kubernetes version, such as `v1.37.3`.
    pub kubernetes: String,
    /// The newest bundled etcd version, such as `v3.7.4`.
    pub etcd: String,
    /// The full versions of the older Kubernetes minor versions that are also bundled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub older_kubernetes: Vec<String>,
    /// The full versions of the older etcd minor versions that are also bundled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub older_etcd: Vec<String>,
    /// The layers below the etcd and state file systems that the release can open, such as `raid1`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disk_layers: Vec<String>,
    /// The level of the extensions that fit this release. Empty if it does not support extensions.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub extension_level: String,
    /// The files to install, in the order in which they appear in the release file.
    pub parts: Vec<ReleasePart>,
    /// The kernel image and arguments with which the boot loader boots this release.
    pub start: BootSpec,
}

/// One file in a release, with its digest and its destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleasePart {
    /// The part's name within the release file.
    pub name: String,
    /// The part's size in bytes.
    pub bytes: u64,
    /// The SHA-256 digest of the part, as lowercase hex.
    pub sha256: String,
    /// Where the part is written on the machine's disk.
    pub to: PartDestination,
}

/// Where a part of a release is written on the machine's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PartDestination {
    /// The inactive slot's partition of the given type.
    Partition(TargetPartition),
    /// A file on the EFI system partition, at this relative path.
    File(String),
}

/// The partition that a release part is written to, and the name and UUID that it gets afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetPartition {
    /// The GPT type UUID by which the partition is found.
    #[serde(rename = "type")]
    pub kind: String,
    /// The partition's new GPT name.
    pub name: String,
    /// The partition's new UUID, which is one half of the dm-verity root hash.
    pub id: String,
}

/// The kernel image and arguments with which the boot loader boots a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootSpec {
    /// The path of the kernel image on the EFI system partition. It must match the destination of a
    /// part.
    pub image: String,
    /// The kernel arguments that are built into the image. A config's arguments are appended to
    /// them.
    pub arguments: String,
}

impl ReleaseManifest {
    /// Parses and validates a manifest. Fails if it is invalid, or describes a release that this
    /// agent cannot install.
    pub fn parse(bytes: &[u8]) -> Result<Self, ReleaseManifestError> {
        #[derive(Deserialize)]
        struct ManifestHeader {
            format: u32,
            product: String,
            version: OsVersion,
        }
        let header: ManifestHeader = serde_json::from_slice(bytes)
            .map_err(|error| ReleaseManifestError::MalformedHeader { error })?;
        if header.product != PRODUCT {
            return Err(ReleaseManifestError::WrongProduct {
                product: header.product,
            });
        }
        if header.format != MANIFEST_FORMAT {
            return Err(ReleaseManifestError::UnsupportedFormat {
                version: header.version,
                format: header.format,
            });
        }
        let manifest: Self =
            serde_json::from_slice(bytes).map_err(|error| ReleaseManifestError::Malformed {
                version: header.version,
                error,
            })?;
        manifest
            .validate()
            .map_err(|why| ReleaseManifestError::Invalid {
                version: header.version,
                why,
            })?;
        Ok(manifest)
    }

    /// Returns the Kubernetes and etcd minor versions that the release bundles.
    pub fn bundled_minors(&self) -> BundledMinorVersions {
        let minors = |older: &[String], newest| {
            older
                .iter()
                .chain([newest])
                .filter_map(|version| parse_minor_version(version))
                .collect()
        };
        BundledMinorVersions {
            kubernetes: minors(&self.older_kubernetes, &self.kubernetes),
            etcd: minors(&self.older_etcd, &self.etcd),
        }
    }

    fn validate(&self) -> Result<(), ManifestViolation> {
        // A machine that kept such a release would refuse every later release below that minimum
        // version.
        if self.floor > self.version {
            return Err(ManifestViolation::MinimumAboveVersion {
                minimum: self.floor,
                version: self.version,
            });
        }
        for part in &self.parts {
            let hexadecimal = |text: &str| {
                text.bytes()
                    .all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
            };
            if part.sha256.len() != 64 || !hexadecimal(&part.sha256) || part.bytes == 0 {
                return Err(ManifestViolation::InvalidDigestOrSize {
                    part: part.name.clone(),
                });
            }
            let is_safe_char = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
            if part.name.is_empty()
                || part.name.starts_with('.')
                || !part.name.chars().all(is_safe_char)
            {
                return Err(ManifestViolation::InvalidPartName {
                    part: part.name.clone(),
                });
            }
            match &part.to {
                PartDestination::Partition(to) => {
                    let id = |text: &str| {
                        text.len() == 36 && hexadecimal(&text.to_ascii_lowercase().replace('-', ""))
                    };
                    if !id(&to.id)
                        || !id(&to.kind)
                        || to.name.len() > MAX_PARTITION_NAME_LEN
                        || !to.name.chars().all(is_safe_char)
                    {
                        return Err(ManifestViolation::InvalidPartition {
                            part: part.name.clone(),
                        });
                    }
                }
                PartDestination::File(path) => {
                    let is_safe_path = path.split('/').all(|segment| {
                        !segment.is_empty()
                            && !segment.starts_with('.')
                            && segment.chars().all(is_safe_char)
                    });
                    if !path.starts_with(EFI_DIR) || !is_safe_path {
                        return Err(ManifestViolation::InvalidPath {
                            part: part.name.clone(),
                        });
                    }
                }
            }
        }
        let mut names: Vec<_> = self.parts.iter().map(|part| &part.name).collect();
        names.sort();
        names.dedup();
        if names.len() != self.parts.len() || self.partition_parts().count() == 0 {
            return Err(ManifestViolation::InvalidPartList);
        }
        let is_kernel_image = |part: &ReleasePart| matches!(&part.to, PartDestination::File(path) if *path == self.start.image);
        let one_line = !self.start.arguments.contains(|c: char| c.is_control());
        if self.parts.iter().any(is_kernel_image) && one_line {
            Ok(())
        } else {
            Err(ManifestViolation::InvalidBootEntry)
        }
    }

    /// Returns the parts that are written to partitions, each with its target partition.
    pub fn partition_parts(&self) -> impl Iterator<Item = (&ReleasePart, &TargetPartition)> {
        self.parts.iter().filter_map(|part| match &part.to {
            PartDestination::Partition(to) => Some((part, to)),
            PartDestination::File(_) => None,
        })
    }

    /// Returns the parts that are written to the EFI system partition, each with its path.
    pub fn efi_file_parts(&self) -> impl Iterator<Item = (&ReleasePart, &str)> {
        self.parts.iter().filter_map(|part| match &part.to {
            PartDestination::File(path) => Some((part, path.as_str())),
            PartDestination::Partition(_) => None,
        })
    }

    /// Returns the total size of all parts in bytes.
    pub fn total_bytes(&self) -> u64 {
        self.parts
            .iter()
            .map(|part| part.bytes)
            .fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};

    use super::*;

    pub fn sample() -> Value {
        let part = |name: &str, to: Value| json!({ "name": name, "bytes": 4096, "sha256": "0a".repeat(32), "to": to });
        let partition = |name: &str, id: char| {
            let id = id.to_string();
            json!({ "partition": {
                "type": "8484680c-9521-48c6-9c11-b0720656f69e",
                "name": name,
                "id": format!("{}-{}-{}-{}-{}", id.repeat(8), id.repeat(4), id.repeat(4), id.repeat(4), id.repeat(12)),
            } })
        };
        json!({
            "format": 1,
            "product": "machined",
            "architecture": "x86-64",
            "version": "1.2.0",
            "floor": "1.0.0",
            "from": "1.1.0",
            "kubernetes": "v1.37.3",
            "etcd": "v3.7.4",
            "parts": [
                part("usr", partition("usr-1.2.0", 'a')),
                part("usr-verity", partition("usr-verity-1.2.0", 'b')),
                part("kernel.efi", json!({ "file": "EFI/machined/1.2.0.efi" })),
            ],
            "start": { "image": "EFI/machined/1.2.0.efi", "arguments": "usrhash=00 quiet" },
        })
    }

    pub fn read(value: &Value) -> Result<ReleaseManifest, ReleaseManifestError> {
        ReleaseManifest::parse(value.to_string().as_bytes())
    }

    #[test]
    fn ignores_unknown_fields_but_rejects_unknown_format_number() {
        let mut value = sample();
        value["colour"] = json!("green");
        value["parts"][0]["colour"] = json!(["red"]);
        let manifest = read(&value).unwrap();
        assert_eq!(manifest.version.to_string(), "1.2.0");
        assert_eq!(
            (
                manifest.partition_parts().count(),
                manifest.efi_file_parts().count()
            ),
            (2, 1)
        );
        assert_eq!(manifest.total_bytes(), 3 * 4096);
        let again = serde_json::to_value(&manifest).unwrap();
        assert_eq!(again, sample(), "the manifest must survive a round trip");

        value["format"] = json!(2);
        value["parts"] = json!({ "of": "another kind" });
        let error = read(&value).unwrap_err().to_string();
        assert!(
            error.contains("format 2") && error.contains("intermediate release"),
            "{error}"
        );
    }

    #[test]
    fn rejects_invalid_fields_and_unsafe_destinations() {
        let refused = |path: &str, wrong: Value| {
            let mut value = sample();
            *value.pointer_mut(path).unwrap() = wrong;
            read(&value).unwrap_err().to_string()
        };
        for (path, wrong, expected) in [
            ("/product", json!("other"), "release of other"),
            (
                "/architecture",
                json!("riscv64"),
                "expected `x86-64` or `arm64`",
            ),
            ("/version", json!("d025f1"), "three numbers"),
            (
                "/floor",
                json!("12.0.0"),
                "higher than the release's own version",
            ),
            ("/parts/0/sha256", json!("0a"), "invalid SHA-256 digest"),
            ("/parts/0/bytes", json!(0), "size of zero"),
            ("/parts/0/name", json!("../usr"), "not a valid name"),
            ("/parts/1/name", json!("usr"), "duplicate part names"),
            (
                "/parts/0/to/partition/name",
                json!("x".repeat(37)),
                "invalid partition type, ID or name",
            ),
            (
                "/parts/0/to/partition/id",
                json!("x"),
                "invalid partition type, ID or name",
            ),
            (
                "/parts/2/to/file",
                json!("EFI/../../etc"),
                "invalid path on the EFI system partition",
            ),
            (
                "/parts/2/to/file",
                json!("loader/loader.conf"),
                "invalid path on the EFI system partition",
            ),
            (
                "/start/image",
                json!("EFI/BOOT/BOOTX64.EFI"),
                "the kernel image is not among the release's parts",
            ),
            (
                "/start/arguments",
                json!("a\nefi /other"),
                "the kernel arguments contain control characters",
            ),
        ] {
            let error = refused(path, wrong);
            assert!(error.contains(expected), "{path}: {error}");
        }
        assert!(ReleaseManifest::parse(b"not json").is_err());
    }
}
