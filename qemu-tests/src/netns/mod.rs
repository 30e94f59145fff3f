//! Clusters of container machines in an isolated test network, in which a test enrols and bootstraps
//! each machine itself. This needs root. Nothing is visible outside the namespaces or outlives the test.

mod balancer;
pub mod clock;
mod cluster;
mod etcd;
mod kubeadm;
mod load;
mod net;
mod node;
mod operator;
mod releases;

pub use cluster::{Cluster, VIRTUAL_IP};
pub use etcd::{EtcdMemberStatus, LocalEtcdctl};
pub use kubeadm::Kubeadm;
pub use load::Load;
pub(crate) use net::in_namespace;
pub use net::{ENDPOINT, Net};
pub use node::Node;
pub use operator::Member;
