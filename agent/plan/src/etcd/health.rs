//! Diagnoses the etcd cluster: lists every problem, each with a suggested next step.

pub mod disks;

use serde::Serialize;

use crate::etcd::maintenance_lock::ObservedLock;
use crate::etcd::membership::{EtcdMember, MemberId, count_total_and_responding_voters, quorum};
use crate::health::probe::Probe;

/// The status that an etcd member reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ReportedEtcdMemberStatus {
    /// The member's etcd version.
    pub version: String,
    /// The size of the member's database file in bytes.
    pub db_bytes: u64,
    /// The number of bytes in the database file that hold data.
    pub db_bytes_in_use: u64,
    /// The database size quota in bytes, or 0 if the member does not report it.
    pub quota_bytes: u64,
    /// The member's current Raft term.
    pub raft_term: u64,
    /// The index of the last entry in the member's Raft log.
    pub raft_index: u64,
    /// Whether the member knows of a leader.
    pub has_leader: bool,
    /// The errors that the member reports.
    pub errors: Vec<String>,
}

/// An etcd member with its reported status and its alarms.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ObservedMember {
    /// The member's entry in etcd's member list.
    pub member: EtcdMember,
    /// The status that the member reported. `Absent` if a member of another cluster answers at its
    /// address.
    pub told: Probe<ReportedEtcdMemberStatus>,
    /// The alarms that are active for this member, such as "NOSPACE" or "CORRUPT".
    pub alarms: Vec<String>,
}

/// The observed state of the whole etcd cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ObservedEtcdCluster {
    /// Every member that appears in any member list.
    pub members: Vec<ObservedMember>,
    /// The active alarms that belong to no current member.
    #[serde(rename = "alarms_left")]
    pub stale_alarms: Vec<(MemberId, String)>,
    /// The result of a quorum read, which shows whether etcd can serve requests.
    pub read: Probe<()>,
    /// The maintenance lock, if any machine holds it.
    pub maintenance_lock: Probe<ObservedLock>,
}

/// One problem with the etcd cluster, and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EtcdProblem {
    /// A description of the problem.
    pub cause: String,
    /// The next safe step for the operator.
    pub next: String,
}

/// The member ID that etcd uses for an alarm that concerns all members.
pub const CLUSTER_WIDE_ALARM_MEMBER_ID: MemberId = MemberId(0);

/// The name of the alarm that etcd raises when a database reaches its quota.
pub const NOSPACE_ALARM: &str = "NOSPACE";

/// The fragmentation percentage at which defragmenting a member is worth the pause in service.
pub const DEFRAG_THRESHOLD_PERCENT: u64 = 40;

impl ReportedEtcdMemberStatus {
    /// Returns the percentage of the database file that is unused.
    pub fn fragmentation_percent(&self) -> u64 {
        let unused = self.db_bytes.saturating_sub(self.db_bytes_in_use);
        (unused.saturating_mul(100))
            .checked_div(self.db_bytes)
            .unwrap_or(0)
    }

    /// Whether the database file has reached 90% of its quota. etcd raises its alarm slightly below
    /// the quota, before a write that would not fit.
    pub const fn is_db_file_near_quota(&self) -> bool {
        self.db_bytes / 9 >= self.quota() / 10
    }

    /// Whether the database file has reached half of its quota.
    pub const fn is_db_at_least_half_of_quota(&self) -> bool {
        self.db_bytes >= self.quota() / 2
    }

    /// Whether the data in use, which defragmentation cannot reclaim, has reached 80% of the quota.
    pub const fn is_data_near_quota(&self) -> bool {
        self.db_bytes_in_use / 8 >= self.quota() / 10
    }

    /// Returns the database size quota in bytes, or etcd's default of 2 GiB if the member does not
    /// report it.
    pub const fn quota(&self) -> u64 {
        match self.quota_bytes {
            0 => 2 << 30,
            quota => quota,
        }
    }
}

impl ObservedEtcdCluster {
    /// Returns the members as they appear in etcd's member list.
    pub fn member_list(&self) -> Vec<EtcdMember> {
        self.members.iter().map(|m| m.member.clone()).collect()
    }

