//! What is remembered beside documents and the order to bootstrap.

use std::net::IpAddr;
use std::path::PathBuf;

use machine_plan::membership::Membership;
use machine_plan::order::{EtcdOrder, EtcdVerb};

use super::{Extras, Ledger, LedgerError, control_planes, etcd, extras, membership};

impl Ledger {
    /// Where control planes are, as last kept. What cannot be read is asked of the cluster again.
    pub fn control_planes(&self) -> Vec<IpAddr> {
        control_planes::read(&self.directory)
    }

    /// Keeps where control planes are, durably.
    pub fn keep_control_planes(&self, addresses: &[IpAddr]) -> Result<(), LedgerError> {
        self.watched(control_planes::keep(&self.directory, addresses))
    }

    /// What is remembered of this machine's member of etcd.
    pub fn membership(&self) -> Result<Option<Membership>, LedgerError> {
        membership::read(&self.directory)
    }

    /// Keeps it. Durable when it returns.
    pub fn keep_membership(&self, membership: &Membership) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(membership::keep(&self.directory, membership))
    }

    /// Forgets it.
    pub fn forget_membership(&self) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(membership::forget(&self.directory))
    }

    /// Records an order about etcd, and whether it is forced; the same order again, while it is open, is the
    /// same id.
    pub fn order_etcd(&self, order: (EtcdVerb, bool), by: &str) -> Result<String, LedgerError> {
        let _one_writer = self.lock();
        self.watched(etcd::order(
            &self.directory,
            order.0,
            order.1,
            by,
            &(self.clock)(),
        ))
    }

    /// The last order about etcd, carried out or not.
    pub fn etcd_order(&self) -> Result<Option<EtcdOrder>, LedgerError> {
        etcd::read(&self.directory)
    }

    /// Records that it was carried out; it is never acted on again.
    pub fn finish_etcd_order(&self, id: &str) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(etcd::finish(&self.directory, id))
    }

    /// Takes the last order about etcd back: this machine joins again.
    pub fn forget_etcd_order(&self) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(etcd::forget(&self.directory))
    }

    /// Where a snapshot with this hexadecimal digest is kept until its order is carried out.
    pub fn etcd_snapshot(&self, sha256: &str) -> PathBuf {
        etcd::snapshot(&self.directory, sha256)
    }

    /// Which extra settings programs have run with, and which they have refused; none where it was never kept.
    pub fn extras(&self) -> Option<Extras> {
        extras::read(&self.directory)
    }

    /// Keeps it. Durable when it returns.
    pub fn keep_extras(&self, extras: &Extras) -> Result<(), LedgerError> {
        self.watched(extras::keep(&self.directory, extras))
    }
}
