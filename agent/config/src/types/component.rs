use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::San;

/// Where a component's pod has the files of its config.
pub const PROGRAM_FILES: &str = "/etc/kubernetes/files";

/// What one control plane component gets beyond its defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Component {
    /// Command line arguments; all defaults of the same name give way.
    pub extra_args: Vec<Arg>,
    /// Host paths mounted into its pod.
    pub extra_volumes: Vec<HostVolume>,
    /// Files that it finds in [`PROGRAM_FILES`], by name.
    pub files: BTreeMap<String, String>,
    /// Further names of the API server's certificate; empty for others.
    pub cert_sans: Vec<San>,
    /// Further names of etcd's server certificate; empty for others.
    pub server_cert_sans: Vec<San>,
    /// Further names of etcd's peer certificate; empty for others.
    pub peer_cert_sans: Vec<San>,
}

/// One command line argument, `--name=value`. A name may occur several times.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arg {
    /// The flag without its dashes.
    pub name: String,
    /// The value, perhaps empty.
    pub value: String,
}

impl fmt::Display for Arg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--{}={}", self.name, self.value)
    }
}

/// A host path mounted into a component's pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostVolume {
    /// The volume's name in the pod.
    pub name: String,
    /// The absolute path on the machine.
    pub host_path: String,
    /// The absolute path in the pod.
    pub mount_path: String,
    /// Whether the pod may only read it.
    pub read_only: bool,
    /// What must be at the host path; none means it is not checked.
    pub path_type: Option<PathType>,
}

/// What must be at a host path before the pod starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PathType {
    /// A directory, which is created if it is missing.
    DirectoryOrCreate,
    /// A directory.
    Directory,
    /// A file, which is created empty if it is missing.
    FileOrCreate,
    /// A file.
    File,
    /// A Unix socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

impl PathType {
    /// Kubernetes' word.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DirectoryOrCreate => "DirectoryOrCreate",
            Self::Directory => "Directory",
            Self::FileOrCreate => "FileOrCreate",
            Self::File => "File",
            Self::Socket => "Socket",
            Self::CharDevice => "CharDevice",
            Self::BlockDevice => "BlockDevice",
        }
    }
}

/// How pods reach each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkAddon {
    /// The built-in bridge, with routes between machines.
    Bridge,
    /// Nothing; someone else installs a network.
    None,
    /// These manifests (YAML, one or more documents each), applied with the cluster's own objects.
    Manifests(Vec<String>),
}

/// What the rest of the system asks of a pod network.
impl NetworkAddon {
    /// Whether each node's agent sets it up with plugins of the image: it needs no pods of its own, and a node without this agent lacks it.
    #[must_use]
    pub const fn is_built_in(&self) -> bool {
        match self {
            Self::Bridge => true,
            Self::None | Self::Manifests(_) => false,
        }
    }

    /// Whether the agent keeps routes to other nodes' pods, for which nodes have to share a link.
    #[must_use]
    pub const fn routes_between_nodes(&self) -> bool {
        match self {
            Self::Bridge => true,
            Self::None | Self::Manifests(_) => false,
        }
    }

    /// Whether the agent gives what pods send out of the cluster their node's address.
    #[must_use]
    pub const fn masquerades(&self) -> bool {
        match self {
            Self::Bridge => true,
            Self::None | Self::Manifests(_) => false,
        }
    }

    /// Whether the controller manager has to give each node its part of the pod subnets.
    #[must_use]
    pub const fn needs_node_subnets(&self) -> bool {
        match self {
            Self::Bridge => true,
            Self::None | Self::Manifests(_) => false,
        }
    }

    /// Whether its pods on different nodes speak with each other by ports of the nodes, as for tunnels.
    #[must_use]
    pub const fn has_ports_between_nodes(&self) -> bool {
        match self {
            Self::Bridge => false,
            Self::None | Self::Manifests(_) => true,
        }
    }

    /// The manifests that bring it.
    #[must_use]
    pub fn manifests(&self) -> &[String] {
        match self {
            Self::Manifests(manifests) => manifests,
            Self::Bridge | Self::None => &[],
        }
    }
}
