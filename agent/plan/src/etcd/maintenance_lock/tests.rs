use super::*;

fn maintenance_lock(member: u64) -> MaintenanceLock {
    MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: format!("cp{member}"),
        member: MemberId(member),
        purpose: LockPurpose::RestartEtcd,
        boot: "b".to_owned(),
        since: 1_795_219_200,
        order: None,
    }
}

#[test]
fn lock_json_is_stable_ignores_unknown_fields_and_rejects_a_newer_format_version() {
    let frozen = r#"{"version":1,"holder":"cp2","member":"2","purpose":"reboot","boot":"b","since":1795219200,"order":"reboot-7"}"#;
    let expected = MaintenanceLock {
        purpose: LockPurpose::Reboot,
        order: Some("reboot-7".to_owned()),
        ..maintenance_lock(2)
    };
    assert_eq!(
        MaintenanceLock::from_bytes(frozen.as_bytes()).unwrap(),
        expected
    );
    assert_eq!(expected.to_bytes().unwrap(), frozen.as_bytes());
    let words = [
        (LockPurpose::Reboot, "reboot"),
        (LockPurpose::Shutdown, "shutdown"),
        (LockPurpose::Leave, "leave"),
        (LockPurpose::RestartEtcd, "restart-etcd"),
        (LockPurpose::RestartApiServer, "restart-api-server"),
    ];
    for (purpose, word) in words {
        assert_eq!(
            serde_json::to_string(&purpose).unwrap(),
            format!("\"{word}\"")
        );
    }
    // A newer release may add fields, or use a new format version.
    let more = frozen.replace("\"boot\"", "\"more\":1,\"boot\"");
    assert_eq!(
        MaintenanceLock::from_bytes(more.as_bytes()).unwrap(),
        expected
    );
    let why = MaintenanceLock::from_bytes(br#"{"version":2,"who":"cp2"}"#)
        .unwrap_err()
        .to_string();
    assert!(why.contains("has format version 2"), "{why}");
    assert!(MaintenanceLock::from_bytes(b"junk").is_err());
}

#[test]
fn lock_is_free_if_its_holder_left_etcd_and_not_needed_by_non_voters_or_a_sole_voter() {
    let member = |id, learner| EtcdMember {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: Vec::new(),
        learner,
        leader: false,
        applied: Probe::Absent,
    };
    let observed = |id| {
        Probe::Seen(ObservedLock {
            maintenance_lock: maintenance_lock(id),
            revision: 7,
        })
    };
    let three = [member(1, false), member(2, false), member(3, true)];
    let unknown = Probe::Unreadable("junk".to_owned());
    for (maintenance_lock, expected) in [
        (&Probe::Absent, LockStatus::Free(None)),
        (&observed(1), LockStatus::Ours(observed(1).seen().unwrap())),
        (&observed(2), LockStatus::Held(&maintenance_lock(2))),
        // A learner counts as an etcd member, so its lock is not considered abandoned.
        (&observed(3), LockStatus::Held(&maintenance_lock(3))),
        (&observed(9), LockStatus::Free(observed(9).seen())),
        (&unknown, LockStatus::Unknown("junk")),
    ] {
        assert_eq!(lock_status(&three, MemberId(1), maintenance_lock), expected);
    }
    // A learner, a machine that is not an etcd member, and a sole voter do not need the lock.
    for (members, own) in [(&three[..], 3), (&three[..], 9), (&three[1..], 2)] {
        assert_eq!(
            lock_status(members, MemberId(own), &observed(1)),
            LockStatus::NotNeeded,
            "{own}"
        );
    }
    assert!(is_lock_renewal(&maintenance_lock(1), observed(1).seen()));
    assert!(
        !is_lock_renewal(&maintenance_lock(1), observed(2).seen())
            && !is_lock_renewal(&maintenance_lock(1), None)
    );
}

#[test]
fn lock_message_names_the_holder_its_purpose_and_the_next_step() {
    let maintenance_lock = maintenance_lock(2);
    assert_eq!(
        maintenance_lock.describe_holder(),
        "cp2 holds the maintenance lock, to restart etcd, since 2026-11-21T00:00:00Z: only one control plane may be down at a time"
    );
    assert!(
        maintenance_lock
            .hint_for_waiting_operator()
            .ends_with("machinectl etcd remove-member cp2")
    );
}

#[test]
fn etcd_member_removal_needs_a_quorum_without_the_leaving_lock_holder() {
    let member = |id: u64, responds| EtcdMember {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: Vec::new(),
        learner: false,
        leader: false,
        applied: if responds {
            Probe::Seen(9)
        } else {
            Probe::Absent
        },
    };
    // With one dead member and one leaving member, five members keep a quorum, but three do not.
    let three = [member(1, true), member(2, true), member(3, false)];
    let five = [&three[..], &[member(4, true), member(5, true)]].concat();
    let leaves = |id| MaintenanceLock {
        purpose: LockPurpose::Leave,
        ..maintenance_lock(id)
    };
    let refused = |members: &[EtcdMember], maintenance_lock: &MaintenanceLock| {
        reason_not_to_remove_while_another_leaves(members, MemberId(3), Some(maintenance_lock))
    };
    let why = refused(&three, &leaves(1)).unwrap();
    assert!(
        why.starts_with("cp1 holds the maintenance lock, to leave etcd")
            && why.contains("only 1 of 3 etcd voters respond"),
        "{why}"
    );
    assert_eq!(refused(&five, &leaves(1)), None);
    // The removal is allowed if the removed member is the leaving one, if the lock holder only
    // restarts, or if the lock is free.
    assert_eq!(refused(&three, &leaves(3)), None);
    assert_eq!(refused(&three, &maintenance_lock(1)), None);
    assert_eq!(
        reason_not_to_remove_while_another_leaves(&three, MemberId(3), None),
        None
    );
}

#[test]
fn lock_held_for_leaving_etcd_keeps_that_purpose_on_reboot() {
    let existing = |member, purpose| ObservedLock {
        maintenance_lock: MaintenanceLock {
            purpose,
            ..maintenance_lock(member)
        },
        revision: 7,
    };
    let wanted = |existing: Option<&ObservedLock>| {
        lock_purpose_to_store(LockPurpose::Reboot, MemberId(1), existing)
    };
    assert_eq!(
        wanted(Some(&existing(1, LockPurpose::Leave))),
        LockPurpose::Leave
    );
    assert_eq!(
        wanted(Some(&existing(1, LockPurpose::RestartEtcd))),
        LockPurpose::Reboot
    );
    assert_eq!(
        wanted(Some(&existing(2, LockPurpose::Leave))),
        LockPurpose::Reboot
    );
    assert_eq!(wanted(None), LockPurpose::Reboot);
}
