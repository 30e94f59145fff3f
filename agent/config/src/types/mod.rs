//! The value types of a validated config. Types that are parsed from text reject invalid input.

mod backup;
mod component;
mod disk;
mod endpoint;
mod etcd;
mod firewall;
mod hardware;
mod hostname;
mod image_versions;
mod kubelet;
mod link;
mod network;
mod program;
mod proxy;
mod role;
mod runtime;
mod san;
mod syslog;
mod version;
mod virtual_ip;

pub use backup::{BackupStore, EtcdBackup};
pub use component::{Arg, Component, HostVolume, NetworkAddon, PROGRAM_FILES, PathType};
pub use disk::{DataVolume, DiskSelector, DiskSize, is_system_partition};
pub use endpoint::Endpoint;
pub use etcd::EtcdRunAs;
pub use firewall::{Firewall, Ingress, Transport};
pub use hardware::Hardware;
pub use hostname::Hostname;
pub use image_versions::ImageVersions;
pub use kubelet::{Kubelet, Taint, TaintEffect, WORKER_ROLE};
pub use link::{Bond, BondMode, HashPolicy, LacpRate, Made};
pub use network::is_link_local;
pub use network::{Cidr, Interface, InterfaceSelector, Network, Route, RoutingRule};
pub use program::Program;
pub use proxy::{Proxy, ProxyMode};
pub use role::Role;
pub use runtime::{ComponentSource, Containerd, EMBEDDED_IMAGE, Mirror, OutgoingProxy, Registry};
pub use san::San;
pub use syslog::Syslog;
pub use version::KubernetesVersion;
pub use virtual_ip::VirtualIp;

pub use hostname::check_label;
pub(crate) use hostname::check_subdomain;
