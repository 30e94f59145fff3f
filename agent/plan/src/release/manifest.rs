//! What a release file says of itself. It also says what is to be written where: an agent carries that out and derives nothing, so
//! that today's can install the layout of a later release.

use serde::{Deserialize, Serialize};

use super::Version;
use crate::minors::{Has, minor_of};

/// The format that this agent reads. A release that an older agent would misunderstand has a higher one; fields that it can do
/// without are passed over.
pub const FORMAT: u32 = 1;

const PRODUCT: &str = "machined";
const ARCHITECTURE: &str = "x86-64";

/// Characters that a partition's name has room for.
const NAME: usize = 36;

/// Where images for the firmware may lie, below the boot loader's partition.
const IMAGES: &str = "EFI/";

/// A release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// See [`FORMAT`].
    pub format: u32,
    /// Whose release it is: `machined`.
    pub product: String,
    /// For which processors.
    pub architecture: String,
    /// Its own.
    pub version: Version,
    /// Once it is kept, nobody goes back below this one.
    #[serde(default)]
    pub floor: Version,
    /// The oldest that can go over to it.
    #[serde(default)]
    pub from: Version,
    /// Its newest Kubernetes, such as `v1.37.3`.
    pub kubernetes: String,
    /// Its newest etcd, such as `v3.7.4`.
    pub etcd: String,
    /// Older minors of Kubernetes that it has too, each with its patch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub older_kubernetes: Vec<String>,
    /// The same of etcd.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub older_etcd: Vec<String>,
    /// What it brings, in the order of the file.
    pub parts: Vec<Part>,
    /// How the boot loader starts it.
    pub start: Start,
}

/// One file of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Part {
    /// What it is called in the release file.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// Hexadecimal.
    pub sha256: String,
    /// Where it goes.
    pub to: Place,
}

/// Where a part goes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Place {
    /// The partition of this kind that the machine does not run from.
    Partition(Partition),
    /// A file on the boot loader's partition.
    File(String),
}

/// What a partition is once it is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// The GPT type by which it is found.
    #[serde(rename = "type")]
    pub kind: String,
    /// Its new name.
    pub name: String,
    /// Its new id: half of the root hash.
    pub id: String,
}

/// How the boot loader starts a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The kernel image, as its part has it.
    pub image: String,
    /// The arguments that are in that image: those of a config are added to them.
    pub arguments: String,
}

impl Manifest {
    /// Of a release file, whole and of a kind that this agent can install.
    pub fn read(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
            product: String,
            version: Version,
        }
        let head: Head = serde_json::from_slice(bytes)
            .map_err(|e| format!("the release's manifest cannot be read: {e}"))?;
        if head.product != PRODUCT {
            return Err(format!(
                "it is a release of {}, not of {PRODUCT}",
                head.product
            ));
        }
        if head.format != FORMAT {
            return Err(format!(
                "release {} has format {}, and this machine's agent knows {FORMAT}: go over to a release in between first",
                head.version, head.format
            ));
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(|e| {
            format!(
                "the manifest of release {} cannot be read: {e}",
                head.version
            )
        })?;
        manifest
            .check()
            .map_err(|why| format!("release {} is damaged: {why}", head.version))?;
        Ok(manifest)
    }

    /// Its minors.
    pub fn has(&self) -> Has {
        let minors = |older: &[String], newest| {
            older
                .iter()
                .chain([newest])
                .filter_map(|one| minor_of(one))
                .collect()
        };
        Has {
            kubernetes: minors(&self.older_kubernetes, &self.kubernetes),
            etcd: minors(&self.older_etcd, &self.etcd),
        }
    }

