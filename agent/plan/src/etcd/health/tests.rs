use super::*;

const MIB: u64 = 1 << 20;

/// Builds an observed etcd cluster from rows of the form "name state alarms". The state is `leads`,
/// `follows`, `learns`, or `-` for an unreachable member.
fn observed_cluster(rows: &[&str], read_succeeds: bool) -> ObservedEtcdCluster {
    let member = |(index, row): (usize, &&str)| {
        let words: Vec<_> = row.split(' ').collect();
        let responds = words[1] != "-";
        let why = || "no response within 5 s".to_owned();
        ObservedMember {
            member: EtcdMember {
                id: MemberId(index as u64 + 10),
                name: words[0].to_owned(),
                peer_urls: vec![format!("https://{}:2380", words[0])],
                learner: words[1] == "learns",
                leader: words[1] == "leads",
                applied: if responds {
                    Probe::Seen(7)
                } else {
                    Probe::Unreadable(why())
                },
            },
            told: if responds {
                Probe::Seen(ReportedEtcdMemberStatus {
                    db_bytes: 100 * MIB,
                    db_bytes_in_use: 30 * MIB,
                    ..ReportedEtcdMemberStatus::default()
                })
            } else {
                Probe::Unreadable(why())
            },
            alarms: words[2..].iter().map(|&alarm| alarm.to_owned()).collect(),
        }
    };
    ObservedEtcdCluster {
        maintenance_lock: Probe::Absent,
        stale_alarms: Vec::new(),
        members: rows.iter().enumerate().map(member).collect(),
        read: if read_succeeds {
            Probe::Seen(())
        } else {
            Probe::Unreadable("no response".to_owned())
        },
    }
}

#[test]
fn reports_unreachable_members_lost_quorum_missing_leader_learners_and_alarms() {
    for (rows, read_succeeds, expected) in [
        (
            &["cp1 leads", "cp2 follows", "cp3 follows"][..],
            true,
            &[][..],
        ),
        (
            &["cp1 leads", "cp2 follows", "cp3 -"],
            true,
            &[
                "etcd member cp3 is not responding: no response within 5 s / start the etcd \
                 member's machine; if it is permanently gone, run: machinectl etcd remove-member \
                 cp3",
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
        let findings = observed_cluster(rows, read_succeeds).find_problems();
        let messages: Vec<_> = findings
            .iter()
            .map(|f| format!("{} / {}", f.cause, f.next))
            .collect();
        assert_eq!(messages.len(), expected.len(), "{rows:?}: {messages:?}");
        for (messages, expected) in messages.iter().zip(expected) {
            assert!(messages.starts_with(expected), "{messages}");
        }
    }
}

#[test]
fn advises_against_one_an_even_number_or_more_than_seven_etcd_voters() {
    for (count, expected) in [
        (1, Some("a single etcd voter tolerates no failure")),
        (2, Some("two etcd voters tolerate no failure")),
        (3, None),
        (
            4,
            Some("4 etcd voters have a failure tolerance of 1, the same as 3 voters"),
        ),
        (5, None),
        (9, Some("seven are enough")),
    ] {
        let advice = observed_cluster(&vec!["cp follows"; count], true).informational_notes();
        assert_eq!(advice.len(), usize::from(expected.is_some()), "{advice:?}");
        assert!(
            advice.iter().zip(expected).all(|(a, w)| a.contains(w)),
            "{advice:?}"
        );
    }
}

#[test]
fn disarm_is_refused_for_corrupt_alarm_unreachable_member_or_database_near_quota() {
    let mut etcd = observed_cluster(&["cp1 leads NOSPACE", "cp2 follows", "cp3 -"], true);
    let refused = |etcd: &ObservedEtcdCluster, id, alarm| {
        etcd.reason_not_to_disarm_alarm(MemberId(id), alarm)
    };
    assert_eq!(refused(&etcd, 10, "NOSPACE"), None);
    assert!(refused(&etcd, 12, "NOSPACE").is_some());
    assert!(refused(&etcd, 10, "CORRUPT").is_some());
    if let Probe::Seen(status) = &mut etcd.members[0].told {
        assert_eq!(status.fragmentation_percent(), 70);
        status.quota_bytes = 100 * MIB;
    }
    let why = refused(&etcd, 10, "NOSPACE").unwrap();
    assert!(why.contains("machinectl etcd defrag first"), "{why}");
}
