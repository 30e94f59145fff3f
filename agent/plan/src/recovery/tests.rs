//! Tests the preflight checks for etcd disaster recovery and their messages.

use super::*;
use crate::etcd_health::{MemberSeen, MemberStatus};
use crate::membership::Member;

/// Builds the preflight state of `cp1`. Each row is an etcd member's name and whether the member
/// responds; `readable` is whether etcd serves reads.
fn survey(rows: &[(&str, bool)], read: bool) -> Survey {
    let member = |(index, (name, answers)): (usize, &(&str, bool))| MemberSeen {
        member: Member {
            id: MemberId(index as u64),
            name: (*name).to_owned(),
            peer_urls: vec![format!("https://{name}:2380")],
            learner: false,
            leader: false,
            applied: Probe::Absent,
        },
        told: if *answers {
            Probe::Seen(MemberStatus {
                raft_index: index as u64,
                ..MemberStatus::default()
            })
        } else {
            Probe::Unreadable("silent".to_owned())
        },
        alarms: Vec::new(),
    };
    let mut members: Vec<_> = rows.iter().enumerate().map(member).collect();
    for seen in &mut members {
        if let Probe::Seen(told) = &seen.told {
            seen.member.applied = Probe::Seen(told.raft_index);
        }
    }
    Survey {
        name: "cp1".to_owned(),
        peer_url: "https://cp1:2380".to_owned(),
        own: None,
        etcd: EtcdSeen {
            maintenance_lock: Probe::Absent,
            members,
            alarms_left: Vec::new(),
            read: if read {
                Probe::Seen(())
            } else {
                Probe::Unreadable("silent".to_owned())
            },
        },
        data: Probe::Seen(()),
        aside: Vec::new(),
        endpoint_answers: false,
        api_elsewhere: false,
        bootstrapping: false,
        authority: Some("ours".to_owned()),
    }
}

#[test]
fn nothing_is_recovered_beside_what_lives() {
    let lost = [("cp1", true), ("cp2", false), ("cp3", false)];
    for (rows, read, words) in [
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
        (&[("cp1", true)], true, Some("etcd has a quorum and needs no recovery: 1 of 1")),
        (
            &[("cp1", false), ("cp2", true), ("cp3", false)],
            false,
            Some("still respond (cp2): 1 of 3 voters respond, and etcd recovers automatically once 2"),
        ),
    ] {
        let refused = survey(rows, read).refused(&RecoverySource::Data);
        assert_eq!(refused.is_some(), words.is_some(), "{rows:?}: {refused:?}");
        assert!(
            refused.iter().zip(words).all(|(r, w)| r.contains(w)),
            "{refused:?}"
        );
    }
    // The refusal explains how to undo a mistake by restoring an older snapshot.
    let copy = RecoverySource::Snapshot {
        sha256: "aa".to_owned(),
    };
    let refused = |rows| survey(rows, true).refused(&copy).unwrap();
    assert!(refused(&[("cp1", true)]).contains("repeat the command with --force"));
    let three = refused(&[("cp1", true), ("cp2", true), ("cp3", true)]);
    assert!(three.contains("shut down every other etcd member first") && !three.contains("--force"));
    let alone = Survey {
        endpoint_answers: true,
        ..survey(&[], false)
    };
    assert!(
        alone
            .refused(&RecoverySource::Data)
            .unwrap()
            .contains("second cluster")
    );
}

#[test]
fn what_cannot_be_is_forbidden_and_what_can_be_is_explained() {
    let lost = survey(&[("cp1", true), ("cp2", false), ("cp3", false)], false);
    assert_eq!(lost.forbidden(&RecoverySource::Data), None);
    let wiped = Survey {
        data: Probe::Absent,
        ..lost.clone()
    };
    assert!(
        wiped
            .forbidden(&RecoverySource::Data)
            .unwrap()
            .contains("no data on this machine")
    );
    let of = |order: &str| RecoverySource::Aside {
        order: order.to_owned(),
    };
    let twice = Survey {
        aside: vec!["leave-7".to_owned(), "recover-8".to_owned()],
        ..wiped.clone()
    };
    assert_eq!(twice.forbidden(&of("leave-7")), None);
    let unknown = twice.forbidden(&of("../leave-7")).unwrap();
    assert!(
        unknown.contains("available: leave-7, recover-8"),
        "{unknown}"
    );
    assert!(
        twice
            .explained(&of("leave-7"))
            .join("\n")
            .contains("--from-backup")
    );
    let serves = survey(&[("cp1", true)], true);
    assert!(
        serves.refused(&of("leave-7")).is_none() && serves.refused(&RecoverySource::Data).is_some()
    );
    let joined = survey(&[("cp1", true), ("cp2", true)], true);
    assert!(joined.refused(&of("leave-7")).is_some());
    let bootstrapping = Survey {
        bootstrapping: true,
        ..lost.clone()
    };
    assert!(bootstrapping.forbidden(&RecoverySource::Data).is_some());
    let text = lost.explained(&RecoverySource::Data).join("\n");
    for words in [
        "member cp1 (this machine) responds",
        "member cp2 is not responding: silent",
        "cp1 has the most recent data of the etcd members that respond",
        "cp2, cp3 must not restart with the old etcd data",
        "member.before-recover-",
    ] {
        assert!(text.contains(words), "{words}: {text}");
    }
}

#[test]
fn secrets_that_nobody_could_read_are_named_with_the_way_out() {
    assert_eq!(unreadable(&[], true), None);
    let told = unreadable(&["a/1", "a/2", "b/1", "b/2"], true).unwrap();
    for words in [
        "a/1, a/2, b/1 and 1 more",
        "previousEncryptionKey",
        "secrets.yaml.oldN",
    ] {
        assert!(told.contains(words), "{told}");
    }
    let foreign = unreadable(&["a/1"], false).unwrap();
    assert!(
        foreign.contains("does not have: a/1. ") && foreign.contains("unencrypted"),
        "{foreign}"
    );
}
