//! The CPU architectures that the OS is built for, and their names.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::problem::ValueError;

/// The prefix of the entry in an agent's list of features that names the machine's architecture.
const FEATURE_PREFIX: &str = "architecture=";

/// The CPU architecture of a machine, an image, a release or an extension.
///
/// The default is x86-64, because agents and files from before arm64 support state no architecture.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Architecture {
    /// 64-bit Intel and AMD processors.
    #[default]
    #[serde(rename = "x86-64")]
    X86_64,
    /// 64-bit Arm processors.
    #[serde(rename = "arm64")]
    Arm64,
}

impl Architecture {
    /// All supported architectures.
    pub const ALL: [Self; 2] = [Self::X86_64, Self::Arm64];

    /// The architecture that this program was compiled for.
    pub const NATIVE: Self = if cfg!(target_arch = "aarch64") {
        Self::Arm64
    } else {
        Self::X86_64
    };

    /// Returns the name in manifests, cluster files and messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86-64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the name that `uname -m` prints. QEMU's programs and a release's files carry this name.
    #[must_use]
    pub const fn uname(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    /// Returns the name that Go, Kubernetes and container images use.
    #[must_use]
    pub const fn go_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the name of the directory below `/usr/lib` that contains the shared libraries.
    #[must_use]
    pub const fn triplet(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64-linux-gnu",
            Self::Arm64 => "aarch64-linux-gnu",
        }
    }

    /// Returns the file name of the dynamic loader, which is among the shared libraries.
    #[must_use]
    pub const fn dynamic_loader(self) -> &'static str {
        match self {
            Self::X86_64 => "ld-linux-x86-64.so.2",
            Self::Arm64 => "ld-linux-aarch64.so.1",
        }
    }

    /// Returns the name of the file in `EFI/BOOT` that UEFI firmware starts.
    #[must_use]
    pub const fn boot_loader_file(self) -> &'static str {
        match self {
            Self::X86_64 => "BOOTX64.EFI",
            Self::Arm64 => "BOOTAA64.EFI",
        }
    }

    /// Returns the entry with which an agent reports this architecture in its list of features.
    #[must_use]
    pub fn to_feature(self) -> String {
        format!("{FEATURE_PREFIX}{self}")
    }

    /// Returns the architecture in an agent's list of features.
    #[must_use]
    pub fn from_features(features: &[String]) -> Self {
        let mut names = features
            .iter()
            .filter_map(|feature| feature.strip_prefix(FEATURE_PREFIX));
        names.find_map(|name| name.parse().ok()).unwrap_or_default()
    }

    /// Returns why this machine refuses a file that is built for `built_for`, if it does. `kind` is
    /// "release" or "extension".
    #[must_use]
    pub fn describe_mismatch(self, kind: &str, built_for: Self) -> Option<String> {
        (self != built_for).then(|| {
            format!(
                "the {kind} is built for CPU architecture {built_for}, but this machine is \
                 {self}: use the {kind} for {self}"
            )
        })
    }

    /// Joins architectures for a message, as in "x86-64 and arm64".
    #[must_use]
    pub fn join(architectures: impl IntoIterator<Item = Self>) -> String {
        let names: Vec<_> = architectures.into_iter().map(Self::name).collect();
        names.join(" and ")
    }
}

impl fmt::Display for Architecture {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl FromStr for Architecture {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        if let Some(known) = Self::ALL.into_iter().find(|known| known.name() == text) {
            return Ok(known);
        }
        let lower = text.to_ascii_lowercase();
        let meant = Self::ALL
            .into_iter()
            .find(|known| [known.name(), known.uname(), known.go_name()].contains(&&*lower));
        let hint = match meant {
            Some(known) => format!("write {known}"),
            None => "use x86-64 or arm64".to_owned(),
        };
        Err(ValueError::new("unknown CPU architecture").with_hint(hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_the_table_that_the_image_is_built_from() {
        let table = include_str!("../../../../image/architectures.tsv");
        let row = |name: &str| -> Vec<String> {
            let line = table
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix('\t'));
            line.unwrap().split('\t').map(str::to_owned).collect()
        };
        assert_eq!(row("name"), Architecture::ALL.map(Architecture::name));
        assert_eq!(row("uname"), Architecture::ALL.map(Architecture::uname));
        assert_eq!(row("go"), Architecture::ALL.map(Architecture::go_name));
        assert_eq!(row("triplet"), Architecture::ALL.map(Architecture::triplet));
        assert_eq!(
            row("dynamic_loader"),
            Architecture::ALL.map(Architecture::dynamic_loader)
        );
        let loaders = row("efi")
            .into_iter()
            .map(|name| format!("BOOT{}.EFI", name.to_uppercase()));
        assert_eq!(
            loaders.collect::<Vec<_>>(),
            Architecture::ALL.map(Architecture::boot_loader_file)
        );
    }

    #[test]
    fn architecture_survives_json_and_features_and_an_older_agent_is_x86_64() {
        for architecture in Architecture::ALL {
            assert_eq!(
                serde_json::to_value(architecture).unwrap(),
                architecture.name()
            );
            let features = ["sealed-rollouts".to_owned(), architecture.to_feature()];
            assert_eq!(Architecture::from_features(&features), architecture);
            assert_eq!(
                Architecture::from_features(&features[..1]),
                Architecture::X86_64
            );
        }
    }

    #[test]
    fn other_names_of_an_architecture_are_refused_with_the_right_name() {
        assert_eq!(
            "arm64".parse::<Architecture>().unwrap(),
            Architecture::Arm64
        );
        for (text, hint) in [
            ("amd64", "write x86-64"),
            ("x86_64", "write x86-64"),
            ("AArch64", "write arm64"),
            ("riscv64", "use x86-64 or arm64"),
        ] {
            let error = text.parse::<Architecture>().unwrap_err();
            assert!(format!("{error:?}").contains(hint), "{text}: {error:?}");
        }
    }
}
