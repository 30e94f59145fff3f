//! What an image, or a release, has of Kubernetes and etcd.

use machine_config::KubernetesVersion;

use super::{Part, Raise};
use crate::render::EMBEDDED_ETCD;

/// The second number of `v1.37.3`, `3.7` or `v3.7.4`, also of a version that this agent has not heard of.
pub fn minor_of(version: &str) -> Option<u16> {
    version.split('.').nth(1)?.parse().ok()
}

/// Minors alone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Has {
    /// Of Kubernetes 1.
    pub kubernetes: Vec<u16>,
    /// Of etcd 3.
    pub etcd: Vec<u16>,
}

impl Has {
    /// Those of a part's program.
    pub fn of(&self, part: Part) -> &[u16] {
        match part {
            Part::Etcd => &self.etcd,
            _ => &self.kubernetes,
        }
    }

    /// What it has in place of this one, for a sentence; none where it has it.
    pub fn lacks(&self, raise: Raise) -> Option<String> {
        let mut all = self.of(raise.part).to_vec();
        all.sort_unstable();
        let shown: Vec<_> = all.iter().map(|minor| raise.part.version(*minor)).collect();
        (!all.contains(&raise.minor))
            .then(|| format!("{} {}", raise.part.program(), shown.join(", ")))
    }
}

/// The programs of a system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The newest.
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
    /// By its os-release, which names the newest first. None where that does not say.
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

    /// Its minors.
    pub fn has(&self) -> Has {
        Has {
            kubernetes: self.all().map(KubernetesVersion::minor).collect(),
            etcd: self.older_etcd.iter().copied().chain([self.etcd]).collect(),
        }
    }

    /// This minor; without it the next that there is, or the newest.
    pub(super) fn at_least(&self, minor: u16) -> KubernetesVersion {
        self.all()
            .filter(|one| one.minor() >= minor)
            .min()
            .unwrap_or(self.kubernetes)
    }

    /// This minor; without it the last before it, or the oldest.
    pub(super) fn at_most(&self, minor: u16) -> KubernetesVersion {
        self.all()
            .filter(|one| one.minor() <= minor)
            .max()
            .unwrap_or_else(|| self.at_least(0))
    }

    /// The same as [`Image::at_least`], of etcd.
    pub(super) fn etcd_at_least(&self, minor: u16) -> u16 {
        self.older_etcd
            .iter()
            .copied()
            .filter(|one| *one >= minor)
            .min()
            .unwrap_or(self.etcd)
    }
}
