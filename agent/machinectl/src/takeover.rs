//! Everything that contacts a kubeadm or Talos cluster during a takeover.
//!
//! `live` has the clients for its API servers and etcd members. For `machinectl apply`, `survey` collects
//! the facts that the cluster planner evaluates, and `steps` and `verify` carry out the steps around a
//! join. For `machinectl takeover`, `inventory` reads the Nodes and etcd members, and `retire` removes
//! an old machine. Nothing is stored on the workstation.

pub(crate) mod file;
pub(crate) mod inventory;
pub(crate) mod live;
pub(crate) mod retire;
pub(crate) mod status;
pub(crate) mod steps;
pub(crate) mod survey;
mod verify;
