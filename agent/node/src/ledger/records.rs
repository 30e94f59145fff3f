//! The [`Ledger`] methods for machine addresses, etcd membership, etcd operations and extra
//! settings.

use std::net::IpAddr;
use std::path::PathBuf;

use machine_plan::etcd::membership::EtcdMembershipRecord;
use machine_plan::etcd::operation::{EtcdOperation, EtcdOperationKind};

use super::addresses::{self, CONTROL_PLANES_FILE, PEERS_FILE};
use super::{ExtraSettingsHistory, Ledger, LedgerError, etcd, extras, membership};

impl Ledger {
    /// Returns the stored control plane addresses. If the file is unreadable, the list is empty
    /// until the cluster is queried again.
    pub fn control_plane_addresses(&self) -> Vec<IpAddr> {
        addresses::read(&self.directory, CONTROL_PLANES_FILE)
    }

    /// Stores the control plane addresses durably.
    pub fn store_control_plane_addresses(&self, addresses: &[IpAddr]) -> Result<(), LedgerError> {
        self.track_write_failure(addresses::write(
            &self.directory,
            CONTROL_PLANES_FILE,
            addresses,
        ))
    }

    /// Returns the last known addresses of the cluster's other Nodes.
    pub fn peer_addresses(&self) -> Vec<IpAddr> {
        self.lock().peer_addresses.clone()
    }

    /// Stores the addresses of the other Nodes. If the write fails, the addresses still apply until
    /// the agent exits, so that a full disk cannot make the firewall block a new node.
    pub fn store_peer_addresses(&self, peers: &[IpAddr]) {
        self.lock().peer_addresses = peers.to_vec();
        let written = addresses::write(&self.directory, PEERS_FILE, peers);
        if let Err(error) = self.track_write_failure(written) {
            tracing::warn!("cannot store the other nodes' addresses for the firewall: {error}");
        }
    }

    /// Returns this machine's stored etcd membership, if any.
    pub fn etcd_membership(&self) -> Result<Option<EtcdMembershipRecord>, LedgerError> {
        membership::read(&self.directory)
    }

    /// Stores this machine's etcd membership durably.
    pub fn store_etcd_membership(
        &self,
        membership: &EtcdMembershipRecord,
    ) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.track_write_failure(membership::write(&self.directory, membership))
    }

    /// Removes this machine's stored etcd membership.
    pub fn remove_etcd_membership(&self) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.track_write_failure(membership::remove(&self.directory))
    }

    /// Records an etcd operation, given as its verb and whether it is forced. Repeating an open
    /// operation returns the same ID.
    pub fn request_etcd_operation(
        &self,
        request: (EtcdOperationKind, bool),
        by: &str,
    ) -> Result<String, LedgerError> {
        let _one_writer = self.lock();
        self.track_write_failure(etcd::record_operation_request(
            &self.directory,
            request.0,
            request.1,
            by,
            &(self.clock)(),
        ))
    }

    /// Returns the most recent etcd operation, whether it is open or finished.
    pub fn etcd_operation(&self) -> Result<Option<EtcdOperation>, LedgerError> {
        etcd::read_last_operation(&self.directory)
    }

    /// Marks the etcd operation with this ID as finished, so that it never runs again.
    pub fn finish_etcd_operation(&self, id: &str) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.track_write_failure(etcd::mark_operation_finished(&self.directory, id))
    }

    /// Cancels the most recent etcd operation, so that this machine joins etcd again.
    pub fn cancel_etcd_operation(&self) -> Result<(), LedgerError> {
        let _one_writer = self.lock();
        self.track_write_failure(etcd::cancel_last_operation(&self.directory))
    }

    /// Returns the path at which the snapshot with this hexadecimal digest is kept until its
    /// recovery has finished.
    pub fn etcd_snapshot_path(&self, sha256: &str) -> PathBuf {
        etcd::snapshot_path(&self.directory, sha256)
    }

    /// Returns which extra settings have worked for each component and which have not, or `None` if
    /// this was never stored.
    pub fn extra_settings_history(&self) -> Option<ExtraSettingsHistory> {
        self.lock().settings_history.clone()
    }

    /// Stores the history of extra settings. If the write fails, the history still applies until the
    /// agent exits, so that a full disk cannot keep a component on settings that crash it.
    /// [`Ledger::recheck_write_failure`] reports the failure.
    pub fn store_extra_settings_history(&self, history: &ExtraSettingsHistory) {
        self.lock().settings_history = Some(history.clone());
        let written = extras::write_settings_history(&self.directory, history);
        if let Err(error) = self.track_write_failure(written) {
            tracing::warn!(
                "cannot store the record of which extra settings each component has run with successfully: {error}"
            );
        }
    }
}
