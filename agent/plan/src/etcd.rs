//! Decisions about etcd: membership, health, the maintenance lock, backups and disaster recovery.

pub mod backup;
pub mod health;
pub mod maintenance_lock;
pub mod membership;
pub mod operation;
pub mod recovery;
pub mod retirement;
pub mod snapshot;
