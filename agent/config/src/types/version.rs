use std::fmt;
use std::str::FromStr;

use crate::problem::Fault;

/// A Kubernetes version this build knows how to run: v1.20 to v1.37, any patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KubernetesVersion {
    major: u16,
    minor: u16,
    patch: u16,
}

impl KubernetesVersion {
    /// The oldest minor version (1.20) that can be rendered.
    pub const OLDEST_MINOR: u16 = 20;
    /// The newest minor version (1.37) that can be rendered.
    pub const NEWEST_MINOR: u16 = 37;
    /// The oldest minor version that is supported: the newest three are, as by Kubernetes itself.
    pub const OLDEST_SUPPORTED_MINOR: u16 = Self::NEWEST_MINOR - 2;
    /// The newest supported release: the image's, and the default wherever a version may be left out.
    pub const NEWEST: Self = Self {
        major: 1,
        minor: Self::NEWEST_MINOR,
        patch: 3,
    };

    /// Of a minor alone, such as `v1.37`: the newest patch that this build knows of it.
    #[must_use]
    pub fn of_minor(text: &str) -> Option<Self> {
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

    /// The minor alone, as a config may say it: `v1.37`.
    #[must_use]
    pub fn minor_alone(self) -> String {
        format!("v{}.{}", self.major, self.minor)
    }

    /// The versions that can be rendered, in words.
    pub(crate) fn known() -> String {
        format!("v1.{} to v1.{}", Self::OLDEST_MINOR, Self::NEWEST_MINOR)
    }

    /// The first number; always 1.
    #[must_use]
    pub fn major(self) -> u16 {
        self.major
    }

    /// The second number, 20 to 37.
    #[must_use]
    pub fn minor(self) -> u16 {
        self.minor
    }

    /// The third number.
    #[must_use]
    pub fn patch(self) -> u16 {
        self.patch
    }

    /// Whether this is 1.`minor` or newer: the question every version gate asks.
    #[must_use]
    pub fn at_least(self, minor: u16) -> bool {
        self.minor >= minor
    }
}

impl FromStr for KubernetesVersion {
    type Err = Fault;

    fn from_str(text: &str) -> Result<Self, Fault> {
        let shape =
            || Fault::new("is not a version").hint(format!("write it like {}", Self::NEWEST));
        let numbers = text.strip_prefix('v').unwrap_or(text);
        // A suffix such as -rc.1 names a build nobody runs for long; gates by minor would be wrong.
        let parts: Vec<&str> = numbers.split('.').collect();
        let [major, minor, patch] = parts.as_slice() else {
            return Err(shape());
        };
        let number = |part: &str| -> Result<u16, Fault> {
            let plain = part.bytes().all(|byte| byte.is_ascii_digit());
            if !plain || part.is_empty() || (part.len() > 1 && part.starts_with('0')) {
                return Err(shape());
            }
            part.parse().map_err(|_| shape())
        };
        let version = Self {
            major: number(major)?,
            minor: number(minor)?,
            patch: number(patch)?,
        };
        if !text.starts_with('v') {
            return Err(Fault::new("lacks its v").hint(format!("write v{numbers}")));
        }
        let known = Self::OLDEST_MINOR..=Self::NEWEST_MINOR;
        if version.major != 1 || !known.contains(&version.minor) {
            return Err(
                Fault::new(format!("{version} is not a version this build knows"))
                    .hint(format!("{} are known", Self::known())),
            );
        }
        Ok(version)
    }
}

impl fmt::Display for KubernetesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}.{}.{}", self.major, self.minor, self.patch)
    }
}
