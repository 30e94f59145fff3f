//! Tests the etcd calls of the machine API against a fake node.

use machine_node::etcd::backup::folder::Folder;
use machine_node::ledger::Acceptance;
use machine_node::testing::Scratch;
use machine_node::testing::backups::{kept, put};
use machine_plan::etcd_health::{EtcdSeen, MemberSeen, MemberStatus};
use machine_plan::membership::{Member, MemberId};
use machine_plan::observed::Probe;
use machined_proto::v1;
use machined_proto::v1::etcd_recover_request::Part;
use machined_proto::v1::machine_service_client::MachineServiceClient;
use sha2::{Digest, Sha256};
use tonic::Code;
use tonic::transport::Channel;

use crate::api::fixture::{Served, channel, cluster, served};

const MIB: u64 = 1 << 20;

async fn admin(served: &Served) -> MachineServiceClient<Channel> {
    let certificate = cluster().client("alice", "machined:admin");
    MachineServiceClient::new(channel(served.address, Some(&certificate)).await.unwrap().0)
}

/// Builds an observed etcd with members cp1, cp2 and so on. Each item of `used` is the MiB in use
/// of a 100 MiB database, or `None` for an unreachable member.
fn seen(used: &[Option<u64>], read: bool) -> EtcdSeen {
    let member = |(index, used): (usize, &Option<u64>)| {
        let id = index as u64 + 1;
        let silent = || "silent".to_owned();
        MemberSeen {
            member: Member {
                id: MemberId(id),
                name: format!("cp{id}"),
                peer_urls: vec![format!("https://cp{id}:2380")],
                learner: false,
                leader: id == 1 && read,
                applied: used.map_or_else(|| Probe::Unreadable(silent()), |_| Probe::Seen(9)),
            },
            told: match used {
                Some(used) => Probe::Seen(MemberStatus {
                    db_bytes: 100 * MIB,
                    db_bytes_in_use: used * MIB,
                    ..MemberStatus::default()
                }),
                None => Probe::Unreadable(silent()),
            },
            alarms: Vec::new(),
        }
    };
    EtcdSeen {
        maintenance_lock: Probe::Absent,
        alarms_left: Vec::new(),
        members: used.iter().enumerate().map(member).collect(),
        read: if read {
            Probe::Seen(())
        } else {
            Probe::Unreadable("no quorum".to_owned())
        },
    }
}

async fn defragment(served: &Served, members: &[&str], force: bool) -> Result<Vec<String>, String> {
    let request = v1::EtcdDefragmentRequest {
        members: members.iter().map(|&name| name.to_owned()).collect(),
        force,
    };
    let mut told = Vec::new();
    let said = |status: tonic::Status| status.message().to_owned();
    let mut client = admin(served).await;
    let stream = client.etcd_defragment(request).await.map_err(said)?;
    let mut stream = stream.into_inner();
    while let Some(more) = stream.message().await.map_err(said)? {
        told.push(format!("{}: {}", more.member, more.message));
    }
    Ok(told)
}

#[tokio::test]
async fn a_defragmentation_is_one_after_the_other_the_leader_last_and_never_where_it_hurts() {
    let served = served().await;
    let set = |etcd| *served.control.seen.lock().unwrap() = Some(etcd);
    for (etcd, words) in [
        (
            seen(&[Some(10), Some(10), None], true),
            "etcd is unhealthy, because each member is unavailable during its defragmentation: etcd member cp3 is not responding",
        ),
        (
            seen(&[Some(10), None, None], false),
            "etcd is not serving requests: no quorum",
        ),
        (seen(&[Some(10)], true), "etcd has only one member"),
        (
            seen(&[Some(10), Some(10)], true),
            "only 1 of 2 etcd voters would respond",
        ),
    ] {
        set(etcd);
        let refused = defragment(&served, &[], false).await.unwrap_err();
        assert!(refused.contains(words), "{refused}");
    }
    set(seen(&[Some(10), Some(10), Some(70)], true));
    let told = defragment(&served, &[], false).await.unwrap();
    let order = [
        "cp2: defragmenting;",
        "cp2: defragmented from",
        "cp3: skipped: only 30 %",
        "cp1: transferred leadership to cp2",
        "cp1: defragmenting;",
        "cp1: defragmented from",
    ];
    assert_eq!(told.len(), order.len(), "{told:?}");
    for (told, words) in told.iter().zip(order) {
        assert!(told.starts_with(words), "{told}");
    }
    let told = defragment(&served, &["cp3"], true).await.unwrap();
    assert!(told[0].starts_with("cp3: defragmenting;"), "{told:?}");
    let refused = defragment(&served, &["cp9"], true).await.unwrap_err();
    assert!(refused.contains("no member cp9"), "{refused}");
    let done = served.control.done.lock().unwrap().join(", ");
    assert_eq!(done, "defragment cp2, defragment cp1, defragment cp3");
}

