//! The components that have their own minor version, and the rules for upgrading one of them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use machine_config::{ComponentSource, EtcdRunAs, MachineConfig, Role};
use serde::{Deserialize, Serialize};

use super::Has;

/// A cluster component whose minor version is upgraded separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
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

impl Part {
    /// All components, in upgrade order.
    pub const ALL: [Self; 4] = [
        Self::Etcd,
        Self::ApiServer,
        Self::Controllers,
        Self::Kubelet,
    ];

    /// Returns the component's name in the machine API.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ApiServer => "api-server",
            Self::Controllers => "controllers",
            Self::Kubelet => "kubelet",
        }
    }

    /// Returns the project whose version numbers the component uses: "etcd" or "Kubernetes".
    pub const fn program(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            _ => "Kubernetes",
        }
    }

    /// Formats a minor version of this component, such as "3.7" or "v1.37".
    pub fn version(self, minor: u16) -> String {
        match self {
            Self::Etcd => format!("3.{minor}"),
            _ => format!("v1.{minor}"),
        }
    }

    /// Parses a version such as "v1.37" or "3.7" into its minor number. The leading "v" is
    /// optional.
    pub fn minor(self, text: &str) -> Result<u16, String> {
        let (major, example) = if self == Self::Etcd {
            ("3.", "3.7")
        } else {
            ("1.", "v1.37")
        };
        let minor = text.strip_prefix('v').unwrap_or(text).strip_prefix(major);
        minor
            .and_then(|minor| minor.parse::<u8>().ok().map(u16::from))
            .ok_or_else(|| {
                format!(
                    "expected a minor version of {} without a patch number, such as {example}: the release determines the patch version",
                    self.program()
                )
            })
    }

    /// Whether machines with this role can run the component.
    pub const fn is_of(self, role: Role) -> bool {
        match self {
            Self::Etcd => !matches!(role, Role::Worker),
            Self::ApiServer | Self::Controllers => matches!(role, Role::ControlPlane),
            Self::Kubelet => !matches!(role, Role::Etcd),
        }
    }

    /// Returns the minor version of this component that a machine with this config should run.
    /// Returns `None` if there is nothing to upgrade: the machine lacks the component, or etcd
    /// comes from a registry and follows the config.
    pub fn of(self, config: &MachineConfig) -> Option<u16> {
        let runs = config
            .image_versions()
            .filter(|_| self.is_of(config.role()))?;
        match self {
            Self::Etcd => {
                (config.has_etcd_member() && self.is_in_image(config)).then_some(runs.etcd)
            }
            Self::ApiServer => Some(runs.api_server.minor()),
            Self::Controllers => Some(runs.controllers.minor()),
            Self::Kubelet => Some(runs.kubelet.minor()),
        }
    }

    /// Whether the component's binary comes from the OS image instead of a registry.
    pub fn is_in_image(self, config: &MachineConfig) -> bool {
        self == Self::Kubelet
            || *config.component_source() == ComponentSource::Embedded
            || (self == Self::Etcd && config.etcd_run_as() == EtcdRunAs::Unit)
    }
}

impl FromStr for Part {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|part| part.word() == word);
        known.ok_or_else(|| "unknown component: expected etcd, api-server, controllers or kubelet".to_owned())
    }
}

/// An upgrade of one component to a target minor version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Raise {
    /// The component to upgrade.
    pub part: Part,
    /// The target minor version.
    pub minor: u16,
}

impl Raise {
    /// Whether the upgrade changes stored data, and therefore needs an etcd backup first.
    pub const fn wants_copy(self) -> bool {
        matches!(self.part, Part::Etcd | Part::ApiServer)
    }

    /// Returns why a machine with this config and these bundled versions cannot make the upgrade
    /// now, or `None` if it can.
    pub fn refusal(self, config: &MachineConfig, has: &Has) -> Option<String> {
        let now = self.part.of(config)?;
        let api_server = Part::ApiServer.of(config).filter(|own| *own < self.minor);
        match (self.part, has.lacks(self)) {
            (_, Some(others)) => Some(format!(
                "the machine's OS image bundles {others}, but not {}",
                self.part.version(self.minor)
            )),
            (Part::Controllers | Part::Kubelet, _) if api_server.is_some() => {
                Some(format!("{self} would be newer than the machine's API server"))
            }
            (Part::Etcd | Part::ApiServer, _) if self.minor > now + 1 => Some(format!(
                "upgrading to {self} would skip {}",
                self.part.version(now + 1)
            )),
            _ => None,
        }
    }
}

impl fmt::Display for Raise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.part {
            Part::ApiServer => "kube-apiserver",
            other => other.word(),
        };
        write!(f, "{name} {}", self.part.version(self.minor))
    }
}

/// The minor versions that a machine reports: those in its image and those that its components run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Minors {
    /// The minor versions that the machine's OS image bundles.
    pub has: Has,
    /// The versions of each component that the machine runs.
    pub parts: BTreeMap<Part, Runs>,
    /// The reason why the machine rolled back its last minor version upgrade, if it did.
    pub went_back: Option<String>,
}

/// The desired and the running minor version of one component.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Runs {
    /// The minor version that the component should run.
    pub desired: u16,
    /// The minor version that the running component reports, or `None` if it is not responding.
    pub answers: Option<u16>,
}
