//! The maintenance lock, which allows only one control plane at a time to take its etcd member or
//! API server down. The lock is stored in etcd, and status messages name its holder.

use serde::{Deserialize, Serialize};

use crate::etcd::membership::{self, EtcdMember, MemberId};
use crate::formats::time::rfc3339;
use crate::health::probe::Probe;

/// The reason reported by a machine that waits because it lost contact with etcd less than a minute
/// ago.
pub const ETCD_BRIEFLY_UNREACHABLE_REASON: &str =
    "etcd members stopped responding less than a minute ago";

/// The operation name stored in the lock while an etcd member is being defragmented.
pub const DEFRAGMENT_OPERATION: &str = "defragment";

/// The reason why a machine holds the maintenance lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LockPurpose {
    /// The machine reboots.
    Reboot,
    /// The machine powers off, and stays off until someone turns it on.
    Shutdown,
    /// The machine's etcd member leaves the cluster.
    Leave,
    /// The machine's etcd member restarts with new arguments.
    RestartEtcd,
    /// The machine's API server restarts with new arguments.
    RestartApiServer,
    /// A purpose written by a newer release. The lock's other fields still identify the holder and
    /// determine when the lock is released.
    #[serde(other)]
    Other,
}

impl LockPurpose {
    const fn description(self) -> &'static str {
        match self {
            Self::Reboot => "to reboot",
            Self::Shutdown => "to shut down",
            Self::Leave => "to leave etcd",
            Self::RestartEtcd => "to restart etcd",
            Self::RestartApiServer => "to restart its API server",
            Self::Other => "for an operation that this agent version does not know",
        }
    }

    /// Returns the purpose as a kebab-case identifier, for use in ids.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Reboot => "reboot",
            Self::Shutdown => "shutdown",
            Self::Leave => "leave",
            Self::RestartEtcd => "restart-etcd",
            Self::RestartApiServer => "restart-api-server",
            Self::Other => "other",
        }
    }

    /// Whether the purpose is a static pod restart, which kubelet carries out some time after the
    /// manifest changes.
    pub const fn is_pod_restart(self) -> bool {
        matches!(self, Self::RestartEtcd | Self::RestartApiServer)
    }
}

impl std::fmt::Display for LockPurpose {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.description())
    }
}

/// The maintenance lock record, stored in etcd and shared by all machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceLock {
    /// The format version of this record, currently 1.
    pub version: u32,
    /// The name of the machine that holds the lock, for messages.
    pub holder: String,
    /// The holder's etcd member ID. The lock counts as free once this member is removed from etcd.
    pub member: MemberId,
    /// The reason why the lock was acquired.
    pub purpose: LockPurpose,
    /// The ID of the boot in which the holder acquired the lock.
    pub boot: String,
    /// When the lock was acquired, in Unix seconds by the holder's clock.
    pub since: i64,
    /// The operation for which the lock was acquired, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
}

impl MaintenanceLock {
    /// The format version that this agent reads and writes.
    pub const VERSION: u32 = 1;

    /// Serializes the lock to the JSON that is stored in etcd.
    pub fn to_bytes(&self) -> Result<Vec<u8>, serde_json::Error> {
        serde_json::to_vec(self)
    }

    /// Parses the JSON that is stored in etcd. Fails on an unknown format version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, LockRecordError> {
        #[derive(Deserialize)]
        struct VersionOnly {
            version: u32,
        }
        let format: VersionOnly = serde_json::from_slice(bytes)?;
        match format.version {
            Self::VERSION => serde_json::from_slice(bytes).map_err(LockRecordError::from),
            other => Err(LockRecordError::UnsupportedFormat { version: other }),
        }
    }

    /// Describes why the lock is held, such as "to reboot". Defragmentation needs the lock because
    /// the etcd member is as unavailable as during a restart.
    pub fn describe_purpose(&self) -> &'static str {
        match self.order.as_deref() {
            Some(DEFRAGMENT_OPERATION) => "to defragment etcd",
            _ => self.purpose.description(),
        }
    }

    /// Returns a message that states who holds the lock, why, and since when.
    pub fn describe_holder(&self) -> String {
        let since = u64::try_from(self.since).unwrap_or_default();
        let since = std::time::UNIX_EPOCH + std::time::Duration::from_secs(since);
        format!(
            "{} holds the maintenance lock, {}, since {}: only one control plane may be down at a time",
            self.holder,
            self.describe_purpose(),
            rfc3339(since)
        )
    }

    /// Returns a hint for an operator who is waiting for the lock.
    pub fn hint_for_waiting_operator(&self) -> String {
        let name = &self.holder;
        format!(
            "machinectl status -n {name} shows what the lock holder is waiting for; if that \
             machine is permanently gone, run: machinectl etcd remove-member {name}"
        )
    }
}

/// The maintenance lock as read from etcd, with the revision that distinguishes it from any earlier
/// or later lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ObservedLock {
    /// The stored lock record.
    #[serde(rename = "turn")]
    pub maintenance_lock: MaintenanceLock,
    /// The etcd revision of the lock's key.
    pub revision: i64,
}

