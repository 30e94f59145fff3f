//! One part of a machine goes to a later minor.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use machine_config::{ComponentSource, EtcdRunAs, MachineConfig, Role};
use serde::{Deserialize, Serialize};

use super::Has;

/// What has a minor of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// The machine's member.
    Etcd,
    /// Its API server.
    ApiServer,
    /// Controller manager and scheduler, and with them what is kept in the cluster.
    Controllers,
    /// kubelet and kube-proxy.
    Kubelet,
}

impl Part {
    /// In the order in which they are raised.
    pub const ALL: [Self; 4] = [
        Self::Etcd,
        Self::ApiServer,
        Self::Controllers,
        Self::Kubelet,
    ];

    /// Its word in the API.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ApiServer => "api-server",
            Self::Controllers => "controllers",
            Self::Kubelet => "kubelet",
        }
    }

    /// Whose versions it has.
    pub const fn program(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            _ => "Kubernetes",
        }
    }

    /// A minor of it, as people write it.
    pub fn version(self, minor: u16) -> String {
        match self {
            Self::Etcd => format!("3.{minor}"),
            _ => format!("v1.{minor}"),
        }
    }

    /// Of such a text, with or without its v.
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
                    "it takes a minor of {} alone, such as {example}: the patch is the release's",
                    self.program()
                )
            })
    }

    /// Whether machines of this role may have it.
    pub const fn is_of(self, role: Role) -> bool {
        match self {
            Self::Etcd => !matches!(role, Role::Worker),
            Self::ApiServer | Self::Controllers => matches!(role, Role::ControlPlane),
            Self::Kubelet => !matches!(role, Role::Etcd),
        }
    }

    /// The minor that a machine is to run of it. None where it has none to raise: an etcd from a registry follows the config.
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

    /// Whether its program is the image's.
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
        known.ok_or_else(|| "it is none of etcd, api-server, controllers and kubelet".to_owned())
    }
}

/// A part at a minor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Raise {
    /// Which.
    pub part: Part,
    /// To which.
    pub minor: u16,
}

impl Raise {
    /// Whether it changes what is stored, so that a copy of etcd's data comes first.
    pub const fn wants_copy(self) -> bool {
        matches!(self.part, Part::Etcd | Part::ApiServer)
    }

    /// Why a machine with this image and config cannot do it now.
    pub fn refusal(self, config: &MachineConfig, has: &Has) -> Option<String> {
        let now = self.part.of(config)?;
        let api_server = Part::ApiServer.of(config).filter(|own| *own < self.minor);
        match (self.part, has.lacks(self)) {
            (_, Some(others)) => Some(format!(
                "its system has {others}, and not {}",
                self.part.version(self.minor)
            )),
            (Part::Controllers | Part::Kubelet, _) if api_server.is_some() => {
                Some(format!("{self} would be newer than its API server"))
            }
            (Part::Etcd | Part::ApiServer, _) if self.minor > now + 1 => Some(format!(
                "{self} would leave {} out",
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

/// What a machine says of its minors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Minors {
    /// Those of its image.
    pub has: Has,
    /// Of the parts that it has.
    pub parts: BTreeMap<Part, Runs>,
    /// Why it has taken its last raise back.
    pub went_back: Option<String>,
}

/// Of one part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Runs {
    /// What it is to run.
    pub desired: u16,
    /// What its program says, where that answers.
    pub answers: Option<u16>,
}
