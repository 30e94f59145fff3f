//! The components that have their own minor version, and the rules for upgrading one of them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use machine_config::{ComponentImageSource, EtcdRunAs, MachineConfig, Role};
use serde::{Deserialize, Serialize};

use super::BundledMinorVersions;

/// A cluster component whose minor version is upgraded separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VersionedComponent {
    /// The machine's etcd member.
    Etcd,
    /// The machine's API server.
    ApiServer,
    /// The controller manager and the scheduler. The objects that the agent applies to the cluster
    /// follow their version.
    Controllers,
    /// The kubelet and kube-proxy.
    Kubelet,
}

impl VersionedComponent {
    /// All components, in upgrade order.
    pub const ALL: [Self; 4] = [
        Self::Etcd,
        Self::ApiServer,
        Self::Controllers,
        Self::Kubelet,
    ];

    /// Returns the component's name in the machine API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ApiServer => "api-server",
            Self::Controllers => "controllers",
            Self::Kubelet => "kubelet",
        }
    }

    /// Returns the project whose version numbers the component uses: "etcd" or "Kubernetes".
    pub const fn project_name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            _ => "Kubernetes",
        }
    }

    /// Formats a minor version of this component, such as "3.7" or "v1.37".
    pub fn format_version(self, minor: u16) -> String {
        match self {
            Self::Etcd => format!("3.{minor}"),
            _ => format!("v1.{minor}"),
        }
    }

    /// Parses a version such as "v1.37" or "3.7" into its minor number. The leading "v" is
    /// optional.
    pub fn parse_minor(self, text: &str) -> Result<u16, ParseMinorVersionError> {
        let (major, example) = if self == Self::Etcd {
            ("3.", "3.7")
        } else {
            ("1.", "v1.37")
        };
        let minor = text.strip_prefix('v').unwrap_or(text).strip_prefix(major);
        minor
            .and_then(|minor| minor.parse::<u8>().ok().map(u16::from))
            .ok_or_else(|| ParseMinorVersionError {
                project: self.project_name(),
                example,
            })
    }

    /// Whether machines with this role can run the component.
    pub const fn runs_on_role(self, role: Role) -> bool {
        match self {
            Self::Etcd => !matches!(role, Role::Worker),
            Self::ApiServer | Self::Controllers => matches!(role, Role::ControlPlane),
            Self::Kubelet => !matches!(role, Role::Etcd),
        }
    }

    /// Returns the minor version of this component that a machine with this config should run.
    /// Returns `None` if there is nothing to upgrade: the machine lacks the component, or etcd
    /// comes from a registry and follows the config.
    pub fn desired_minor(self, config: &MachineConfig) -> Option<u16> {
        let versions = config
            .running_component_versions()
            .filter(|_| self.runs_on_role(config.role()))?;
        match self {
            Self::Etcd => (config.has_etcd_member() && self.runs_from_os_image(config))
                .then_some(versions.etcd),
            Self::ApiServer => Some(versions.api_server.minor()),
            Self::Controllers => Some(versions.controllers.minor()),
            Self::Kubelet => Some(versions.kubelet.minor()),
        }
    }

    /// Whether the component's binary comes from the OS image instead of a registry.
    pub fn runs_from_os_image(self, config: &MachineConfig) -> bool {
        self == Self::Kubelet
            || *config.control_plane_image_source() == ComponentImageSource::Embedded
            || (self == Self::Etcd && config.etcd_run_as() == EtcdRunAs::Unit)
    }
}

impl FromStr for VersionedComponent {
    type Err = UnknownComponentError;

    fn from_str(name: &str) -> Result<Self, UnknownComponentError> {
        let found = Self::ALL
            .into_iter()
            .find(|component| component.as_str() == name);
        found.ok_or(UnknownComponentError)
    }
}

/// An upgrade of one component to a target minor version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinorUpgrade {
    /// The component to upgrade.
    pub part: VersionedComponent,
    /// The target minor version.
    pub minor: u16,
}

impl MinorUpgrade {
    /// Whether the upgrade changes stored data, and therefore needs an etcd backup first.
    pub const fn needs_backup(self) -> bool {
        matches!(
            self.part,
            VersionedComponent::Etcd | VersionedComponent::ApiServer
        )
    }

    /// Returns why a machine with this config and these bundled versions cannot make the upgrade
    /// now, or `None` if it can.
    pub fn refusal(self, config: &MachineConfig, bundled: &BundledMinorVersions) -> Option<String> {
        let current = self.part.desired_minor(config)?;
        if let Some(refusal) = self.takeover_refusal(config) {
            return Some(refusal);
        }
        let api_server = VersionedComponent::ApiServer
            .desired_minor(config)
            .filter(|own| *own < self.minor);
        match (
            self.part,
            bundled.describe_alternatives_if_not_bundled(self),
        ) {
            (_, Some(others)) => Some(format!(
                "the machine's OS image bundles {others}, but not {}",
                self.part.format_version(self.minor)
            )),
            (VersionedComponent::Controllers | VersionedComponent::Kubelet, _)
                if api_server.is_some() =>
            {
                Some(format!(
                    "after the upgrade, {self} would be newer than the machine's API server, which is not allowed"
                ))
            }
            (VersionedComponent::Etcd | VersionedComponent::ApiServer, _)
                if self.minor > current + 1 =>
            {
                Some(format!(
                    "upgrading to {self} would skip {}, and minor versions cannot be skipped",
                    self.part.format_version(current + 1)
                ))
            }
            _ => None,
        }
    }

    /// Refuses the upgrade during a takeover, because the old machines would not be upgraded too.
    pub fn takeover_refusal(self, config: &MachineConfig) -> Option<String> {
        config.takeover().map(|_| {
            format!(
                "cannot upgrade to {self} during a takeover: retire the old machines and remove \
                 cluster.takeover first"
            )
        })
    }
}

impl fmt::Display for MinorUpgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.part {
            VersionedComponent::ApiServer => "kube-apiserver",
            other => other.as_str(),
        };
        write!(f, "{name} {}", self.part.format_version(self.minor))
    }
}

/// The minor versions that a machine reports: those in its image and those that its components run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MinorVersionStatus {
    /// The minor versions that the machine's OS image bundles.
    pub bundled: BundledMinorVersions,
    /// The versions of each component that the machine runs.
    pub components: BTreeMap<VersionedComponent, DesiredAndRunningMinor>,
    /// The reason why the machine rolled back its last minor version upgrade, if it did.
    pub rollback_reason: Option<String>,
}

/// The desired and the running minor version of one component.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DesiredAndRunningMinor {
    /// The minor version that the component should run.
    pub desired: u16,
    /// The minor version that the running component reports, or `None` if it is not responding.
    pub reported: Option<u16>,
}

/// The text is not a minor version of the component's project.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a minor version of {project} without a patch number, such as {example}: the release determines the patch version"
)]
pub struct ParseMinorVersionError {
    project: &'static str,
    example: &'static str,
}

/// The text is not the name of a [`VersionedComponent`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown component for a minor version upgrade: expected etcd, api-server, controllers or kubelet"
)]
pub struct UnknownComponentError;
