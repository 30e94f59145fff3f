//! The planner: computes the desired state of a machine, and the next actions that lead to that
//! state.
//!
//! The main entry points are [`reconcile::desired`], [`reconcile::stages::plan_all_stages`] and
//! [`rollout::plan_rollout_pass`].
//!
//! The modules form layers, and each module imports only modules that are listed below it. If
//! `machine-node` has a module of the same name, that module carries out the decisions.
//!
//! - [`rollout`]: the next step of a cluster-wide upgrade or CA rotation.
//! - [`reconcile`]: the desired and observed states, the stages and their actions, and which config
//!   changes are refused or need a reboot.
//! - [`render`]: the files, certificate specifications and Kubernetes objects that a config
//!   requires.
//! - [`kube`]: drains and pod placement.
//! - [`operation`]: the record of a requested reboot, shutdown, upgrade or reset.
//! - [`provision`]: reinstall and reset.
//! - [`upgrade`]: releases, preflight checks, boot entries, the trial boot, and Kubernetes and etcd
//!   minor versions.
//! - [`network`]: node IPs, NIC settings and the pod network's tunnel.
//! - [`facts`]: the facts about the host that rendering needs.
//! - [`extensions`]: extension manifests, and which builds a machine merges and keeps.
//! - [`etcd`]: membership, health, the maintenance lock, backups, snapshots and disaster recovery.
//! - [`pki`]: one machine's state in a rotation of the CAs and the service account key.
//! - [`storage`]: disk selection, the partition layout, the RAID1 mirror and encryption.
//! - [`health`]: probe results, health snapshots, and the rule and timeouts for automatic rollback.
//! - [`formats`]: version numbers, digests, timestamps, lists, YAML parsing, and the state names and
//!   phrases that clients parse.
//!
//! The crate is pure: it does no I/O and reads neither the clock nor the environment, so the same
//! inputs always give the same plan. `clippy.toml` enforces this.

pub mod etcd;
pub mod extensions;
pub mod facts;
pub mod formats;
pub mod health;
pub mod kube;
pub mod network;
pub mod operation;
pub mod pki;
pub mod provision;
pub mod reconcile;
pub mod render;
pub mod rollout;
pub mod storage;
pub mod upgrade;
