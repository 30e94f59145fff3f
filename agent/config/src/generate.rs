//! Generates a cluster's secrets, and each machine's config from a short cluster description.
//!
//! All output is validated with [`crate::read`], so a machine never rejects a generated config. The
//! output is deterministic, except for the random secrets.

mod config;
mod encryption;
mod patch;
mod secrets;

use std::collections::BTreeSet;
use std::time::SystemTime;

use machine_pki::{PkiError, Secret, inspect};

use crate::problem::Problems;
use crate::secrets::ClusterSecrets;
use crate::types::Role;
use config::write_config;
pub use encryption::{Step, with_encryption};
pub use patch::Patch;
use secrets::{authority, control_planes_part, etcds_part, identity, workers_part};
pub use secrets::{secrets, secrets_with, write_secrets};

/// The input for generating a cluster's configs. A field that is `None` keeps the config's default.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ClusterDescription {
    pub name: String,
    /// The Kubernetes API endpoint, as `host:port`.
    pub endpoint: String,
    /// The Kubernetes version, such as
    /// [`KubernetesVersion::NEWEST`](crate::KubernetesVersion::NEWEST).
    pub kubernetes_version: String,
    /// The machines for which to generate configs.
    pub nodes: Vec<NodeDescription>,
    /// Extra SANs for the certificates of the API servers and of the machine API.
    pub cert_sans: Vec<String>,
    /// The range of pod addresses, comma-separated for dual stack.
    pub pod_subnet: Option<String>,
    /// The range of service addresses, comma-separated for dual stack.
    pub service_subnet: Option<String>,
    /// The domain of services and pods.
    pub dns_domain: Option<String>,
    /// The pod network type: `bridge` or `none`.
    pub network_addon: Option<String>,
    /// The source of the control plane images: `embedded` or a registry prefix.
    pub image: Option<String>,
    /// Whether pods may be scheduled on control plane machines.
    pub allow_scheduling_on_control_planes: bool,
    /// The subnets from which each machine selects its node IP.
    pub node_subnets: Vec<String>,
    /// The control plane addresses that are known in advance. Omitted from the config of a single
    /// control plane that runs its own etcd.
    pub control_planes: Vec<String>,
    /// The virtual IP that fails over between control planes. The endpoint must resolve to it.
    pub virtual_ip: Option<String>,
    /// The client URLs of an external etcd, each as `https://host:port`. Empty if the cluster runs
    /// its own etcd.
    pub etcd_endpoints: Vec<String>,
    /// The addresses of the dedicated etcd machines (role `etcd`), if there are any.
    pub etcd_members: Vec<String>,
    /// How etcd runs on a control plane: `pod` or `unit`.
    pub etcd_run_as: Option<String>,
    /// The config of an existing machine in the cluster. It supplies the settings that this
    /// description leaves unset.
    pub like: Option<Secret>,
    /// The patches to apply to each config, in order.
    pub patches: Vec<Patch>,
}

/// A machine for which to generate a config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeDescription {
    pub hostname: String,
    pub role: Role,
}

/// The generated config and secrets of one machine.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeDocuments {
    pub hostname: String,
    pub role: Role,
    /// The text of the `MachineConfig` document, which has no secrets.
    pub config: String,
    /// The text of the `ClusterSecrets` document. For a worker, the only private key in it is that
    /// of the worker's own certificate.
    pub secrets: Secret,
}

impl NodeDocuments {
    /// Returns both documents as one YAML stream, ready to send to the machine.
    #[must_use]
    pub fn stream(&self) -> Secret {
        Secret::new(format!("{}---\n{}", self.config, self.secrets.expose()))
    }
}