    /// Returns every problem with the etcd cluster, each with a suggested next step.
    pub fn find_problems(&self) -> Vec<EtcdProblem> {
        let mut findings = Vec::new();
        let mut add_finding =
            |cause: String, next: String| findings.push(EtcdProblem { cause, next });
        let (voter_count, responding) = count_total_and_responding_voters(&self.member_list());
        if let Probe::Unreadable(why) = &self.read {
            let (cause, next) = match voter_count {
                0 => (
                    format!("no etcd member is responding: {why}"),
                    "start the control plane machines; machinectl status shows what each is \
                     waiting for"
                        .to_owned(),
                ),
                _ => (
                    format!(
                        "etcd cannot serve requests: {responding} of {voter_count} voters \
                         respond, and a quorum needs {}",
                        quorum(voter_count)
                    ),
                    "start the machines of the etcd voters; if they are permanently gone, run: \
                     machinectl etcd recover --dry-run -n NODE"
                        .to_owned(),
                ),
            };
            add_finding(cause, next);
        } else if !self.members.iter().any(|m| m.member.leader) {
            add_finding(
                "etcd has no known leader".to_owned(),
                "retry in a few seconds; if etcd still has no leader, run machinectl status on \
                 each control plane"
                    .to_owned(),
            );
        }
        for observed in &self.members {
            let name = observed.member.display_name();
            if let Probe::Unreadable(why) = &observed.told {
                // A member that has not started yet has no name, so the hint uses its ID.
                let name_or_id = match observed.member.name.as_str() {
                    "" => observed.member.id.to_string(),
                    name => name.to_owned(),
                };
                add_finding(
                    format!("etcd member {name} is not responding: {why}"),
                    format!(
                        "start the etcd member's machine; if it is permanently gone, run: machinectl etcd remove-member {name_or_id}"
                    ),
                );
            }
            if observed.told == Probe::Absent {
                add_finding(
                    format!("a member of another etcd cluster responds at the address of {name}"),
                    format!("machinectl status -n {name}"),
                );
            }
            if observed.member.learner {
                add_finding(
                    format!("etcd member {name} is still a learner"),
                    format!(
                        "wait for the etcd learner's promotion to a voting member: machinectl status --wait -n {name}"
                    ),
                );
            }
            for alarm in &observed.alarms {
                add_finding(
                    format!("etcd member {name} has raised the {alarm} alarm"),
                    alarm_remedy(alarm, name),
                );
            }
        }
        for (id, alarm) in &self.stale_alarms {
            if *id == CLUSTER_WIDE_ALARM_MEMBER_ID {
                add_finding(
                    format!(
                        "the etcd members' data differs, and etcd cannot determine which member is wrong: {alarm}"
                    ),
                    "run machinectl etcd snapshot for each member (with -n; transfer leadership \
                     away from the leader first) and compare the snapshots; remove the member \
                     with the wrong data (machinectl etcd remove-member --force, then leave --discard), \
                     then run machinectl etcd alarm disarm --force"
                        .to_owned(),
                );
                continue;
            }
            add_finding(
                format!("the {alarm} alarm of removed etcd member {id} is still active"),
                "machinectl etcd alarm disarm".to_owned(),
            );
        }
        findings
    }

    /// Returns notes that are not problems: advice on the number of voters, and who holds the
    /// maintenance lock.
    pub fn informational_notes(&self) -> Vec<String> {
        let lock_note = self
            .maintenance_lock
            .seen()
            .map(|observed| observed.maintenance_lock.describe_holder());
        self.size_advice().into_iter().chain(lock_note).collect()
    }

    fn size_advice(&self) -> Vec<String> {
        let (voter_count, _) = count_total_and_responding_voters(&self.member_list());
        let tolerance = voter_count.saturating_sub(quorum(voter_count));
        match voter_count {
            0 => Vec::new(),
            1 => vec![
                "a single etcd voter tolerates no failure; three voters tolerate one".to_owned(),
            ],
            2 => vec![
                "two etcd voters tolerate no failure, because losing either stops both: add a \
                 third voter"
                    .to_owned(),
            ],
            even if even % 2 == 0 => vec![format!(
                "{even} etcd voters have a failure tolerance of {tolerance}, the same as {} \
                 voters: use an odd number",
                even - 1
            )],
            many if many > 7 => vec![format!(
                "{many} etcd voters slow down every write: seven are enough"
            )],
            _ => Vec::new(),
        }
    }

    /// Whether etcd rejects writes because a NOSPACE alarm is active.
    pub fn has_nospace_alarm(&self) -> bool {
        let is_nospace = |alarm: &String| alarm == NOSPACE_ALARM;
        let members = self.members.iter().flat_map(|observed| &observed.alarms);
        let orphaned = self.stale_alarms.iter().map(|(_, alarm)| alarm);
        members.chain(orphaned).any(is_nospace)
    }

    /// Returns why an alarm should not be disarmed yet, or `None` if its cause or its member no
    /// longer exists.
    pub fn reason_not_to_disarm_alarm(&self, id: MemberId, alarm: &str) -> Option<String> {
        if id == CLUSTER_WIDE_ALARM_MEMBER_ID {
            return Some(format!(
                "the {alarm} alarm concerns all etcd members, and the agent cannot verify that its cause is resolved"
            ));
        }
        let observed = self.members.iter().find(|m| m.member.id == id)?;
        let name = observed.member.display_name();
        match (alarm, &observed.told) {
            (NOSPACE_ALARM, Probe::Seen(status)) if status.is_db_file_near_quota() => {
                Some(format!(
                    "the database of etcd member {name} uses {} of {} bytes: run machinectl etcd \
                     defrag first; if that frees too little, increase quota-backend-bytes",
                    status.db_bytes,
                    status.quota()
                ))
            }
            (NOSPACE_ALARM, Probe::Seen(_)) => None,
            (NOSPACE_ALARM, _) => Some(format!(
                "cannot check the database size, because etcd member {name} is not responding"
            )),
            _ => Some(format!(
                "etcd member {name} has raised the {alarm} alarm, and the agent cannot verify that its cause is resolved"
            )),
        }
    }
}

// While the CORRUPT alarm is active, etcd accepts no writes and the maintenance lock cannot be
// acquired. The corrupt member must therefore be removed from another machine.
fn alarm_remedy(alarm: &str, name: &str) -> String {
    match alarm {
        NOSPACE_ALARM => "machinectl etcd defrag, then machinectl etcd alarm disarm".to_owned(),
        "CORRUPT" => format!(
            "this member's data differs from the leader's. If the leader's data is correct, run: \
             machinectl etcd remove-member {name} --force, then machinectl etcd leave --discard -n \
             {name}"
        ),
        _ => format!("machinectl status -n {name}"),
    }
}

#[cfg(test)]
mod tests;
