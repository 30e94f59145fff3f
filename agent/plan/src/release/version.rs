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
pub struct Version([u32; 3]);

/// The largest value of one version component. Three seven-digit numbers and two dots still fit in
/// a partition name.
const GREATEST: u32 = 9_999_999;

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is not a valid version: expected three numbers, such as 1.2.0");
        let mut numbers = [0; 3];
        let mut parts = text.strip_prefix('v').unwrap_or(text).split('.');
        for number in &mut numbers {
            let part = parts.next().ok_or_else(wrong)?;
            let plain = part.bytes().all(|byte| byte.is_ascii_digit());
            if !plain || (part.len() > 1 && part.starts_with('0')) {
                return Err(wrong());
            }
            *number = part.parse().map_err(|_| wrong())?;
        }
        let fits = numbers.iter().all(|number| *number <= GREATEST);
        match parts.next() {
            None if fits => Ok(Self(numbers)),
            _ => Err(wrong()),
        }
    }
}

impl TryFrom<String> for Version {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Version> for String {
    fn from(version: Version) -> Self {
        version.to_string()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self([major, minor, patch]) = self;
        write!(f, "{major}.{minor}.{patch}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_ordered_by_their_numbers() {
        let version = |text: &str| text.parse::<Version>().unwrap();
        assert!(version("0.10.0") > version("0.9.9"));
        assert!(version("v1.0.0") > version("0.99.99"));
        assert_eq!(Version::default(), version("0.0.0"));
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
            let why = text.parse::<Version>().unwrap_err();
            assert!(why.contains("1.2.0"), "{why}");
        }
    }
}
