//! The [`Ledger`] methods for control plane addresses, etcd membership, etcd operations and extra
//! settings.

use std::net::IpAddr;
use std::path::PathBuf;

use machine_plan::membership::Membership;
use machine_plan::order::{EtcdOrder, EtcdVerb};

use super::{Extras, Ledger, LedgerError, control_planes, etcd, extras, membership};

impl Ledger {
    /// Returns the stored control plane addresses. If the file is unreadable, the list is empty
    /// until the cluster is queried again.
    pub fn control_planes(&self) -> Vec<IpAddr> {
        control_planes::read(&self.directory)
    }

    /// Stores the control plane addresses durably.
    pub fn keep_control_planes(&self, addresses: &[IpAddr]) -> Result<(), LedgerError> {
        self.watched(control_planes::keep(&self.directory, addresses))
    }

    /// Returns this machine's stored etcd membership, if any.
    pub fn membership(&self) -> Result<Option<Membership>, LedgerError> {
        membership::read(&self.directory)
    }

    /// Stores this machine's etcd membership durably.
    pub fn keep_membership(&self, membership: &Membership) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(membership::keep(&self.directory, membership))
    }

    /// Removes this machine's stored etcd membership.
    pub fn forget_membership(&self) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(membership::forget(&self.directory))
    }

    /// Records an etcd operation, given as its verb and whether it is forced. Repeating an open
    /// operation returns the same ID.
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

    /// Returns the most recent etcd operation, whether it is open or finished.
    pub fn etcd_order(&self) -> Result<Option<EtcdOrder>, LedgerError> {
        etcd::read(&self.directory)
    }

    /// Marks the etcd operation with this ID as finished, so that it never runs again.
    pub fn finish_etcd_order(&self, id: &str) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(etcd::finish(&self.directory, id))
    }

    /// Cancels the most recent etcd operation, so that this machine joins etcd again.
    pub fn forget_etcd_order(&self) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.watched(etcd::forget(&self.directory))
    }

    /// Returns the path at which the snapshot with this hexadecimal digest is kept until its
    /// recovery has finished.
    pub fn etcd_snapshot(&self, sha256: &str) -> PathBuf {
        etcd::snapshot(&self.directory, sha256)
    }

    /// Returns which extra settings have worked for each component and which have not, or `None` if
    /// this was never stored.
    pub fn extras(&self) -> Option<Extras> {
        extras::read(&self.directory)
    }

    /// Stores the history of extra settings durably.
    pub fn keep_extras(&self, extras: &Extras) -> Result<(), LedgerError> {
        self.watched(extras::keep(&self.directory, extras))
    }
}
