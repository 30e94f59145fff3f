//! Settings for control plane components, and the choice of pod network.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SubjectAltName;

/// The directory in a control plane pod that contains the component's `files` from the config.
pub const COMPONENT_FILES_DIR: &str = "/etc/kubernetes/files";

/// The extra arguments, volumes, files and certificate SANs of one control plane component.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ComponentSettings {
    /// Extra command line arguments. Each replaces all default arguments with the same name.
    pub extra_args: Vec<Arg>,
    /// Host paths to mount into the component's pod.
    pub extra_volumes: Vec<HostVolume>,
    /// The contents of the files in [`COMPONENT_FILES_DIR`], by file name.
    pub files: BTreeMap<String, String>,
    /// Extra SANs for the API server's certificate. Empty for other components.
    pub cert_sans: Vec<SubjectAltName>,
    /// Extra SANs for etcd's server certificate. Empty for other components.
    pub server_cert_sans: Vec<SubjectAltName>,
    /// Extra SANs for etcd's peer certificate. Empty for other components.
    pub peer_cert_sans: Vec<SubjectAltName>,
}

/// One command line argument, `--name=value`. A name may occur several times.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arg {
    /// The flag name without the leading dashes.
    pub name: String,
    /// The flag's value, which may be empty.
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
    /// Whether the volume is mounted read-only.
    pub read_only: bool,
    /// The file type that the host path must have. `None` disables the check.
    pub path_type: Option<PathType>,
}

/// The file type that a host path must have before the pod starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PathType {
    /// A directory, which is created if it is missing.
    DirectoryOrCreate,
    /// An existing directory.
    Directory,
    /// A file, which is created empty if it is missing.
    FileOrCreate,
    /// An existing file.
    File,
    /// A Unix socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

impl PathType {
    /// Returns the value for the `type` field of a Kubernetes `hostPath` volume.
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

/// The pod network (CNI) of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkAddon {
    /// The built-in bridge network, with routes between the nodes.
    Bridge,
    /// No pod network is installed. The user installs a CNI plugin separately.
    None,
    /// A pod network that is installed from these manifests, together with the built-in cluster
    /// objects. Each manifest has one or more YAML documents.
    Manifests(Vec<String>),
}

/// Properties of the pod network that the rest of the system depends on.
impl NetworkAddon {
    /// Whether each node's agent sets up the pod network with CNI plugins from the OS image. Such a
    /// network needs no pods, but is missing on nodes that do not run the agent.
    #[must_use]
    pub const fn is_built_in(&self) -> bool {
        match self {
            Self::Bridge => true,
            Self::None | Self::Manifests(_) => false,
        }
    }

    /// Whether the agent maintains routes to the pods of other nodes. This requires all nodes to be
    /// on the same layer 2 network, unless they use a tunnel.
    #[must_use]
    pub const fn agent_routes_between_nodes(&self) -> bool {
        match self {
            Self::Bridge => true,
            Self::None | Self::Manifests(_) => false,
        }
    }

    /// Whether the agent masquerades (SNATs) pod traffic that leaves the cluster to the node's
    /// address.
    #[must_use]
    pub const fn agent_masquerades_pod_traffic(&self) -> bool {
        match self {
            Self::Bridge => true,
            Self::None | Self::Manifests(_) => false,
        }
    }

    /// Whether the controller manager must allocate a pod CIDR to each node.
    #[must_use]
    pub const fn needs_per_node_pod_cidrs(&self) -> bool {
        match self {
            Self::Bridge => true,
            Self::None | Self::Manifests(_) => false,
        }
    }

    /// Whether the pod network may use host ports for traffic between nodes, for example for
    /// tunnels.
    #[must_use]
    pub const fn may_use_host_ports_between_nodes(&self) -> bool {
        match self {
            Self::Bridge => false,
            Self::None | Self::Manifests(_) => true,
        }
    }

    /// Returns the manifests that install the pod network. Empty unless the variant is `Manifests`.
    #[must_use]
    pub fn manifests(&self) -> &[String] {
        match self {
            Self::Manifests(manifests) => manifests,
            Self::Bridge | Self::None => &[],
        }
    }
}
