//! The Kubernetes and etcd versions that an OS image or release bundles.

use machine_config::KubernetesVersion;

use super::{Part, Raise};
use crate::render::EMBEDDED_ETCD;

/// Returns the minor number of a version such as `v1.37.3`, `3.7` or `v3.7.4`. It also works for
/// versions that this agent does not know.
pub fn minor_of(version: &str) -> Option<u16> {
    version.split('.').nth(1)?.parse().ok()
}

/// The minor versions of Kubernetes and etcd that an OS image or release bundles.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Has {
    /// The bundled Kubernetes minor versions, such as 37 for v1.37.
    pub kubernetes: Vec<u16>,
    /// The bundled etcd minor versions, such as 7 for 3.7.
    pub etcd: Vec<u16>,
}

impl Has {
    /// Returns the bundled minor versions for a component.
    pub fn of(&self, part: Part) -> &[u16] {
        match part {
            Part::Etcd => &self.etcd,
            _ => &self.kubernetes,
        }
    }

    /// If the target version is not bundled, lists the versions that are, such as "etcd 3.6, 3.7".
    /// Returns `None` if the target is bundled.
    pub fn lacks(&self, raise: Raise) -> Option<String> {
        let mut all = self.of(raise.part).to_vec();
        all.sort_unstable();
        let shown: Vec<_> = all.iter().map(|minor| raise.part.version(*minor)).collect();
        (!all.contains(&raise.minor))
            .then(|| format!("{} {}", raise.part.program(), shown.join(", ")))
    }
}

/// The Kubernetes and etcd versions in an OS image, as listed in its os-release file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The newest Kubernetes version in the image.
    pub kubernetes: KubernetesVersion,
    older: Vec<KubernetesVersion>,
    pub(super) etcd: u16,
    older_etcd: Vec<u16>,
}

impl From<KubernetesVersion> for Image {
    fn from(kubernetes: KubernetesVersion) -> Self {
        Self {
            kubernetes,
            older: Vec::new(),
            etcd: EMBEDDED_ETCD,
            older_etcd: Vec::new(),
        }
    }
}

impl Image {
    /// Parses the image's os-release file, which lists the newest versions first. Returns `None` if
    /// the file does not list the versions.
    pub fn read(os_release: &str) -> Option<Self> {
        let words = |key: &str| {
            let line = os_release.lines().find_map(|line| line.strip_prefix(key));
            line.map(|line| line.trim_matches('"').split(' '))
        };
        let mut kubernetes = words("MACHINED_KUBERNETES=")?.filter_map(|word| word.parse().ok());
        let mut etcd = words("MACHINED_ETCD=")?.filter_map(minor_of);
        Some(Self {
            kubernetes: kubernetes.next()?,
            older: kubernetes.collect(),
            etcd: etcd.next()?,
            older_etcd: etcd.collect(),
        })
    }

    fn all(&self) -> impl Iterator<Item = KubernetesVersion> {
        self.older.iter().copied().chain([self.kubernetes])
    }

    /// Returns all minor versions of Kubernetes and etcd in the image.
    pub fn has(&self) -> Has {
        Has {
            kubernetes: self.all().map(KubernetesVersion::minor).collect(),
            etcd: self.older_etcd.iter().copied().chain([self.etcd]).collect(),
        }
    }

    /// Returns the oldest bundled Kubernetes version of at least this minor version, or the newest
    /// if there is none.
    pub(super) fn at_least(&self, minor: u16) -> KubernetesVersion {
        self.all()
            .filter(|one| one.minor() >= minor)
            .min()
            .unwrap_or(self.kubernetes)
    }

    /// Returns the newest bundled Kubernetes version of at most this minor version, or the oldest
    /// if there is none.
    pub(super) fn at_most(&self, minor: u16) -> KubernetesVersion {
        self.all()
            .filter(|one| one.minor() <= minor)
            .max()
            .unwrap_or_else(|| self.at_least(0))
    }

    /// Returns the oldest bundled etcd minor version that is at least `minor`, or the newest if
    /// there is none.
    pub(super) fn etcd_at_least(&self, minor: u16) -> u16 {
        self.older_etcd
            .iter()
            .copied()
            .filter(|one| *one >= minor)
            .min()
            .unwrap_or(self.etcd)
    }
}
