//! Parses, validates and generates machine configs.
//!
//! [`read`] is the entry point. It takes the bytes of a YAML document stream and returns either a
//! [`ConfigBundle`] that needs no further validation, or all problems at once, each with its line
//! and column.
//!
//! Input passes through four modules: `yaml` parses text into trees with source positions,
//! `structure` checks the trees against [`json_schema`] (derived from the serde types in
//! `document`), `rules` validates the values and their combinations, and `machine` holds the
//! validated config.

mod agreement;
mod bundle;
pub mod checks;
mod document;
mod encoding;
mod extras;
pub mod foreign_files;
mod foreign_names;
pub mod generate;
mod machine;
pub mod medium;
mod merge;
mod other_minor;
mod path;
mod pattern;
mod problem;
mod read;
mod redacted;
mod reference;
mod report;
mod rules;
mod scalar;
mod schema;
mod scrubber;
mod secrets;
mod seed_network;
mod stream;
mod structure;
mod suggest;
pub mod syntax;
pub mod types;
mod typography;
mod warnings;
mod write;
mod yaml;

pub use agreement::{clashes, disagreements};
pub use bundle::Bundle;
pub use encoding::decoded;
pub use ipnet::IpNet;
pub use machine::MachineConfig;
pub use other_minor::problems_with;
pub use problem::{Fault, Problem, Problems};
pub use read::{LARGEST, holds_secrets_alone, read, read_secrets, read_stored};
pub use redacted::without_redacted_secrets;
pub use reference::reference_markdown;
pub use rules::{ETCD_GATES, RemovedApi, go_duration, is_label_value, removed_apis};
pub use schema::json_schema;
pub use scrubber::Scrubber;
pub use secrets::{
    CaPair, ClusterSecrets, EncryptionKeys, EtcdClient, MACHINE_GROUP, MachineIdentity,
    RegistryClient, ServiceAccount, User,
};
pub use seed_network::{is_seed_network, read_seed_network};
pub use types::{
    Arg, BackupStore, Bond, BondMode, Cidr, Component, ComponentSource, Containerd, DataVolume,
    DiskSelector, DiskSize, EMBEDDED_IMAGE, Endpoint, EtcdBackup, EtcdRunAs, Firewall, Hardware,
    HashPolicy, HostVolume, Hostname, ImageVersions, Ingress, Interface, InterfaceSelector,
    Kubelet, KubernetesVersion, LacpRate, Made, Mirror, Network, NetworkAddon, OutgoingProxy,
    PROGRAM_FILES, PathType, Program, Proxy, ProxyMode, Registry, Role, Route, RoutingRule, San,
    Syslog, Taint, TaintEffect, Transport, VirtualIp, WORKER_ROLE, is_system_partition,
};
pub use warnings::{members as members_warning, warnings};
