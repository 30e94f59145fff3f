//! The version number of an OS release.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An OS version of the form `major.minor.patch`, which increases with every release. A build
/// without a version is 0.0.0.
///
/// The boot loader compares versions. They also appear in partition names, which have space for 25
/// characters of version.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(try_from = "String", into = "String")]
pub struct OsVersion([u32; 3]);

/// The largest value of one version component. Three seven-digit numbers and two dots still fit in
/// a partition name.
const MAX_COMPONENT: u32 = 9_999_999;

impl FromStr for OsVersion {
    type Err = ParseOsVersionError;

    fn from_str(text: &str) -> Result<Self, ParseOsVersionError> {
        let invalid = || ParseOsVersionError {
            text: text.to_owned(),
        };
        let mut numbers = [0; 3];
        let mut parts = text.strip_prefix('v').unwrap_or(text).split('.');
        for number in &mut numbers {
            let part = parts.next().ok_or_else(invalid)?;
            let is_numeric = part.bytes().all(|byte| byte.is_ascii_digit());
            if !is_numeric || (part.len() > 1 && part.starts_with('0')) {
                return Err(invalid());
            }
            *number = part.parse().map_err(|_| invalid())?;
        }
        let fits = numbers.iter().all(|number| *number <= MAX_COMPONENT);
        match parts.next() {
            None if fits => Ok(Self(numbers)),
            _ => Err(invalid()),
        }
    }
}

impl TryFrom<String> for OsVersion {
    type Error = ParseOsVersionError;

    fn try_from(text: String) -> Result<Self, ParseOsVersionError> {
        text.parse()
    }
}

impl From<OsVersion> for String {
    fn from(version: OsVersion) -> Self {
        version.to_string()
    }
}

impl fmt::Display for OsVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self([major, minor, patch]) = self;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// The text is not an [`OsVersion`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid OS version: expected three numbers, such as 1.2.0")]
pub struct ParseOsVersionError {
    text: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_numerically_and_malformed_versions_are_rejected() {
        let version = |text: &str| text.parse::<OsVersion>().unwrap();
        assert!(version("0.10.0") > version("0.9.9"));
        assert!(version("v1.0.0") > version("0.99.99"));
        assert_eq!(OsVersion::default(), version("0.0.0"));
        let longest = version("9999999.9999999.9999999").to_string();
        assert!("usr-verity-".len() + longest.len() <= 36, "{longest}");
        for text in [
            "",
            "1",
            "1.2",
            "1.2.3.4",
            "1.2.x",
            "1.2.03",
            "1.2.10000000",
            "1..2",
            "-1.0.0",
            "1.2.3-rc1",
            "d025f1",
        ] {
            let error = text.parse::<OsVersion>().unwrap_err().to_string();
            assert!(error.contains("1.2.0"), "{error}");
        }
    }
}
