//! Decides whether the etcd member of an old machine may be removed during a takeover.

use std::net::IpAddr;

use machine_config::{OldMachine, Takeover};

use super::maintenance_lock::{
    LockStatus, ObservedLock, lock_status, reason_not_to_remove_while_another_leaves,
};
use super::membership::{EtcdMember, peer_url_ip, reason_not_to_remove_member};
use crate::health::probe::Probe;

/// Whether an etcd member has a machine's name or listens on one of its addresses.
pub fn is_member_of_machine(
    member_name: &str,
    peer_urls: &[String],
    machine_name: &str,
    addresses: &[IpAddr],
) -> bool {
    member_name == machine_name || is_member_at(peer_urls, addresses)
}

/// Whether an etcd member with these peer URLs listens on one of the addresses.
pub fn is_member_at(peer_urls: &[String], addresses: &[IpAddr]) -> bool {
    let mut peers = peer_urls.iter().filter_map(|url| peer_url_ip(url));
    peers.any(|ip| addresses.contains(&ip))
}

/// Returns the old machine that runs an etcd member. The address takes precedence, because a member
/// of a host etcd has its own name, which another machine may have too.
pub fn old_machine_of_member<'a>(
    takeover: &'a Takeover,
    member_name: &str,
    peer_urls: &[String],
) -> Option<&'a OldMachine> {
    let mut machines = takeover.machines.iter();
    machines
        .find(|old| is_member_at(peer_urls, &[old.address]))
        .or_else(|| takeover.machine(member_name))
}

/// The decision on a request to remove an old machine's etcd member.
#[derive(Debug, PartialEq, Eq)]
pub enum MemberRemoval<'a> {
    /// Take the maintenance lock for the member first, replacing this record.
    UnderLock(Option<&'a ObservedLock>),
    /// The member casts no vote, so its removal needs no lock.
    WithoutLock,
    /// The maintenance lock is not available, for this reason.
    Wait(String),
    /// etcd would lose its quorum, for this reason.
    Refuse(String),
}

/// Applies the quorum check and the rules of the maintenance lock to the removal of `member`.
pub fn plan_member_removal<'a>(
    members: &[EtcdMember],
    member: &EtcdMember,
    lock: &'a Probe<ObservedLock>,
) -> MemberRemoval<'a> {
    if let Some(why) = reason_not_to_remove_member(members, member.id) {
        return MemberRemoval::Refuse(why);
    }
    match lock_status(members, member.id, lock) {
        LockStatus::NotNeeded => MemberRemoval::WithoutLock,
        LockStatus::Ours(record) => MemberRemoval::UnderLock(Some(record)),
        LockStatus::Free(record) => MemberRemoval::UnderLock(record),
        // The lock's holder may be unable to continue until the dead member is removed.
        LockStatus::Held(held) if !member.is_responding() => {
            reason_not_to_remove_while_another_leaves(members, member.id, Some(held))
                .map_or(MemberRemoval::WithoutLock, MemberRemoval::Wait)
        }
        LockStatus::Held(held) => MemberRemoval::Wait(held.describe_holder()),
        LockStatus::Unknown(why) => {
            MemberRemoval::Wait(format!("cannot read the maintenance lock: {why}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::maintenance_lock::{LockPurpose, MaintenanceLock};
    use crate::etcd::membership::MemberId;

    /// Plans the removal of the first member. In `states`, `+` responds and `-` is down.
    fn outcome(states: &str, holder: Option<(u64, LockPurpose)>) -> &'static str {
        let member = |(id, state): (u64, char)| EtcdMember {
            id: MemberId(id),
            name: format!("cp{id}"),
            peer_urls: Vec::new(),
            learner: false,
            leader: false,
            applied: if state == '+' {
                Probe::Seen(1)
            } else {
                Probe::Absent
            },
        };
        let members: Vec<_> = (1..).zip(states.chars()).map(member).collect();
        let lock = holder.map_or(Probe::Absent, |(id, purpose)| {
            Probe::Seen(ObservedLock {
                maintenance_lock: MaintenanceLock {
                    version: MaintenanceLock::VERSION,
                    holder: format!("cp{id}"),
                    member: MemberId(id),
                    purpose,
                    boot: String::new(),
                    since: 0,
                    order: None,
                },
                revision: 7,
            })
        });
        match plan_member_removal(&members, &members[0], &lock) {
            MemberRemoval::UnderLock(None) => "lock",
            MemberRemoval::UnderLock(Some(_)) => "replace lock",
            MemberRemoval::WithoutLock => "no lock",
            MemberRemoval::Wait(_) => "wait",
            MemberRemoval::Refuse(_) => "refuse",
        }
    }

    #[test]
    fn member_belongs_to_the_machine_at_its_address_whatever_its_name() {
        let text = include_bytes!("../../../config/tests/documents/accepted/takeover.yaml");
        let config = machine_config::parse_and_validate(text).unwrap().config;
        for (name, host, expected) in [
            ("etcd1", 11, Some("old1")),
            ("old1", 12, Some("old2")),
            ("old1", 99, Some("old1")),
            ("etcd1", 99, None),
        ] {
            let urls = [format!("https://192.0.2.{host}:2380")];
            let found = old_machine_of_member(config.takeover().unwrap(), name, &urls);
            assert_eq!(found.map(|old| old.name.as_str()), expected);
        }
    }

    #[test]
    fn removal_keeps_the_quorum_and_respects_the_maintenance_lock() {
        use LockPurpose::{Leave, Reboot};
        for (states, holder, expected) in [
            ("++++", None, "lock"),
            ("++", None, "lock"),
            ("+", None, "refuse"),
            ("++-", None, "refuse"),
            ("++++", Some((1, Leave)), "replace lock"),
            ("++++", Some((9, Leave)), "replace lock"),
            ("++++", Some((2, Reboot)), "wait"),
            ("-+++", Some((2, Reboot)), "no lock"),
            ("-++", Some((2, Leave)), "wait"),
        ] {
            assert_eq!(outcome(states, holder), expected, "{states} {holder:?}");
        }
    }
}