#[tokio::test]
async fn an_alarm_is_taken_back_once_its_cause_is_gone() {
    let served = served().await;
    let mut client = admin(&served).await;
    let mut etcd = seen(&[Some(10), Some(10), Some(10)], true);
    etcd.members[1].alarms = vec!["NOSPACE".to_owned()];
    let full = |etcd: &EtcdSeen, quota_bytes| {
        let mut etcd = etcd.clone();
        if let Probe::Seen(told) = &mut etcd.members[1].told {
            told.quota_bytes = quota_bytes;
        }
        Some(etcd)
    };
    let request = |disarm, force| v1::EtcdAlarmsRequest { disarm, force };
    *served.control.seen.lock().unwrap() = full(&etcd, 50 * MIB);
    let status = client.etcd_status(v1::EtcdStatusRequest {}).await.unwrap();
    let findings = status.into_inner().findings;
    assert!(
        findings[0].cause.contains("etcd member cp2 has raised the NOSPACE alarm"),
        "{findings:?}"
    );
    let refused = client.etcd_alarms(request(true, false)).await.unwrap_err();
    assert!(
        refused.message().contains("machinectl etcd defrag first"),
        "{refused}"
    );
    *served.control.seen.lock().unwrap() = full(&etcd, 200 * MIB);
    for (disarm, left) in [(false, 1), (true, 1), (false, 0)] {
        let alarms = client.etcd_alarms(request(disarm, false)).await.unwrap();
        assert_eq!(alarms.into_inner().alarms.len(), left);
    }
    etcd.members[2].alarms = vec!["CORRUPT".to_owned()];
    *served.control.seen.lock().unwrap() = Some(etcd);
    let refused = client.etcd_alarms(request(true, false)).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    client.etcd_alarms(request(true, true)).await.unwrap();
}

