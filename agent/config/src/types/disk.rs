//! Disk selectors, disk sizes and data volumes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::pattern::glob_matches;
use crate::problem::ValueError;

/// Selects a disk by its properties. A disk must match every field that is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DiskSelector {
    /// The disk's serial number.
    pub serial: Option<String>,
    /// The disk's World Wide Name (WWN).
    pub wwn: Option<String>,
    /// The disk's model name. May contain the wildcards `*` and `?`.
    pub model: Option<String>,
    /// The disk's size, or a lower or upper limit for the size.
    pub size: Option<DiskSizeRange>,
    /// The path of the block device, or of a symlink to it.
    pub path: Option<String>,
}

impl DiskSelector {
    /// Whether the selector has a globally unique identifier: a serial number or a WWN.
    #[must_use]
    pub fn has_serial_or_wwn(&self) -> bool {
        self.serial.is_some() || self.wwn.is_some()
    }

    /// Whether `model` matches the selector's model pattern. Also true if the selector has no
    /// model.
    #[must_use]
    pub fn matches_model(&self, model: &str) -> bool {
        // Some disks pad the model name with spaces.
        let fits =
            |pattern: &String| glob_matches(pattern.trim().as_bytes(), model.trim().as_bytes());
        self.model.as_ref().is_none_or(fits)
    }

    /// Whether no field of the selector is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for DiskSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = self.size.as_ref().map(ToString::to_string);
        let fields = [
            ("serial", &self.serial),
            ("wwn", &self.wwn),
            ("model", &self.model),
            ("size", &size),
            ("path", &self.path),
        ];
        let fields = fields
            .into_iter()
            .filter_map(|(key, value)| Some((key, value.as_ref()?)));
        for (index, (key, value)) in fields.enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(f, "{comma}{key} {value}")?;
        }
        Ok(())
    }
}

/// An additional disk that holds one file system for data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataVolume {
    /// The name of the volume, which is also its GPT partition name.
    pub name: String,
    /// Selects the disk that holds the volume.
    pub disk: DiskSelector,
    /// The path at which the volume is mounted.
    pub mount_path: String,
    /// The size of the volume's partition in bytes. `None` uses the whole disk.
    pub bytes: Option<u64>,
    /// Whether existing data on the disk may be erased to create the volume.
    pub erase: bool,
}

/// Whether `name` is one of the partition names on the system disk, as defined in `image/disk.sh`
/// and `image/tree/usr/lib/repart.d`.
#[must_use]
pub fn is_system_partition(name: &str) -> bool {
    matches!(name, "esp" | "etcd" | "state" | "usr" | "_empty") || name.starts_with("usr-")
}

/// A disk size such as `480GB`, or a size limit such as `>= 1TB`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DiskSizeRange {
    text: String,
    /// The smallest matching disk size in bytes.
    least: u64,
    /// The largest matching disk size in bytes.
    most: u64,
}

/// An exact size matches within 1/100 of its value, because the size on a disk's label is rounded.
const SIZE_TOLERANCE_DIVISOR: u64 = 100;

const UNITS: [(&str, u64); 8] = [
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
    // The suffixes that Kubernetes uses.
    ("gi", 1 << 30),
    ("ti", 1 << 40),
];

impl DiskSizeRange {
    /// Returns the size in bytes, or `None` if this is a limit such as `>= 1TB`.
    #[must_use]
    pub fn exact_bytes(&self) -> Option<u64> {
        let bounded = self.text.starts_with(['<', '>']);
        (!bounded).then(|| self.least.midpoint(self.most))
    }

    /// Whether a disk of `bytes` bytes matches this size or limit.
    #[must_use]
    pub fn matches_size(&self, bytes: u64) -> bool {
        (self.least..=self.most).contains(&bytes)
    }
}

impl TryFrom<String> for DiskSizeRange {
    type Error = ValueError;

    fn try_from(text: String) -> Result<Self, ValueError> {
        text.parse()
    }
}

impl From<DiskSizeRange> for String {
    fn from(size: DiskSizeRange) -> Self {
        size.text
    }
}

impl FromStr for DiskSizeRange {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let invalid_size = || {
            ValueError::new("is not a valid disk size")
                .with_hint("write a size such as 480GB, 8GiB or \">= 1TB\"")
        };
        let rest = text.trim_start_matches(['<', '>', '=']);
        let operator = &text[..text.len() - rest.len()];
        let rest = rest.trim().to_ascii_lowercase();
        let digits = rest.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let unit = UNITS
            .iter()
            .find(|(unit, _)| *unit == &rest[digits.len()..]);
        let (_, unit) = unit.ok_or_else(invalid_size)?;
        let (whole, part) = digits
            .trim()
            .split_once('.')
            .unwrap_or((digits.trim(), "0"));
        let all_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        if !all_digits(whole) || !all_digits(part) || whole.len() > 6 || part.len() > 3 {
            return Err(invalid_size());
        }
        let number = |text: &str| text.parse::<u64>().map_err(|_| invalid_size());
        let scale = 10_u64.pow(u32::try_from(part.len()).map_err(|_| invalid_size())?);
        let bytes = number(whole)? * unit + number(part)? * unit / scale;
        let (min_bytes, max_bytes) = match operator {
            "" | "=" => (
                bytes - bytes / SIZE_TOLERANCE_DIVISOR,
                bytes + bytes / SIZE_TOLERANCE_DIVISOR,
            ),
            ">=" => (bytes, u64::MAX),
            ">" => (bytes + 1, u64::MAX),
            "<=" => (0, bytes),
            "<" => (0, bytes.saturating_sub(1)),
            _ => return Err(invalid_size()),
        };
        let text = text.to_owned();
        Ok(Self {
            text,
            least: min_bytes,
            most: max_bytes,
        })
    }
}

impl fmt::Display for DiskSizeRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_size_selector_matches_nominal_sizes_and_comparisons() {
        for (text, bytes, fits) in [
            ("480GB", 480_103_981_056, true),
            ("3.84TB", 3_840_755_982_336, true),
            ("1 TB", 1_000_204_886_016, true),
            ("1TB", 960_197_124_096, false),
            ("512gb", 512_110_190_592, true),
            ("100GiB", 107_374_182_400, true),
            (">= 480GB", 480_103_981_056, true),
            (">=500GB", 480_103_981_056, false),
            ("<1TB", 1_000_000_000_000, false),
            ("<= 1TB", 1_000_000_000_000, true),
        ] {
            assert_eq!(
                text.parse::<DiskSizeRange>().unwrap().matches_size(bytes),
                fits,
                "{text} {bytes}"
            );
        }
        for text in [
            "",
            "480",
            "GB",
            ">",
            "=> 1TB",
            "1,5TB",
            "-1TB",
            "1.TB",
            "9999999TB",
            "1PB",
            "1 T B",
            "½TB",
        ] {
            assert!(text.parse::<DiskSizeRange>().is_err(), "{text}");
        }
    }
}