/// The state of the maintenance lock from one machine's point of view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LockStatus<'a> {
    /// The machine needs no lock, because its etcd member is not a voter or is the only voter.
    NotNeeded,
    /// This machine holds the lock.
    Ours(&'a ObservedLock),
    /// The lock is free. Contains the stale lock if its holder is no longer an etcd member.
    Free(Option<&'a ObservedLock>),
    /// Another machine holds the lock.
    Held(&'a MaintenanceLock),
    /// The lock cannot be read, for the given reason.
    Unknown(&'a str),
}

/// Returns the state of the maintenance lock for the machine whose etcd member is `own`.
pub fn lock_status<'a>(
    members: &[EtcdMember],
    own: MemberId,
    maintenance_lock: &'a Probe<ObservedLock>,
) -> LockStatus<'a> {
    let mut voters = members.iter().filter(|m| !m.learner);
    if voters.clone().count() < 2 || !voters.any(|m| m.id == own) {
        return LockStatus::NotNeeded;
    }
    match maintenance_lock {
        Probe::Absent => LockStatus::Free(None),
        Probe::Seen(observed) if observed.maintenance_lock.member == own => {
            LockStatus::Ours(observed)
        }
        Probe::Seen(observed)
            if members
                .iter()
                .all(|m| m.id != observed.maintenance_lock.member) =>
        {
            LockStatus::Free(Some(observed))
        }
        Probe::Seen(observed) => LockStatus::Held(&observed.maintenance_lock),
        Probe::Unreadable(why) => LockStatus::Unknown(why),
    }
}

/// The reason why this machine must not go down now.
#[derive(Debug)]
pub enum DowntimeRefusal {
    /// etcd would lose its quorum.
    QuorumAtRisk {
        /// The explanation, including the voter counts.
        why: String,
        /// Whether any etcd member is not responding.
        others_unreachable: bool,
    },
    /// Another machine holds the maintenance lock.
    LockHeld(String),
    /// The maintenance lock cannot be read at the moment.
    LockUnreadable(String),
}

impl DowntimeRefusal {
    /// Whether the cause may be temporary, so that a prompt retry could succeed.
    pub fn may_be_transient(&self) -> bool {
        match self {
            Self::QuorumAtRisk {
                others_unreachable, ..
            } => *others_unreachable,
            Self::LockHeld(_) => false,
            Self::LockUnreadable(_) => true,
        }
    }

    /// Returns the explanation for the operator.
    pub fn into_message(self) -> String {
        let (Self::QuorumAtRisk { why, .. } | Self::LockHeld(why) | Self::LockUnreadable(why)) =
            self;
        why
    }
}

/// Checks that this machine may go down, and returns the lock status. Fails if etcd would lose its
/// quorum, or if the maintenance lock is held by another machine or is unreadable.
pub fn check_downtime_allowed<'a>(
    own: MemberId,
    members: &[EtcdMember],
    maintenance_lock: &'a Probe<ObservedLock>,
) -> Result<LockStatus<'a>, DowntimeRefusal> {
    if let Some(why) = membership::reason_not_to_stop_member(members, own) {
        let others_unreachable = !members.iter().all(EtcdMember::is_responding);
        return Err(DowntimeRefusal::QuorumAtRisk {
            why,
            others_unreachable,
        });
    }
    match lock_status(members, own, maintenance_lock) {
        LockStatus::Held(maintenance_lock) => {
            let why = format!(
                "{}. {}",
                maintenance_lock.describe_holder(),
                maintenance_lock.hint_for_waiting_operator()
            );
            Err(DowntimeRefusal::LockHeld(why))
        }
        LockStatus::Unknown(why) => {
            let why = format!("cannot read the maintenance lock: {why}");
            Err(DowntimeRefusal::LockUnreadable(why))
        }
        status => Ok(status),
    }
}

/// Returns the purpose to store in this machine's lock. If the machine already holds the lock in
/// order to leave etcd, that purpose overrides `wanted`.
pub fn lock_purpose_to_store(
    wanted: LockPurpose,
    own: MemberId,
    existing: Option<&ObservedLock>,
) -> LockPurpose {
    let is_own_leave_lock = |observed: &ObservedLock| {
        observed.maintenance_lock.member == own
            && observed.maintenance_lock.purpose == LockPurpose::Leave
    };
    if existing.is_some_and(is_own_leave_lock) {
        LockPurpose::Leave
    } else {
        wanted
    }
}

/// Returns why etcd member `id` must not be removed while another member holds the lock in order to
/// leave. That member may disappear at any moment, so the rest must form a quorum without both.
/// Returns `None` if the removal is safe or no other member is leaving.
pub fn reason_not_to_remove_while_another_leaves(
    members: &[EtcdMember],
    id: MemberId,
    maintenance_lock: Option<&MaintenanceLock>,
) -> Option<String> {
    let leaver = maintenance_lock.filter(|maintenance_lock| {
        maintenance_lock.purpose == LockPurpose::Leave && maintenance_lock.member != id
    })?;
    let mark_leaver_down = |member: &EtcdMember| {
        if member.id == leaver.member {
            EtcdMember {
                applied: Probe::Absent,
                ..member.clone()
            }
        } else {
            member.clone()
        }
    };
    let members: Vec<_> = members.iter().map(mark_leaver_down).collect();
    let why = membership::reason_not_to_remove_member(&members, id)?;
    Some(format!("{}, and {why}", leaver.describe_holder()))
}

/// Whether acquiring `maintenance_lock` only renews a lock that the same etcd member already holds.
pub fn is_lock_renewal(
    maintenance_lock: &MaintenanceLock,
    existing: Option<&ObservedLock>,
) -> bool {
    existing.is_some_and(|observed| observed.maintenance_lock.member == maintenance_lock.member)
}

/// The maintenance lock record in etcd cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum LockRecordError {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(
        "the maintenance lock record in etcd has format version {version}, but this agent supports only version {}",
        MaintenanceLock::VERSION
    )]
    UnsupportedFormat { version: u32 },
}

#[cfg(test)]
mod tests;
