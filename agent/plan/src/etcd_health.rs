//! What is wrong with etcd, all of it, and what to do about each.

use serde::Serialize;

use crate::maintenance_lock::LockSeen;
use crate::membership::{Member, MemberId, quorum, voters};
use crate::observed::Probe;

/// What a member says of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    /// etcd's version.
    pub version: String,
    /// Its file's size.
    pub db_bytes: u64,
    /// As much of it as holds data.
    pub db_bytes_in_use: u64,
    /// What the file may grow to; 0 where it does not say.
    pub quota_bytes: u64,
    /// The election that it knows of.
    pub raft_term: u64,
    /// The end of its log.
    pub raft_index: u64,
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// What it finds wrong itself.
    pub errors: Vec<String>,
}

/// A member and what it says.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MemberSeen {
    /// As listed.
    pub member: Member,
    /// Its own words.
    pub told: Probe<MemberStatus>,
    /// Raised by it or about it: "NOSPACE", "CORRUPT".
    pub alarms: Vec<String>,
}

/// etcd as a whole.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct EtcdSeen {
    /// Every member that anybody lists.
    pub members: Vec<MemberSeen>,
    /// Alarms of who is no member any more.
    pub alarms_left: Vec<(MemberId, String)>,
    /// Whether something could be read by the quorum's word.
    pub read: Probe<()>,
    /// Whose turn it is to be away.
    pub maintenance_lock: Probe<LockSeen>,
}

/// One thing that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// What.
    pub cause: String,
    /// The next safe step.
    pub next: String,
}

/// As whose etcd raises an alarm that is about all members.
pub const NOBODY: MemberId = MemberId(0);

/// etcd's word for a database that has reached its bound.
pub const NOSPACE: &str = "NOSPACE";

/// Fragmentation, in hundredths, from which a defragmentation is worth its pause.
pub const FRAGMENTED: u64 = 40;

impl MemberStatus {
    /// How much of the file holds nothing, in hundredths.
    pub fn fragmentation(&self) -> u64 {
        let idle = self.db_bytes.saturating_sub(self.db_bytes_in_use);
        (idle.saturating_mul(100))
            .checked_div(self.db_bytes)
            .unwrap_or(0)
    }

    /// Whether it is about to be full: etcd says so before a write that would not fit.
    pub const fn has_hardly_room(&self) -> bool {
        self.db_bytes / 9 >= self.quota() / 10
    }

    /// Whether its file has come half of the way to that.
    pub const fn is_half_full(&self) -> bool {
        self.db_bytes >= self.quota() / 2
    }

    /// Whether what it holds, and cannot give back, has come near its bound.
    pub const fn fills(&self) -> bool {
        self.db_bytes_in_use / 8 >= self.quota() / 10
    }

    /// What the file may grow to: etcd's default where it does not say.
    pub const fn quota(&self) -> u64 {
        match self.quota_bytes {
            0 => 2 << 30,
            quota => quota,
        }
    }
}

impl EtcdSeen {
    /// The members as listed.
    pub fn listed(&self) -> Vec<Member> {
        self.members.iter().map(|m| m.member.clone()).collect()
    }