    fn check(&self) -> Result<(), String> {
        if self.architecture != ARCHITECTURE {
            return Err(format!(
                "it is for {}, not for {ARCHITECTURE}",
                self.architecture
            ));
        }
        // A machine that kept such a release would refuse every later one below that floor.
        if self.floor > self.version {
            return Err(format!(
                "its version floor {} is above its own version {}",
                self.floor, self.version
            ));
        }
        for part in &self.parts {
            let hexadecimal = |text: &str| {
                text.bytes()
                    .all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
            };
            if part.sha256.len() != 64 || !hexadecimal(&part.sha256) || part.bytes == 0 {
                return Err(format!("{} has no digest or no length", part.name));
            }
            let plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
            if part.name.is_empty() || part.name.starts_with('.') || !part.name.chars().all(plain) {
                return Err(format!("{:?} is no name for a part", part.name));
            }
            match &part.to {
                Place::Partition(to) => {
                    let id = |text: &str| {
                        text.len() == 36 && hexadecimal(&text.to_ascii_lowercase().replace('-', ""))
                    };
                    if !id(&to.id)
                        || !id(&to.kind)
                        || to.name.len() > NAME
                        || !to.name.chars().all(plain)
                    {
                        return Err(format!("{} names no partition", part.name));
                    }
                }
                Place::File(path) => {
                    let steps = path.split('/').all(|step| {
                        !step.is_empty() && !step.starts_with('.') && step.chars().all(plain)
                    });
                    if !path.starts_with(IMAGES) || !steps {
                        return Err(format!(
                            "{} has no place on the boot loader's partition",
                            part.name
                        ));
                    }
                }
            }
        }
        let mut names: Vec<_> = self.parts.iter().map(|part| &part.name).collect();
        names.sort();
        names.dedup();
        if names.len() != self.parts.len() || self.partitions().count() == 0 {
            return Err("parts are missing, or there twice".to_owned());
        }
        let starts =
            |part: &Part| matches!(&part.to, Place::File(path) if *path == self.start.image);
        let one_line = !self.start.arguments.contains(|c: char| c.is_control());
        if self.parts.iter().any(starts) && one_line {
            Ok(())
        } else {
            Err("it does not say how it is started".to_owned())
        }
    }

    /// What goes to partitions.
    pub fn partitions(&self) -> impl Iterator<Item = (&Part, &Partition)> {
        self.parts.iter().filter_map(|part| match &part.to {
            Place::Partition(to) => Some((part, to)),
            Place::File(_) => None,
        })
    }

    /// What goes to the boot loader's partition.
    pub fn files(&self) -> impl Iterator<Item = (&Part, &str)> {
        self.parts.iter().filter_map(|part| match &part.to {
            Place::File(path) => Some((part, path.as_str())),
            Place::Partition(_) => None,
        })
    }

    /// All of it, in bytes.
    pub fn bytes(&self) -> u64 {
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

    pub fn read(value: &Value) -> Result<Manifest, String> {
        Manifest::read(value.to_string().as_bytes())
    }

    #[test]
    fn a_later_release_may_say_more_and_one_of_another_format_is_refused_by_its_number() {
        let mut value = sample();
        value["colour"] = json!("green");
        value["parts"][0]["colour"] = json!(["red"]);
        let manifest = read(&value).unwrap();
        assert_eq!(manifest.version.to_string(), "1.2.0");
        assert_eq!(
            (manifest.partitions().count(), manifest.files().count()),
            (2, 1)
        );
        assert_eq!(manifest.bytes(), 3 * 4096);
        let again = serde_json::to_value(&manifest).unwrap();
        assert_eq!(again, sample(), "it is written as it was read");

        value["format"] = json!(2);
        value["parts"] = json!({ "of": "another kind" });
        let why = read(&value).unwrap_err();
        assert!(
            why.contains("format 2") && why.contains("in between"),
            "{why}"
        );
    }

    #[test]
    fn what_would_write_elsewhere_is_refused() {
        let refused = |path: &str, wrong: Value| {
            let mut value = sample();
            *value.pointer_mut(path).unwrap() = wrong;
            read(&value).unwrap_err()
        };
        for (path, wrong, told) in [
            ("/product", json!("other"), "release of other"),
            ("/architecture", json!("arm64"), "for arm64"),
            ("/version", json!("d025f1"), "three numbers"),
            ("/floor", json!("12.0.0"), "above its own version"),
            ("/parts/0/sha256", json!("0a"), "no digest"),
            ("/parts/0/bytes", json!(0), "no length"),
            ("/parts/0/name", json!("../usr"), "no name"),
            ("/parts/1/name", json!("usr"), "twice"),
            (
                "/parts/0/to/partition/name",
                json!("x".repeat(37)),
                "no partition",
            ),
            ("/parts/0/to/partition/id", json!("x"), "no partition"),
            ("/parts/2/to/file", json!("EFI/../../etc"), "no place"),
            ("/parts/2/to/file", json!("loader/loader.conf"), "no place"),
            (
                "/start/image",
                json!("EFI/BOOT/BOOTX64.EFI"),
                "how it is started",
            ),
            (
                "/start/arguments",
                json!("a\nefi /other"),
                "how it is started",
            ),
        ] {
            let why = refused(path, wrong);
            assert!(why.contains(told), "{path}: {why}");
        }
        assert!(Manifest::read(b"not json").is_err());
    }
}