#[tokio::test]
async fn an_order_is_in_the_ledger_only_where_nothing_speaks_against_it() {
    let served = served().await;
    let mut client = admin(&served).await;
    let order = || served.ledger.etcd_order().unwrap().map(|order| order.id);
    let ask = |wish: v1::EtcdRecoverWish, parts: &[&[u8]]| {
        let blobs = parts.iter().map(|blob| Part::Blob(blob.to_vec()));
        let parts = [Part::Wish(wish)].into_iter().chain(blobs);
        let parts: Vec<_> = parts
            .map(|part| v1::EtcdRecoverRequest { part: Some(part) })
            .collect();
        tokio_stream::iter(parts)
    };
    let data = v1::EtcdRecoverWish::default();
    *served.control.seen.lock().unwrap() = Some(seen(&[Some(10), Some(10), None], true));
    let refused = client
        .etcd_recover(ask(data.clone(), &[]))
        .await
        .unwrap_err();
    assert!(
        refused.message().contains("2 of 3 voters respond"),
        "{refused}"
    );
    let dry = v1::EtcdRecoverWish {
        dry_run: true,
        ..data.clone()
    };
    let told = client
        .etcd_recover(ask(dry.clone(), &[]))
        .await
        .unwrap()
        .into_inner();
    assert!(told.refused.contains("etcd has a quorum") && !told.explanation.is_empty());
    *served.control.seen.lock().unwrap() = Some(seen(&[Some(10), None, None], false));
    let told = client
        .etcd_recover(ask(dry, &[]))
        .await
        .unwrap()
        .into_inner();
    assert_eq!((&*told.refused, &*told.order, order()), ("", "", None));

    let bytes = [&[7; 512][..], &Sha256::digest([7; 512])[..]].concat();
    let wish = v1::EtcdRecoverWish {
        sha256: data_encoding::HEXLOWER.encode(&Sha256::digest(&bytes)),
        bytes: bytes.len() as u64,
        ..data
    };
    for unclear in [
        v1::EtcdRecoverWish {
            sha256: String::new(),
            ..wish.clone()
        },
        v1::EtcdRecoverWish {
            set_aside_by: "discard-1".to_owned(),
            ..wish.clone()
        },
    ] {
        let status = client.etcd_recover(ask(unclear, &[&bytes])).await;
        assert_eq!(status.unwrap_err().code(), Code::InvalidArgument);
    }
    let anothers = v1::EtcdRecoverWish {
        authorities: vec!["theirs".to_owned()],
        dry_run: true,
        ..wish.clone()
    };
    let forced = v1::EtcdRecoverWish {
        force: true,
        ..anothers.clone()
    };
    let own = v1::EtcdRecoverWish {
        authorities: vec!["theirs".to_owned(), "ours".to_owned()],
        ..anothers.clone()
    };
    for (wish, told_of, refused) in [
        (anothers, true, true),
        (forced, true, false),
        (own, false, false),
    ] {
        let told = client
            .etcd_recover(ask(wish, &[]))
            .await
            .unwrap()
            .into_inner();
        let text = told.explanation.join("\n");
        assert_eq!(text.contains("is from another cluster"), told_of, "{text}");
        assert_eq!(
            told.refused.contains("is from another cluster"),
            refused,
            "{}",
            told.refused
        );
    }
    // This Secret was encrypted before a key rotation. `force` does not override that check; only
    // `without_key` does.
    let locked = v1::EncryptedSecret {
        name: "default/old".to_owned(),
        value: b"k8s:enc:secretbox:v1:key1:the nonce, and what another key has sealed".to_vec(),
    };
    for (force, without_key, refused) in [
        (false, false, true),
        (true, false, true),
        (false, true, false),
    ] {
        let wish = v1::EtcdRecoverWish {
            encrypted: vec![locked.clone()],
            dry_run: true,
            force,
            without_key,
            ..wish.clone()
        };
        let told = client.etcd_recover(ask(wish, &[])).await.unwrap();
        let told = told.into_inner();
        assert!(told.explanation.join("\n").contains("default/old"));
        assert_eq!(
            told.refused.contains("default/old"),
            refused,
            "{}",
            told.refused
        );
    }
    let half = client
        .etcd_recover(ask(wish.clone(), &[&bytes[..300]]))
        .await;
    assert_eq!(
        (half.unwrap_err().code(), order()),
        (Code::InvalidArgument, None)
    );
    let whole = [&bytes[..300], &bytes[300..]];
    let told = client
        .etcd_recover(ask(wish.clone(), &whole))
        .await
        .unwrap();
    assert_eq!(Some(told.into_inner().order), order());
    let kept = served.ledger.etcd_snapshot(&wish.sha256);
    assert_eq!(std::fs::read(kept).unwrap(), bytes);
    let written = served.audit();
    let results: Vec<_> = written
        .iter()
        .filter(|line| line["method"] == "EtcdRecover")
        .collect();
    assert_eq!(
        results.len(),
        5,
        "dry runs must not be in the audit log: {results:?}"
    );
}

