use super::*;

const MIB: u64 = 1 << 20;

/// Builds an observed etcd cluster from rows of the form "name state alarms". The state is `leads`,
/// `follows`, `learns`, or `-` for an unreachable member.
fn seen(rows: &[&str], read: bool) -> EtcdSeen {
    let member = |(index, row): (usize, &&str)| {
        let words: Vec<_> = row.split(' ').collect();
        let answers = words[1] != "-";
        let why = || "no response within 5 s".to_owned();
        MemberSeen {
            member: Member {
                id: MemberId(index as u64 + 10),
                name: words[0].to_owned(),
                peer_urls: vec![format!("https://{}:2380", words[0])],
                learner: words[1] == "learns",
                leader: words[1] == "leads",
                applied: if answers {
                    Probe::Seen(7)
                } else {
                    Probe::Unreadable(why())
                },
            },
            told: if answers {
                Probe::Seen(MemberStatus {
                    db_bytes: 100 * MIB,
                    db_bytes_in_use: 30 * MIB,
                    ..MemberStatus::default()
                })
            } else {
                Probe::Unreadable(why())
            },
            alarms: words[2..].iter().map(|&alarm| alarm.to_owned()).collect(),
        }
    };
    EtcdSeen {
        maintenance_lock: Probe::Absent,
        alarms_left: Vec::new(),
        members: rows.iter().enumerate().map(member).collect(),
        read: if read {
            Probe::Seen(())
        } else {
            Probe::Unreadable("no response".to_owned())
        },
    }
}

#[test]
fn all_causes_are_told_each_with_the_next_step() {
    for (rows, read, expected) in [
        (
            &["cp1 leads", "cp2 follows", "cp3 follows"][..],
            true,
            &[][..],
        ),
        (
            &["cp1 leads", "cp2 follows", "cp3 -"],
            true,
            &[
                "etcd member cp3 is not responding: no response within 5 s / start the member's machine; if it is permanently gone, run: machinectl etcd remove cp3",
            ],
        ),
        (
            &["cp1 follows", "cp2 -", "cp3 -"],
            false,
            &[
                "etcd cannot serve requests: 1 of 3 voters respond, and a quorum needs 2 / start \
                 the machines of the etcd voters; if they are permanently gone, run: machinectl \
                 etcd recover",
                "etcd member cp2 is not responding",
                "etcd member cp3 is not responding",
            ],
        ),
        (&[], false, &["no etcd member is responding"]),
        (&["cp1 follows"], true, &["etcd has no known leader"]),
        (
            &["cp1 leads NOSPACE", "cp2 learns CORRUPT"],
            true,
            &[
                "etcd member cp1 has raised the NOSPACE alarm / machinectl etcd defrag",
                "etcd member cp2 is still a learner",
                "etcd member cp2 has raised the CORRUPT alarm / this member's data differs",
            ],
        ),
    ] {
        let findings = seen(rows, read).findings();
        let said: Vec<_> = findings
            .iter()
            .map(|f| format!("{} / {}", f.cause, f.next))
            .collect();
        assert_eq!(said.len(), expected.len(), "{rows:?}: {said:?}");
        for (said, expected) in said.iter().zip(expected) {
            assert!(said.starts_with(expected), "{said}");
        }
    }
}

#[test]
fn sizes_that_are_not_worth_their_members_are_told() {
    for (count, words) in [
        (1, Some("a single etcd voter tolerates no failure")),
        (2, Some("two etcd voters tolerate no failure")),
        (3, None),
        (4, Some("4 etcd voters have a failure tolerance of 1, the same as 3 voters")),
        (5, None),
        (9, Some("seven are enough")),
    ] {
        let advice = seen(&vec!["cp follows"; count], true).advice();
        assert_eq!(advice.len(), usize::from(words.is_some()), "{advice:?}");
        assert!(
            advice.iter().zip(words).all(|(a, w)| a.contains(w)),
            "{advice:?}"
        );
    }
}

#[test]
fn an_alarm_stays_while_its_cause_does() {
    let mut etcd = seen(&["cp1 leads NOSPACE", "cp2 follows", "cp3 -"], true);
    let refused = |etcd: &EtcdSeen, id, alarm| etcd.disarm_refused(MemberId(id), alarm);
    assert_eq!(refused(&etcd, 10, "NOSPACE"), None);
    assert!(refused(&etcd, 12, "NOSPACE").is_some());
    assert!(refused(&etcd, 10, "CORRUPT").is_some());
    if let Probe::Seen(told) = &mut etcd.members[0].told {
        assert_eq!(told.fragmentation(), 70);
        told.quota_bytes = 100 * MIB;
    }
    let why = refused(&etcd, 10, "NOSPACE").unwrap();
    assert!(why.contains("machinectl etcd defrag first"), "{why}");
}
