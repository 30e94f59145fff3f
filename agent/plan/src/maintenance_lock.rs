//! The lock that a machine holds while it is away: of those that serve etcd and the API together, one at a time. People
//! are told whose turn it is.

use serde::{Deserialize, Serialize};

use crate::membership::{self, Member, MemberId};
use crate::observed::Probe;
use crate::render::rfc3339;

/// Why a machine waits that has just lost sight of the others.
pub const FALTER: &str =
    "etcd's members do not answer at the moment, and did less than a minute ago";

/// The order of a member that gives back room.
pub const DEFRAGMENT: &str = "defragment";

/// What a machine needs its turn for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// It goes down, and comes back.
    Reboot,
    /// It goes down, until somebody turns it on.
    Shutdown,
    /// Its member leaves etcd.
    Leave,
    /// Its member starts again with other arguments.
    RestartEtcd,
    /// Its API server does.
    RestartApiServer,
    /// What only a later release knows: whose turn it is, and when it ends, is told by the rest.
    #[serde(other)]
    Other,
}

impl Purpose {
    const fn words(self) -> &'static str {
        match self {
            Self::Reboot => "to reboot",
            Self::Shutdown => "to shut down",
            Self::Leave => "to leave etcd",
            Self::RestartEtcd => "to restart etcd",
            Self::RestartApiServer => "to restart its API server",
            Self::Other => "for what a later release does",
        }
    }

    /// The word used in ids.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Reboot => "reboot",
            Self::Shutdown => "shutdown",
            Self::Leave => "leave",
            Self::RestartEtcd => "restart-etcd",
            Self::RestartApiServer => "restart-api-server",
            Self::Other => "other",
        }
    }

    /// Whether it is kubelet that does it, some time after it was told by a manifest.
    pub const fn restarts(self) -> bool {
        matches!(self, Self::RestartEtcd | Self::RestartApiServer)
    }
}

impl std::fmt::Display for Purpose {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.words())
    }
}

/// One machine's turn, as etcd keeps it for all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceLock {
    /// Format of this record: 1.
    pub version: u32,
    /// The machine's name, for people.
    pub holder: String,
    /// Whose it is: who is not listed any more has none.
    pub member: MemberId,
    /// For what.
    pub purpose: Purpose,
    /// The boot in which it was taken.
    pub boot: String,
    /// When, by the holder's clock, in Unix seconds.
    pub since: i64,
    /// By which order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
}

impl MaintenanceLock {
    /// The format's version.
    pub const VERSION: u32 = 1;

    /// As it is kept.
    pub fn written(&self) -> Result<Vec<u8>, String> {
        serde_json::to_vec(self).map_err(|e| e.to_string())
    }

    /// Of what is kept.
    pub fn read(bytes: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Format {
            version: u32,
        }
        let format: Format = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
        match format.version {
            Self::VERSION => serde_json::from_slice(bytes).map_err(|e| e.to_string()),
            other => Err(format!(
                "its version is {other}, this agent knows {}",
                Self::VERSION
            )),
        }
    }

    /// For what it was taken. A member that gives back room answers as little as one that restarts.
    pub fn what_for(&self) -> &'static str {
        match self.order.as_deref() {
            Some(DEFRAGMENT) => "to defragment etcd",
            _ => self.purpose.words(),
        }
    }

    /// Who has it, for what and since when.
    pub fn held(&self) -> String {
        let since = u64::try_from(self.since).unwrap_or_default();
        let since = std::time::UNIX_EPOCH + std::time::Duration::from_secs(since);
        format!(
            "{} holds the maintenance lock, {}, since {}: one control plane at a time",
            self.holder,
            self.what_for(),
            rfc3339(since)
        )
    }

    /// What whoever waits for it can do.
    pub fn next_step(&self) -> String {
        let name = &self.holder;
        format!(
            "machinectl status -n {name} says what it waits for; if it is gone for good: machinectl etcd \
             remove {name}"
        )
    }
}

/// A turn, and what tells it from any other that was or will be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LockSeen {
    /// What is kept.
    #[serde(rename = "turn")]
    pub maintenance_lock: MaintenanceLock,
    /// etcd's revision of it.
    pub revision: i64,
}

