//! Clusters in an isolated test network, in which a test enrols and bootstraps each machine itself.
//! The machines are [container machines or mock machines](Backend). This needs root. Nothing is visible
//! outside the namespaces or outlives the test.

pub mod clock;
mod cluster;
mod container;
mod etcd;
mod kubeadm;
mod load;
mod mock;
mod net;
mod node;
mod operator;
mod programs;
mod releases;

pub use cluster::{Cluster, VIRTUAL_IP};
pub use etcd::{EtcdMemberStatus, LocalEtcdctl};
pub use kubeadm::Kubeadm;
pub use load::Load;
pub use net::{ENDPOINT, Net};
pub use node::Node;
pub use operator::Member;
pub use programs::{Backend, NodeBinaries};