/// An error while generating configs or secrets.
#[derive(Debug, thiserror::Error)]
pub enum GenerateError {
    /// A key or certificate could not be generated.
    #[error("cannot generate the cluster secrets")]
    Pki(#[from] PkiError),
    /// Two machines have the same hostname.
    #[error("cannot generate configs: two machines have the hostname {hostname:?}")]
    SameName {
        hostname: String,
    },
    /// The cluster description results in an invalid config.
    #[error("cannot generate a valid config for {hostname:?}:\n{problems}")]
    Refused {
        hostname: String,
        /// The validation problems, with their paths in the generated config.
        problems: Problems,
    },
    /// A patch or the base config cannot be parsed.
    #[error("{name}:\n{problems}")]
    Patch {
        /// The name of the patch or config, for the error message.
        name: String,
        problems: Problems,
    },
    /// The secrets lack a required key, for example because they are a worker's subset.
    #[error("cannot generate configs: the cluster secrets are incomplete: {missing} is missing")]
    Incomplete {
        /// The path of the first missing field.
        missing: &'static str,
    },
}

/// Generates the config and secrets of every machine. The cluster ID is derived from the machine
/// CA, so machines that are added later with the same secrets belong to the same cluster.
///
/// # Errors
///
/// Fails if the description results in an invalid config.
pub fn documents(
    cluster: &ClusterDescription,
    secrets: &ClusterSecrets,
    now: SystemTime,
) -> Result<Vec<NodeDocuments>, GenerateError> {
    let id = &cluster_id(secrets)?;
    let authority = authority(secrets)?;
    let full = write_secrets(&control_planes_part(
        secrets,
        !cluster.etcd_endpoints.is_empty(),
    )?);
    let mut bare = workers_part(secrets);
    let mut names = BTreeSet::new();
    let mut checked = BTreeSet::new();
    let mut made = Vec::with_capacity(cluster.nodes.len());
    for node in &cluster.nodes {
        if !names.insert(&node.hostname) {
            return Err(GenerateError::SameName {
                hostname: node.hostname.clone(),
            });
        }
        let config = patch::patched(write_config(cluster, node, id), cluster, node)?;
        let documents = NodeDocuments {
            hostname: node.hostname.clone(),
            role: node.role,
            secrets: match node.role {
                Role::ControlPlane => full.clone(),
                Role::Etcd => write_secrets(&etcds_part(secrets)?),
                Role::Worker => {
                    let sans = sans(&config, cluster);
                    bare.machine_identity = Some(identity(&authority, &node.hostname, &sans, now)?);
                    write_secrets(&bare)
                }
            },
            config,
        };
        // Machines of the same role share their keys, so validating the keys once per role is
        // enough.
        let first = checked.insert(node.role.as_str());
        let stream = if first {
            documents.stream()
        } else {
            Secret::new(documents.config.clone())
        };
        crate::read(stream.expose().as_bytes()).map_err(|problems| GenerateError::Refused {
            hostname: node.hostname.clone(),
            problems: patch::placed(problems.without_places(), cluster, node),
        })?;
        made.push(documents);
    }
    Ok(made)
}

/// Returns the machine API's SANs from the patched config, or from the cluster description if that
/// config is invalid.
fn sans(config: &str, cluster: &ClusterDescription) -> Vec<String> {
    let read = crate::read(config.as_bytes());
    let said = read.map(|bundle| {
        bundle
            .config
            .cert_sans()
            .iter()
            .map(ToString::to_string)
            .collect()
    });
    said.unwrap_or_else(|_| cluster.cert_sans.clone())
}

/// Derives the cluster ID from the public key of the machine CA.
///
/// # Errors
///
/// Fails if the machine CA's certificate cannot be parsed.
pub fn cluster_id(secrets: &ClusterSecrets) -> Result<String, PkiError> {
    let mut digest = inspect(&secrets.machine_ca.certificate)?.spki_sha256;
    digest.truncate(32);
    Ok(digest)
}

/// Combines an existing config with the subset of the secrets that its role needs.
///
/// # Errors
///
/// Fails if the config or the combined stream is invalid.
pub fn with_secrets(
    config: String,
    secrets: &ClusterSecrets,
    now: SystemTime,
) -> Result<NodeDocuments, GenerateError> {
    let authority = authority(secrets)?;
    let refused = |hostname: &str| {
        let hostname = hostname.to_owned();
        move |problems| GenerateError::Refused { hostname, problems }
    };
    let bundle = crate::read(config.as_bytes()).map_err(refused("the machine"))?;
    let hostname = bundle.config.hostname().to_string();
    let role = bundle.config.role();
    let part = match role {
        Role::ControlPlane => {
            let external = bundle.config.external_etcd().is_some();
            write_secrets(&control_planes_part(secrets, external)?)
        }
        Role::Etcd => write_secrets(&etcds_part(secrets)?),
        Role::Worker => {
            let sans = bundle.config.cert_sans().iter().map(ToString::to_string);
            let sans = sans.collect::<Vec<_>>();
            let mut bare = workers_part(secrets);
            bare.machine_identity = Some(identity(&authority, &hostname, &sans, now)?);
            write_secrets(&bare)
        }
    };
    let documents = NodeDocuments {
        hostname,
        role,
        config,
        secrets: part,
    };
    let stream = documents.stream();
    crate::read(stream.expose().as_bytes()).map_err(refused(&documents.hostname))?;
    Ok(documents)
}
