//! Whom a machine asks about its cluster.

use machine_plan::membership::Membership;

/// Who is to be asked of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EtcdPeers {
    /// This machine's own member: it has a vote, or had the first.
    Own,
    /// Nobody: who founds a cluster has asked at the endpoint before the order was taken.
    Nobody,
    /// The other members, remembered or known to the cluster's API.
    Others,
}

impl EtcdPeers {
    /// `begun`: etcd has data here. `bootstrapping`: the order to bootstrap is not carried out yet.
    pub fn of(begun: bool, bootstrapping: bool, joined: Option<&Membership>) -> Self {
        match joined {
            None if begun => Self::Own,
            None if bootstrapping => Self::Nobody,
            Some(joined) if begun && joined.voter => Self::Own,
            _ => Self::Others,
        }
    }
}
