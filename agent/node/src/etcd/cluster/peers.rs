//! Chooses which etcd members a machine queries for the state of its cluster.

use machine_plan::etcd::membership::EtcdMembershipRecord;

/// The etcd members that this machine queries for the state of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembersToQuery {
    /// The local member, because it is a voter or it bootstrapped the cluster.
    Own,
    /// No member, because this machine is bootstrapping. The endpoint was checked before the
    /// bootstrap request was accepted.
    Nobody,
    /// The other members, as stored in the ledger or listed by the Kubernetes API.
    Others,
}

impl MembersToQuery {
    /// Chooses the members to query. `has_data` means that etcd has data on this machine;
    /// `bootstrapping` means that a bootstrap operation is still open.
    pub fn choose(
        has_data: bool,
        bootstrapping: bool,
        joined: Option<&EtcdMembershipRecord>,
    ) -> Self {
        match joined {
            None if has_data => Self::Own,
            None if bootstrapping => Self::Nobody,
            Some(joined) if has_data && joined.voter => Self::Own,
            _ => Self::Others,
        }
    }
}
