//! Tests the preflight checks for etcd disaster recovery and their messages.

use super::*;
use crate::etcd::health::{ObservedMember, ReportedEtcdMemberStatus};
use crate::etcd::membership::EtcdMember;

/// Builds the preflight state of `cp1`. Each row is an etcd member's name and whether the member
/// responds; `readable` is whether etcd serves reads.
fn preflight(rows: &[(&str, bool)], readable: bool) -> EtcdRecoveryContext {
    let member = |(index, (name, responds)): (usize, &(&str, bool))| ObservedMember {
        member: EtcdMember {
            id: MemberId(index as u64),
            name: (*name).to_owned(),
            peer_urls: vec![format!("https://{name}:2380")],
            learner: false,
            leader: false,
            applied: Probe::Absent,
        },
        told: if *responds {
            Probe::Seen(ReportedEtcdMemberStatus {
                raft_index: index as u64,
                ..ReportedEtcdMemberStatus::default()
            })
        } else {
            Probe::Unreadable("silent".to_owned())
        },
        alarms: Vec::new(),
    };
    let mut members: Vec<_> = rows.iter().enumerate().map(member).collect();
    for observed in &mut members {
        if let Probe::Seen(status) = &observed.told {
            observed.member.applied = Probe::Seen(status.raft_index);
        }
    }
    EtcdRecoveryContext {
        name: "cp1".to_owned(),
        peer_url: "https://cp1:2380".to_owned(),
        own_id: None,
        etcd: ObservedEtcdCluster {
            maintenance_lock: Probe::Absent,
            members,
            stale_alarms: Vec::new(),
            read: if readable {
                Probe::Seen(())
            } else {
                Probe::Unreadable("silent".to_owned())
            },
        },
        data: Probe::Seen(()),
        set_aside: Vec::new(),
        endpoint_responds: false,
        has_remote_api_servers: false,
        bootstrapping: false,
        ca_key_digest: Some("ours".to_owned()),
        retired_ca_key_digests: vec!["retired".to_owned()],
    }
}

#[test]
fn recovery_is_refused_while_other_members_or_the_cluster_respond() {
    let lost = [("cp1", true), ("cp2", false), ("cp3", false)];
    for (rows, readable, expected) in [
        (&lost[..], false, None),
        (
            &[("cp1", false), ("cp2", false), ("cp3", false)],
            false,
            None,
        ),
        (&[], false, None),
        (
            &[("cp1", true), ("cp2", true), ("cp3", false)],
            true,
            Some("2 of 3 voters respond, and a quorum needs 2"),
        ),
        (
            &[("cp1", true)],
            true,
            Some("etcd has a quorum and needs no recovery: 1 of 1"),
        ),
        (
            &[("cp1", false), ("cp2", true), ("cp3", false)],
            false,
            Some(
                "still respond (cp2): 1 of 3 voters respond, and etcd recovers automatically once 2",
            ),
        ),
    ] {
        let refused = preflight(rows, readable).reason_recovery_is_unsafe(&RecoverySource::Data);
        assert_eq!(
            refused.is_some(),
            expected.is_some(),
            "{rows:?}: {refused:?}"
        );
        assert!(
            refused.iter().zip(expected).all(|(r, w)| r.contains(w)),
            "{refused:?}"
        );
    }
    // The refusal explains how to undo a mistake by restoring an older snapshot.
    let snapshot = RecoverySource::Snapshot {
        sha256: "aa".to_owned(),
    };
    let refused = |rows| {
        preflight(rows, true)
            .reason_recovery_is_unsafe(&snapshot)
            .unwrap()
    };
    assert!(refused(&[("cp1", true)]).contains("repeat the command with --force"));
    let three = refused(&[("cp1", true), ("cp2", true), ("cp3", true)]);
    assert!(
        three.contains("shut down every other etcd member first") && !three.contains("--force")
    );
    let alone = EtcdRecoveryContext {
        endpoint_responds: true,
        ..preflight(&[], false)
    };
    assert!(
        alone
            .reason_recovery_is_unsafe(&RecoverySource::Data)
            .unwrap()
            .contains("second cluster")
    );
}