#[tokio::test]
async fn who_leaves_or_discards_must_not_be_needed() {
    let served = served().await;
    let mut client = admin(&served).await;
    let etcd = seen(&[Some(10), Some(10), None], true);
    *served.control.seen.lock().unwrap() = Some(etcd.clone());
    *served.control.members.lock().unwrap() = etcd.listed();
    let ask = |discard, force| v1::EtcdLeaveRequest { discard, force };
    for discard in [false, true] {
        let refused = client.etcd_leave(ask(discard, false)).await.unwrap_err();
        let words = "without cp1, only 1 of the remaining 2 etcd voters respond";
        assert!(refused.message().contains(words), "{refused}");
    }
    assert!(served.ledger.etcd_order().unwrap().is_none());
    *served.control.members.lock().unwrap() = seen(&[Some(1), Some(1), Some(1)], true).listed();
    let left = client
        .etcd_leave(ask(false, false))
        .await
        .unwrap()
        .into_inner();
    assert!(left.order.starts_with("leave-"), "{left:?}");
    // The member has been removed from the list, but its data is still in place.
    let all = served.control.members.lock().unwrap().clone();
    *served.control.members.lock().unwrap() = all[1..].to_vec();
    let early = client.etcd_join(v1::EtcdJoinRequest {}).await.unwrap_err();
    assert!(early.message().contains("is leaving etcd and has not set its data aside"), "{early}");
    assert!(!served.ledger.etcd_order().unwrap().unwrap().done);
    *served.control.members.lock().unwrap() = all;
    client.etcd_join(v1::EtcdJoinRequest {}).await.unwrap();
    assert!(served.ledger.etcd_order().unwrap().unwrap().done);
    // A discard is stricter than a leave: the member stays a voter, and is down until it has
    // rejoined.
    *served.control.members.lock().unwrap() = seen(&[Some(1), Some(1)], true).listed();
    let refused = client.etcd_leave(ask(true, false)).await.unwrap_err();
    let words = "only 1 of 2 etcd voters would respond, and a quorum needs 2: run machinectl etcd leave";
    assert!(refused.message().contains(words), "{refused}");
    // A discard is also refused while another machine holds the maintenance lock.
    *served.control.members.lock().unwrap() = seen(&[Some(1), Some(1), Some(1)], true).listed();
    *served.control.needed.lock().unwrap() = Some("cp2 holds the maintenance lock".to_owned());
    let refused = client.etcd_leave(ask(true, false)).await.unwrap_err();
    assert!(
        refused.message().contains("cp2 holds the maintenance lock"),
        "{refused}"
    );
    *served.control.needed.lock().unwrap() = None;
    // Two members from before a recovery are not a quorum worth preserving, whichever cluster's
    // member responds first.
    let mut before = seen(&[Some(1), Some(1), None], true).listed();
    before[2].applied = Probe::Absent;
    *served.control.members.lock().unwrap() = before;
    let left = client.etcd_leave(ask(true, false)).await.unwrap();
    assert!(left.into_inner().order.starts_with("discard-"));
    let status = client.status(v1::StatusRequest {}).await.unwrap();
    assert!(!status.into_inner().settled, "the machine must not be settled while the discard is pending");
    client.etcd_join(v1::EtcdJoinRequest {}).await.unwrap();
    // The recovered cluster no longer lists this member.
    let others = seen(&[Some(1), Some(1)], true).listed().split_off(1);
    *served.control.members.lock().unwrap() = others;
    let gone = client.etcd_leave(ask(false, false)).await.unwrap_err();
    assert!(gone.message().contains("is not an etcd member, so it cannot leave etcd"), "{gone}");
    // The machine may still be a member that has only lost the record of its member ID.
    *served.control.forgot.lock().unwrap() = true;
    let refused = client.etcd_leave(ask(true, false)).await.unwrap_err();
    assert!(refused.message().contains("has no record of its etcd member ID"), "{refused}");
    *served.control.forgot.lock().unwrap() = false;
    let order = client
        .etcd_leave(ask(true, false))
        .await
        .unwrap()
        .into_inner()
        .order;
    assert!(order.starts_with("discard-"), "{order}");
}

