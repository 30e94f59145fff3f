//! Machines built from Linux namespaces. Each node has its own network, mounts, processes and
//! hostname, and runs the real agent, etcd and control plane components at native speed.
//! `node-double` mocks the rest of the system. This needs root. Nothing is visible outside the
//! namespaces or outlives the test.

mod bare;
pub mod clock;
mod cluster;
mod etcd;
mod kubeadm;
mod load;
mod net;
mod node;
mod operator;
mod programs;
mod releases;

pub use bare::AgentlessCluster;
pub use cluster::{Cluster, VIRTUAL_IP};
pub use etcd::{EtcdMemberStatus, LocalEtcdctl};
pub use kubeadm::Kubeadm;
pub use load::Load;
pub use net::{ENDPOINT, Net};
pub use node::{Node, ShutdownKind};
pub use operator::Member;
pub use programs::NodeBinaries;