#[test]
fn recovery_is_refused_without_source_data_or_during_bootstrap_else_lists_its_effects() {
    let lost = preflight(&[("cp1", true), ("cp2", false), ("cp3", false)], false);
    assert_eq!(
        lost.reason_recovery_is_impossible(&RecoverySource::Data),
        None
    );
    let wiped = EtcdRecoveryContext {
        data: Probe::Absent,
        ..lost.clone()
    };
    assert!(
        wiped
            .reason_recovery_is_impossible(&RecoverySource::Data)
            .unwrap()
            .contains("no data on this machine")
    );
    let of = |operation: &str| RecoverySource::Aside {
        order: operation.to_owned(),
    };
    let twice = EtcdRecoveryContext {
        set_aside: vec!["leave-7".to_owned(), "recover-8".to_owned()],
        ..wiped.clone()
    };
    assert_eq!(twice.reason_recovery_is_impossible(&of("leave-7")), None);
    let unknown = twice
        .reason_recovery_is_impossible(&of("../leave-7"))
        .unwrap();
    assert!(
        unknown.contains("available: leave-7, recover-8"),
        "{unknown}"
    );
    assert!(
        twice
            .describe_state_and_consequences(&of("leave-7"))
            .join("\n")
            .contains("--from-backup")
    );
    let serves = preflight(&[("cp1", true)], true);
    assert!(
        serves.reason_recovery_is_unsafe(&of("leave-7")).is_none()
            && serves
                .reason_recovery_is_unsafe(&RecoverySource::Data)
                .is_some()
    );
    let joined = preflight(&[("cp1", true), ("cp2", true)], true);
    assert!(joined.reason_recovery_is_unsafe(&of("leave-7")).is_some());
    let bootstrapping = EtcdRecoveryContext {
        bootstrapping: true,
        ..lost.clone()
    };
    assert!(
        bootstrapping
            .reason_recovery_is_impossible(&RecoverySource::Data)
            .is_some()
    );
    let text = lost
        .describe_state_and_consequences(&RecoverySource::Data)
        .join("\n");
    for expected in [
        "member cp1 (this machine) responds",
        "member cp2 is not responding: silent",
        "cp1 has the most recent data of the etcd members that respond",
        "cp2, cp3 must not restart with the old etcd data",
        "member.before-recover-",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
}

#[test]
fn error_lists_undecryptable_secrets_and_how_to_fix_them() {
    assert_eq!(undecryptable_secrets_message(&[], true), None);
    let status = undecryptable_secrets_message(&["a/1", "a/2", "b/1", "b/2"], true).unwrap();
    for expected in [
        "a/1, a/2, b/1 and 1 more",
        "previousEncryptionKey",
        "secrets.yaml.oldN",
    ] {
        assert!(status.contains(expected), "{status}");
    }
    let foreign = undecryptable_secrets_message(&["a/1"], false).unwrap();
    assert!(
        foreign.contains("does not have: a/1. ") && foreign.contains("unencrypted"),
        "{foreign}"
    );
}

#[test]
fn snapshot_from_before_a_ca_rotation_belongs_to_this_cluster() {
    let context = preflight(&[("cp1", true)], true);
    for (cas, is_foreign, is_from_before) in [
        (&["ours"][..], false, false),
        (&["retired"], false, true),
        (&["retired", "ours"], false, true),
        (&["theirs"], true, false),
    ] {
        let cas: Vec<_> = cas.iter().map(ToString::to_string).collect();
        assert_eq!(context.is_from_other_cluster(&cas), is_foreign, "{cas:?}");
        assert_eq!(
            context.is_from_before_rotation(&cas),
            is_from_before,
            "{cas:?}"
        );
    }
}