#[tokio::test]
async fn an_etcd_of_somebody_else_is_not_looked_after() {
    let served = served().await;
    let mut client = admin(&served).await;
    *served.control.seen.lock().unwrap() = Some(seen(&[Some(10)], true));
    let external = "  etcd: {external: {endpoints: ['https://etcd.example:2379']}}\n";
    let text = format!("{}{external}", cluster().config);
    let bundle = machine_config::read(text.as_bytes()).unwrap();
    let accepted = Acceptance::new(text, bundle, "test".to_owned());
    served.ledger.accept(accepted).unwrap();
    let whole = [v1::EtcdRecoverRequest {
        part: Some(Part::Wish(v1::EtcdRecoverWish::default())),
    }];
    let recover = client.etcd_recover(tokio_stream::iter(whole)).await;
    let refused = [
        client.etcd_members(v1::EtcdMembersRequest {}).await.err(),
        client.etcd_status(v1::EtcdStatusRequest {}).await.err(),
        client.etcd_join(v1::EtcdJoinRequest {}).await.err(),
        client
            .etcd_leave(v1::EtcdLeaveRequest::default())
            .await
            .err(),
        client
            .etcd_alarms(v1::EtcdAlarmsRequest::default())
            .await
            .err(),
        client
            .etcd_remove_member(v1::EtcdRemoveMemberRequest::default())
            .await
            .err(),
        client
            .etcd_forfeit_leadership(v1::EtcdForfeitLeadershipRequest::default())
            .await
            .err(),
        client
            .etcd_snapshot(v1::EtcdSnapshotRequest::default())
            .await
            .err(),
        client
            .etcd_defragment(v1::EtcdDefragmentRequest::default())
            .await
            .err(),
        recover.err(),
    ];
    for status in refused {
        let status = status.unwrap();
        assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
        for words in ["etcd is external", "at https://etcd.example:2379"] {
            assert!(status.message().contains(words), "{status}");
        }
    }
    assert!(served.control.done.lock().unwrap().is_empty());
}

#[tokio::test]
async fn copies_are_listed_for_readers_and_given_to_admins_by_name_alone() {
    let (served, scratch) = (served().await, Scratch::new());
    let folder = Folder::at(scratch.path().join("backups"));
    folder.make().unwrap();
    let (old, new) = (kept(1_800_000_000), kept(1_800_003_600));
    put(&folder, &old);
    put(&folder, &new);
    machine_node::durable::replace(&scratch.path().join("secret.db"), b"mine", 0o600).unwrap();
    *served.control.backups.lock().unwrap() = Some(folder);

    let reader = cluster().client("bob", "machined:reader");
    let reader = channel(served.address, Some(&reader)).await.unwrap().0;
    let mut reader = MachineServiceClient::new(reader);
    let listed = reader.etcd_backups(v1::EtcdBackupsRequest {}).await;
    let listed = listed.unwrap().into_inner().backups;
    let names: Vec<_> = listed.iter().map(|one| &one.name).collect();
    assert_eq!(names, [&new.name, &old.name]);
    assert_eq!(
        (listed[0].taken_ms, listed[0].sent_ms),
        (1_800_003_600_000, 0)
    );
    let wish = |name: &str| v1::EtcdBackupRequest {
        name: name.to_owned(),
    };
    let refused = reader.etcd_backup(wish(&old.name)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);

    let mut admin = admin(&served).await;
    let parts = admin.etcd_backup(wish(&old.name)).await.unwrap();
    let part = parts.into_inner().message().await.unwrap().unwrap();
    assert_eq!((&part.blob[..], part.remaining_bytes), (&b"data"[..], 0));
    let record = served.audit().pop().unwrap();
    assert_eq!(
        (&record["method"], &record["object"]),
        (&"EtcdBackup".into(), &old.name.clone().into())
    );
    for name in ["../secret", "etcd-20270115T090001Z-cp1", "", "\n"] {
        let missing = admin.etcd_backup(wish(name)).await.unwrap_err();
        assert_eq!(missing.code(), Code::NotFound, "{name}");
    }
}
