use super::*;

fn maintenance_lock(member: u64) -> MaintenanceLock {
    MaintenanceLock {
        version: MaintenanceLock::VERSION,
        holder: format!("cp{member}"),
        member: MemberId(member),
        purpose: Purpose::RestartEtcd,
        boot: "b".to_owned(),
        since: 1_795_219_200,
        order: None,
    }
}

#[test]
fn what_another_release_wrote_is_understood() {
    let frozen = r#"{"version":1,"holder":"cp2","member":"2","purpose":"reboot","boot":"b","since":1795219200,"order":"reboot-7"}"#;
    let expected = MaintenanceLock {
        purpose: Purpose::Reboot,
        order: Some("reboot-7".to_owned()),
        ..maintenance_lock(2)
    };
    assert_eq!(
        MaintenanceLock::read(frozen.as_bytes()).as_ref(),
        Ok(&expected)
    );
    assert_eq!(expected.written().unwrap(), frozen.as_bytes());
    let words = [
        (Purpose::Reboot, "reboot"),
        (Purpose::Shutdown, "shutdown"),
        (Purpose::Leave, "leave"),
        (Purpose::RestartEtcd, "restart-etcd"),
        (Purpose::RestartApiServer, "restart-api-server"),
    ];
    for (purpose, word) in words {
        assert_eq!(
            serde_json::to_string(&purpose).unwrap(),
            format!("\"{word}\"")
        );
    }
    // A newer release may add fields, or use a new format version.
    let more = frozen.replace("\"boot\"", "\"more\":1,\"boot\"");
    assert_eq!(MaintenanceLock::read(more.as_bytes()), Ok(expected));
    let why = MaintenanceLock::read(br#"{"version":2,"who":"cp2"}"#).unwrap_err();
    assert!(why.contains("has format version 2"), "{why}");
    assert!(MaintenanceLock::read(b"junk").is_err());
}

#[test]
fn one_at_a_time_and_only_members_count() {
    let member = |id, learner| Member {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: Vec::new(),
        learner,
        leader: false,
        applied: Probe::Absent,
    };
    let seen = |id| {
        Probe::Seen(LockSeen {
            maintenance_lock: maintenance_lock(id),
            revision: 7,
        })
    };
    let three = [member(1, false), member(2, false), member(3, true)];
    let unknown = Probe::Unreadable("junk".to_owned());
    for (maintenance_lock, expected) in [
        (&Probe::Absent, Stand::Free(None)),
        (&seen(1), Stand::Ours(seen(1).seen().unwrap())),
        (&seen(2), Stand::Held(&maintenance_lock(2))),
        // A learner counts as an etcd member, so its lock is not considered abandoned.
        (&seen(3), Stand::Held(&maintenance_lock(3))),
        (&seen(9), Stand::Free(seen(9).seen())),
        (&unknown, Stand::Unknown("junk")),
    ] {
        assert_eq!(stand(&three, MemberId(1), maintenance_lock), expected);
    }
    // A learner, a machine that is not an etcd member, and a sole voter do not need the lock.
    for (members, own) in [(&three[..], 3), (&three[..], 9), (&three[1..], 2)] {
        assert_eq!(
            stand(members, MemberId(own), &seen(1)),
            Stand::NotNeeded,
            "{own}"
        );
    }
    assert!(renews(&maintenance_lock(1), seen(1).seen()));
    assert!(!renews(&maintenance_lock(1), seen(2).seen()) && !renews(&maintenance_lock(1), None));
}

#[test]
fn who_waits_is_told_for_whom_and_what_helps() {
    let maintenance_lock = maintenance_lock(2);
    assert_eq!(
        maintenance_lock.held(),
        "cp2 holds the maintenance lock, to restart etcd, since 2026-11-21T00:00:00Z: only one control plane may be down at a time"
    );
    assert!(
        maintenance_lock
            .next_step()
            .ends_with("machinectl etcd remove cp2")
    );
}

#[test]
fn beside_one_that_leaves_nobody_is_removed_whom_the_rest_needs() {
    let member = |id: u64, answers| Member {
        id: MemberId(id),
        name: format!("cp{id}"),
        peer_urls: Vec::new(),
        learner: false,
        leader: false,
        applied: if answers {
            Probe::Seen(9)
        } else {
            Probe::Absent
        },
    };
    // With one dead member and one leaving member, five members keep a quorum, but three do not.
    let three = [member(1, true), member(2, true), member(3, false)];
    let five = [&three[..], &[member(4, true), member(5, true)]].concat();
    let leaves = |id| MaintenanceLock {
        purpose: Purpose::Leave,
        ..maintenance_lock(id)
    };
    let refused = |members: &[Member], maintenance_lock: &MaintenanceLock| {
        removal_refused(members, MemberId(3), Some(maintenance_lock))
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
    assert_eq!(removal_refused(&three, MemberId(3), None), None);
}

#[test]
fn who_is_about_to_leave_still_is_when_it_is_told_to_reboot() {
    let over = |member, purpose| LockSeen {
        maintenance_lock: MaintenanceLock {
            purpose,
            ..maintenance_lock(member)
        },
        revision: 7,
    };
    let wanted = |over: Option<&LockSeen>| purpose(Purpose::Reboot, MemberId(1), over);
    assert_eq!(wanted(Some(&over(1, Purpose::Leave))), Purpose::Leave);
    assert_eq!(
        wanted(Some(&over(1, Purpose::RestartEtcd))),
        Purpose::Reboot
    );
    assert_eq!(wanted(Some(&over(2, Purpose::Leave))), Purpose::Reboot);
    assert_eq!(wanted(None), Purpose::Reboot);
}