/// What another's turn, or none, means for a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stand<'a> {
    /// Nobody else has to do with it: it has no vote, or the only one.
    NotNeeded,
    /// It has its turn.
    Ours(&'a LockSeen),
    /// Nobody has one, or only who is no member any more.
    Free(Option<&'a LockSeen>),
    /// Another machine has it.
    Held(&'a MaintenanceLock),
    /// It cannot be told.
    Unknown(&'a str),
}

/// Where the machine with this member stands.
pub fn stand<'a>(
    members: &[Member],
    own: MemberId,
    maintenance_lock: &'a Probe<LockSeen>,
) -> Stand<'a> {
    let mut voters = members.iter().filter(|m| !m.learner);
    if voters.clone().count() < 2 || !voters.any(|m| m.id == own) {
        return Stand::NotNeeded;
    }
    match maintenance_lock {
        Probe::Absent => Stand::Free(None),
        Probe::Seen(seen) if seen.maintenance_lock.member == own => Stand::Ours(seen),
        Probe::Seen(seen) if members.iter().all(|m| m.id != seen.maintenance_lock.member) => {
            Stand::Free(Some(seen))
        }
        Probe::Seen(seen) => Stand::Held(&seen.maintenance_lock),
        Probe::Unreadable(why) => Stand::Unknown(why),
    }
}

/// Why this machine may not be away.
#[derive(Debug)]
pub enum MustStay {
    /// etcd would lose its quorum.
    Needed {
        /// With the numbers.
        why: String,
        /// Whether a member does not answer.
        others_silent: bool,
    },
    /// Another has the turn.
    Waits(String),
    /// At the moment it cannot be told.
    Unclear(String),
}

impl MustStay {
    /// Whether it may be over in a moment.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Needed { others_silent, .. } => *others_silent,
            Self::Waits(_) => false,
            Self::Unclear(_) => true,
        }
    }

    /// In words.
    pub fn why(self) -> String {
        let (Self::Needed { why, .. } | Self::Waits(why) | Self::Unclear(why)) = self;
        why
    }
}

/// Where this machine stands, unless the others could not do without it or it is another's turn.
pub fn may_be_missed<'a>(
    own: MemberId,
    members: &[Member],
    maintenance_lock: &'a Probe<LockSeen>,
) -> Result<Stand<'a>, MustStay> {
    if let Some(why) = membership::absence_refused(members, own) {
        let others_silent = !members.iter().all(Member::answers);
        return Err(MustStay::Needed { why, others_silent });
    }
    match stand(members, own, maintenance_lock) {
        Stand::Held(maintenance_lock) => {
            let why = format!(
                "{}. {}",
                maintenance_lock.held(),
                maintenance_lock.next_step()
            );
            Err(MustStay::Waits(why))
        }
        Stand::Unknown(why) => {
            let why = format!("cannot read the maintenance lock: {why}");
            Err(MustStay::Unclear(why))
        }
        stand => Ok(stand),
    }
}

/// What a machine's turn is for from now on. Who is about to leave is, whatever else it is told meanwhile.
pub fn purpose(wanted: Purpose, own: MemberId, over: Option<&LockSeen>) -> Purpose {
    let leaves = |seen: &LockSeen| {
        seen.maintenance_lock.member == own && seen.maintenance_lock.purpose == Purpose::Leave
    };
    if over.is_some_and(leaves) {
        Purpose::Leave
    } else {
        wanted
    }
}

/// Why this member must not be removed while another has its turn to leave, and may be gone at the next
/// moment: what is left without both has to be a quorum. None where it may, or where nobody leaves.
pub fn removal_refused(
    members: &[Member],
    id: MemberId,
    maintenance_lock: Option<&MaintenanceLock>,
) -> Option<String> {
    let leaver = maintenance_lock.filter(|maintenance_lock| {
        maintenance_lock.purpose == Purpose::Leave && maintenance_lock.member != id
    })?;
    let silent = |member: &Member| {
        if member.id == leaver.member {
            Member {
                applied: Probe::Absent,
                ..member.clone()
            }
        } else {
            member.clone()
        }
    };
    let members: Vec<_> = members.iter().map(silent).collect();
    let why = membership::removal_refused(&members, id)?;
    Some(format!("{}, and {why}", leaver.held()))
}

/// Whether a turn that is taken is the taker's already.
pub fn renews(maintenance_lock: &MaintenanceLock, over: Option<&LockSeen>) -> bool {
    over.is_some_and(|seen| seen.maintenance_lock.member == maintenance_lock.member)
}

#[cfg(test)]
mod tests;