    /// Everything that is wrong.
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut find = |cause: String, next: String| findings.push(Finding { cause, next });
        let (all, answer) = voters(&self.listed());
        if let Probe::Unreadable(why) = &self.read {
            let (cause, next) = match all {
                0 => (
                    format!("no member of etcd answers: {why}"),
                    "bring the control plane machines up; machinectl status says what each waits for"
                        .to_owned(),
                ),
                _ => (
                    format!(
                        "etcd serves nothing: of {all} voters {answer} answer, and {} are needed",
                        quorum(all)
                    ),
                    "bring voters up; if they are gone for good: machinectl etcd recover --dry-run -n NODE"
                        .to_owned(),
                ),
            };
            find(cause, next);
        } else if !self.members.iter().any(|m| m.member.leader) {
            find(
                "no leader is known".to_owned(),
                "ask again in some seconds; then machinectl status, on each control plane"
                    .to_owned(),
            );
        }
        for seen in &self.members {
            let name = seen.member.shown();
            if let Probe::Unreadable(why) = &seen.told {
                // One that has not started yet has no name.
                let wanted = match seen.member.name.as_str() {
                    "" => seen.member.id.to_string(),
                    name => name.to_owned(),
                };
                find(
                    format!("{name} does not answer: {why}"),
                    format!(
                        "bring its machine up; if it is gone for good: machinectl etcd remove {wanted}"
                    ),
                );
            }
            if seen.told == Probe::Absent {
                find(
                    format!("at the address of {name} is a member of another cluster"),
                    format!("machinectl status -n {name}"),
                );
            }
            if seen.member.learner {
                find(
                    format!("{name} has no vote yet"),
                    format!("wait: machinectl status --wait -n {name}"),
                );
            }
            for alarm in &seen.alarms {
                find(
                    format!("{name} raises the alarm {alarm}"),
                    remedy(alarm, name),
                );
            }
        }
        for (id, alarm) in &self.alarms_left {
            if *id == NOBODY {
                find(
                    format!("the members' data differs, and etcd cannot tell whose is wrong: {alarm}"),
                    "machinectl etcd snapshot from each (-n; a leader hands over first), and compare; take out who \
                     is wrong (machinectl etcd remove --force, then leave --discard), then machinectl etcd \
                     alarms disarm --force"
                        .to_owned(),
                );
                continue;
            }
            find(
                format!("{id}, which is no member any more, has left the alarm {alarm}"),
                "machinectl etcd alarms disarm".to_owned(),
            );
        }
        findings
    }

    /// What its size is worth, and who of its machines may be away. Nothing is wrong with that.
    pub fn advice(&self) -> Vec<String> {
        let held = self
            .maintenance_lock
            .seen()
            .map(|seen| seen.maintenance_lock.held());
        self.size().into_iter().chain(held).collect()
    }

    fn size(&self) -> Vec<String> {
        let (all, _) = voters(&self.listed());
        let outlive = all.saturating_sub(quorum(all));
        match all {
            0 => Vec::new(),
            1 => vec!["one voter outlives none that dies: three outlive one".to_owned()],
            2 => vec![
                "two voters outlive none that dies, and either's death stops both: add a third"
                    .to_owned(),
            ],
            even if even % 2 == 0 => vec![format!(
                "{even} voters outlive {outlive}, as {} do: an odd number is better",
                even - 1
            )],
            many if many > 7 => vec![format!(
                "{many} voters make each write slow: seven are enough"
            )],
            _ => Vec::new(),
        }
    }

    /// Whether it takes no writes for want of room.
    pub fn is_full(&self) -> bool {
        let full = |alarm: &String| alarm == NOSPACE;
        let members = self.members.iter().flat_map(|seen| &seen.alarms);
        let left = self.alarms_left.iter().map(|(_, alarm)| alarm);
        members.chain(left).any(full)
    }

    /// Why an alarm should not be taken back yet; none where its cause is gone, or its member.
    pub fn disarm_refused(&self, id: MemberId, alarm: &str) -> Option<String> {
        if id == NOBODY {
            return Some(format!(
                "{alarm} is about all members, and nothing here can tell that its cause is gone"
            ));
        }
        let seen = self.members.iter().find(|m| m.member.id == id)?;
        let name = seen.member.shown();
        match (alarm, &seen.told) {
            (NOSPACE, Probe::Seen(told)) if told.has_hardly_room() => Some(format!(
                "{name}'s database has {} of {} bytes: machinectl etcd defrag first; where that gives too \
                 little back, a larger quota-backend-bytes",
                told.db_bytes,
                told.quota()
            )),
            (NOSPACE, Probe::Seen(_)) => None,
            (NOSPACE, _) => Some(format!("{name} does not answer")),
            _ => Some(format!(
                "{name} raises {alarm}, and nothing here can tell that its cause is gone"
            )),
        }
    }
}

// While CORRUPT is raised etcd writes nothing, and nobody can take a turn: who is to go is taken out from elsewhere.
fn remedy(alarm: &str, name: &str) -> String {
    match alarm {
        NOSPACE => "machinectl etcd defrag, then machinectl etcd alarms disarm".to_owned(),
        "CORRUPT" => format!(
            "its data differs from the leader's. Where the leader's is right: machinectl etcd remove {name} \
             --force, then machinectl etcd leave --discard -n {name}"
        ),
        _ => format!("machinectl status -n {name}"),
    }
}

#[cfg(test)]
mod tests;
