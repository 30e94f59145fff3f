//! Parses Kubernetes versions and defines the supported range.

use std::fmt;
use std::str::FromStr;

use crate::problem::ValueError;

/// A Kubernetes version that this build can generate configuration for: any patch release of v1.20
/// to v1.37.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KubernetesVersion {
    major: u16,
    minor: u16,
    patch: u16,
}

impl KubernetesVersion {
    /// The oldest Kubernetes minor version (1.20) that this build can generate configuration for.
    pub const OLDEST_ACCEPTED_MINOR: u16 = 20;
    /// The newest Kubernetes minor version (1.37) that this build can generate configuration for.
    pub const NEWEST_MINOR: u16 = 37;
    /// The oldest supported minor version. Like upstream Kubernetes, this project supports the
    /// newest three.
    pub const OLDEST_SUPPORTED_MINOR: u16 = Self::NEWEST_MINOR - 2;
    /// The newest supported Kubernetes release. It is bundled in the OS image and is the default if
    /// no version is specified.
    pub const NEWEST: Self = Self {
        major: 1,
        minor: Self::NEWEST_MINOR,
        patch: 4,
    };

    /// Parses a version without a patch number, such as `v1.37`. The patch number is that of
    /// [`Self::NEWEST`] for the newest minor version, and 0 otherwise.
    #[must_use]
    pub fn parse_without_patch(text: &str) -> Option<Self> {
        let minor = text.strip_prefix("v1.")?;
        if minor.is_empty() || !minor.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let patch = if minor == Self::NEWEST_MINOR.to_string() {
            Self::NEWEST.patch
        } else {
            0
        };
        format!("v1.{minor}.{patch}").parse().ok()
    }

    /// Formats the version without the patch number, such as `v1.37`.
    #[must_use]
    pub fn to_minor_string(self) -> String {
        format!("v{}.{}", self.major, self.minor)
    }

    /// Returns the range of accepted versions as text for messages.
    pub(crate) fn accepted_range_text() -> String {
        format!(
            "v1.{} to v1.{}",
            Self::OLDEST_ACCEPTED_MINOR,
            Self::NEWEST_MINOR
        )
    }

    /// Returns the major version, which is always 1.
    #[must_use]
    pub fn major(self) -> u16 {
        self.major
    }

    /// Returns the minor version, from 20 to 37.
    #[must_use]
    pub fn minor(self) -> u16 {
        self.minor
    }

    #[must_use]
    pub fn patch(self) -> u16 {
        self.patch
    }

    /// Whether this version is 1.`minor` or newer. Version-dependent behavior uses this check.
    #[must_use]
    pub fn is_at_least_minor(self, minor: u16) -> bool {
        self.minor >= minor
    }
}

impl FromStr for KubernetesVersion {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let format_error = || {
            ValueError::new("is not a valid Kubernetes version").with_hint(format!(
                "write a Kubernetes version such as {}",
                Self::NEWEST
            ))
        };
        let numbers = text.strip_prefix('v').unwrap_or(text);
        // Suffixes such as `-rc.1` are rejected: pre-releases are short-lived, and checks by minor
        // version would be wrong for them.
        let parts: Vec<&str> = numbers.split('.').collect();
        let [major, minor, patch] = parts.as_slice() else {
            return Err(format_error());
        };
        let number = |part: &str| -> Result<u16, ValueError> {
            let plain = part.bytes().all(|byte| byte.is_ascii_digit());
            if !plain || part.is_empty() || (part.len() > 1 && part.starts_with('0')) {
                return Err(format_error());
            }
            part.parse().map_err(|_| format_error())
        };
        let version = Self {
            major: number(major)?,
            minor: number(minor)?,
            patch: number(patch)?,
        };
        if !text.starts_with('v') {
            return Err(ValueError::new("the Kubernetes version must start with v")
                .with_hint(format!("write v{numbers}")));
        }
        let known = Self::OLDEST_ACCEPTED_MINOR..=Self::NEWEST_MINOR;
        if version.major != 1 || !known.contains(&version.minor) {
            return Err(ValueError::new(format!(
                "Kubernetes {version} is not supported by this build"
            ))
            .with_hint(format!(
                "use a version from {}",
                Self::accepted_range_text()
            )));
        }
        Ok(version)
    }
}

impl fmt::Display for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}.{}.{}", self.major, self.minor, self.patch)
    }
}
