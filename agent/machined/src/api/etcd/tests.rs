//! Tests the etcd calls of the machine API against a fake node.

use machine_node::etcd::backup::folder::BackupDirectory;
use machine_node::ledger::ConfigSubmission;
use machine_node::testing::Scratch;
use machine_node::testing::backups::{fake_backup, put};
use machine_plan::etcd::health::{ObservedEtcdCluster, ObservedMember, ReportedEtcdMemberStatus};
use machine_plan::etcd::membership::{EtcdMember, MemberId};
use machine_plan::health::probe::Probe;
use machined_proto::v1;
use machined_proto::v1::etcd_recover_request::Part;
use machined_proto::v1::machine_service_client::MachineServiceClient;
use sha2::{Digest, Sha256};
use tonic::Code;
use tonic::transport::Channel;

use crate::api::fixture::{TestApiServer, channel, cluster, start_api};

const MIB: u64 = 1 << 20;

async fn admin(server: &TestApiServer) -> MachineServiceClient<Channel> {
    let certificate = cluster().client("alice", "machined:admin");
    MachineServiceClient::new(channel(server.address, Some(&certificate)).await.unwrap().0)
}

/// Builds an observed etcd with members cp1, cp2 and so on. Each item of `used` is the MiB in use
/// of a 100 MiB database, or `None` for an unreachable member.
fn observed_etcd(used: &[Option<u64>], read: bool) -> ObservedEtcdCluster {
    let member = |(index, used): (usize, &Option<u64>)| {
        let id = index as u64 + 1;
        let unreachable_error = || "silent".to_owned();
        ObservedMember {
            member: EtcdMember {
                id: MemberId(id),
                name: format!("cp{id}"),
                peer_urls: vec![format!("https://cp{id}:2380")],
                learner: false,
                leader: id == 1 && read,
                applied: used.map_or_else(
                    || Probe::Unreadable(unreachable_error()),
                    |_| Probe::Seen(9),
                ),
            },
            told: match used {
                Some(used) => Probe::Seen(ReportedEtcdMemberStatus {
                    db_bytes: 100 * MIB,
                    db_bytes_in_use: used * MIB,
                    ..ReportedEtcdMemberStatus::default()
                }),
                None => Probe::Unreadable(unreachable_error()),
            },
            alarms: Vec::new(),
        }
    };
    ObservedEtcdCluster {
        maintenance_lock: Probe::Absent,
        stale_alarms: Vec::new(),
        members: used.iter().enumerate().map(member).collect(),
        read: if read {
            Probe::Seen(())
        } else {
            Probe::Unreadable("no quorum".to_owned())
        },
    }
}

async fn defragment(
    server: &TestApiServer,
    members: &[&str],
    force: bool,
) -> Result<Vec<String>, String> {
    let request = v1::EtcdDefragmentRequest {
        members: members.iter().map(|&name| name.to_owned()).collect(),
        force,
    };
    let mut progress = Vec::new();
    let message_of = |status: tonic::Status| status.message().to_owned();
    let mut client = admin(server).await;
    let stream = client.etcd_defragment(request).await.map_err(message_of)?;
    let mut stream = stream.into_inner();
    while let Some(more) = stream.message().await.map_err(message_of)? {
        progress.push(format!("{}: {}", more.member, more.message));
    }
    Ok(progress)
}

#[tokio::test]
async fn defrag_goes_member_by_member_leader_last_and_needs_three_healthy_members() {
    let server = start_api().await;
    let set = |etcd| *server.control.observed_etcd.lock().unwrap() = Some(etcd);
    for (etcd, expected) in [
        (
            observed_etcd(&[Some(10), Some(10), None], true),
            "etcd is unhealthy, because each member is unavailable during its defragmentation: etcd member cp3 is not responding",
        ),
        (
            observed_etcd(&[Some(10), None, None], false),
            "etcd is not serving requests: no quorum",
        ),
        (observed_etcd(&[Some(10)], true), "etcd has only one member"),
        (
            observed_etcd(&[Some(10), Some(10)], true),
            "only 1 of 2 etcd voters would respond",
        ),
    ] {
        set(etcd);
        let refused = defragment(&server, &[], false).await.unwrap_err();
        assert!(refused.contains(expected), "{refused}");
    }
    set(observed_etcd(&[Some(10), Some(10), Some(70)], true));
    let progress = defragment(&server, &[], false).await.unwrap();
    let expected_progress = [
        "cp2: defragmenting;",
        "cp2: defragmented the etcd database from",
        "cp3: skipped: only 30 %",
        "cp1: transferred leadership to cp2",
        "cp1: defragmenting;",
        "cp1: defragmented the etcd database from",
    ];
    assert_eq!(progress.len(), expected_progress.len(), "{progress:?}");
    for (progress, expected) in progress.iter().zip(expected_progress) {
        assert!(progress.starts_with(expected), "{progress}");
    }
    let progress = defragment(&server, &["cp3"], true).await.unwrap();
    assert!(
        progress[0].starts_with("cp3: defragmenting;"),
        "{progress:?}"
    );
    let refused = defragment(&server, &["cp9"], true).await.unwrap_err();
    assert!(refused.contains("no member cp9"), "{refused}");
    let done = server.control.calls.lock().unwrap().join(", ");
    assert_eq!(done, "defragment cp2, defragment cp1, defragment cp3");
}

#[tokio::test]
async fn defrag_is_allowed_during_a_nospace_alarm_but_not_a_corrupt_alarm() {
    let server = start_api().await;
    for (alarm, allowed) in [("NOSPACE", true), ("CORRUPT", false)] {
        let mut etcd = observed_etcd(&[Some(10), Some(10), Some(10)], true);
        etcd.members[1].alarms = vec![alarm.to_owned()];
        *server.control.observed_etcd.lock().unwrap() = Some(etcd);
        let result = defragment(&server, &[], false).await;
        assert_eq!(result.is_ok(), allowed, "{alarm}: {result:?}");
    }
}

#[tokio::test]
async fn disks_are_measured_on_request_and_a_single_slow_member_is_only_advice() {
    let server = start_api().await;
    let mut client = admin(&server).await;
    for (members, measure_disks, expected) in
        [(3, false, (0, 0)), (3, true, (1, 0)), (1, true, (0, 1))]
    {
        let etcd = observed_etcd(&vec![Some(10); members], true);
        *server.control.observed_etcd.lock().unwrap() = Some(etcd);
        let mut request = tonic::Request::new(v1::EtcdStatusRequest {});
        if measure_disks {
            request
                .metadata_mut()
                .insert(machined_proto::MEASURE_DISKS_KEY, 1_u16.into());
        }
        let status = client.etcd_status(request).await.unwrap().into_inner();
        let is_slow = |text: &&String| text.contains("cp1 has a slow disk");
        let findings = status.findings.iter().map(|f| &f.cause).filter(is_slow);
        let advice = status.advice.iter().filter(is_slow);
        assert_eq!((findings.count(), advice.count()), expected, "{status:?}");
    }
}

#[tokio::test]
async fn disarming_needs_force_for_a_corrupt_alarm_or_for_nospace_while_still_over_quota() {
    let server = start_api().await;
    let mut client = admin(&server).await;
    let mut etcd = observed_etcd(&[Some(10), Some(10), Some(10)], true);
    etcd.members[1].alarms = vec!["NOSPACE".to_owned()];
    let full = |etcd: &ObservedEtcdCluster, quota_bytes| {
        let mut etcd = etcd.clone();
        if let Probe::Seen(member_status) = &mut etcd.members[1].told {
            member_status.quota_bytes = quota_bytes;
        }
        Some(etcd)
    };
    let request = |disarm, force| v1::EtcdAlarmsRequest { disarm, force };
    *server.control.observed_etcd.lock().unwrap() = full(&etcd, 50 * MIB);
    let status = client.etcd_status(v1::EtcdStatusRequest {}).await.unwrap();
    let findings = status.into_inner().findings;
    assert!(
        findings[0]
            .cause
            .contains("etcd member cp2 has raised the NOSPACE alarm"),
        "{findings:?}"
    );
    let refused = client.etcd_alarms(request(true, false)).await.unwrap_err();
    assert!(
        refused.message().contains("machinectl etcd defrag first"),
        "{refused}"
    );
    *server.control.observed_etcd.lock().unwrap() = full(&etcd, 200 * MIB);
    for (disarm, left) in [(false, 1), (true, 1), (false, 0)] {
        let alarms = client.etcd_alarms(request(disarm, false)).await.unwrap();
        assert_eq!(alarms.into_inner().alarms.len(), left);
    }
    etcd.members[2].alarms = vec!["CORRUPT".to_owned()];
    *server.control.observed_etcd.lock().unwrap() = Some(etcd);
    let refused = client.etcd_alarms(request(true, false)).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    client.etcd_alarms(request(true, true)).await.unwrap();
}

#[tokio::test]
async fn recover_refuses_working_quorum_and_foreign_undecryptable_or_truncated_snapshot() {
    let server = start_api().await;
    let mut client = admin(&server).await;
    let stored_operation = || {
        server
            .ledger
            .etcd_operation()
            .unwrap()
            .map(|stored_operation| stored_operation.id)
    };
    let make_request = |options: v1::EtcdRecoverWish, parts: &[&[u8]]| {
        let blobs = parts.iter().map(|blob| Part::Blob(blob.to_vec()));
        let parts = [Part::Wish(options)].into_iter().chain(blobs);
        let parts: Vec<_> = parts
            .map(|part| v1::EtcdRecoverRequest { part: Some(part) })
            .collect();
        tokio_stream::iter(parts)
    };
    let data = v1::EtcdRecoverWish::default();
    *server.control.observed_etcd.lock().unwrap() =
        Some(observed_etcd(&[Some(10), Some(10), None], true));
    let refused = client
        .etcd_recover(make_request(data.clone(), &[]))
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
    let response = client
        .etcd_recover(make_request(dry.clone(), &[]))
        .await
        .unwrap()
        .into_inner();
    assert!(response.refused.contains("etcd has a quorum") && !response.explanation.is_empty());
    *server.control.observed_etcd.lock().unwrap() =
        Some(observed_etcd(&[Some(10), None, None], false));
    let response = client
        .etcd_recover(make_request(dry, &[]))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        (&*response.refused, &*response.order, stored_operation()),
        ("", "", None)
    );

    let bytes = [&[7; 512][..], &Sha256::digest([7; 512])[..]].concat();
    let options = v1::EtcdRecoverWish {
        sha256: data_encoding::HEXLOWER.encode(&Sha256::digest(&bytes)),
        bytes: bytes.len() as u64,
        ..data
    };
    for ambiguous in [
        v1::EtcdRecoverWish {
            sha256: String::new(),
            ..options.clone()
        },
        v1::EtcdRecoverWish {
            set_aside_by: "discard-1".to_owned(),
            ..options.clone()
        },
    ] {
        let status = client
            .etcd_recover(make_request(ambiguous, &[&bytes]))
            .await;
        assert_eq!(status.unwrap_err().code(), Code::InvalidArgument);
    }
    let other_cluster = v1::EtcdRecoverWish {
        authorities: vec!["theirs".to_owned()],
        dry_run: true,
        ..options.clone()
    };
    let forced = v1::EtcdRecoverWish {
        force: true,
        ..other_cluster.clone()
    };
    let own = v1::EtcdRecoverWish {
        authorities: vec!["theirs".to_owned(), "ours".to_owned()],
        ..other_cluster.clone()
    };
    for (options, explained, refused) in [
        (other_cluster, true, true),
        (forced, true, false),
        (own, false, false),
    ] {
        let response = client
            .etcd_recover(make_request(options, &[]))
            .await
            .unwrap()
            .into_inner();
        let text = response.explanation.join("\n");
        assert_eq!(
            text.contains("is from another cluster"),
            explained,
            "{text}"
        );
        assert_eq!(
            response.refused.contains("is from another cluster"),
            refused,
            "{}",
            response.refused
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
        let options = v1::EtcdRecoverWish {
            encrypted: vec![locked.clone()],
            dry_run: true,
            force,
            without_key,
            ..options.clone()
        };
        let response = client
            .etcd_recover(make_request(options, &[]))
            .await
            .unwrap();
        let response = response.into_inner();
        assert!(response.explanation.join("\n").contains("default/old"));
        assert_eq!(
            response.refused.contains("default/old"),
            refused,
            "{}",
            response.refused
        );
    }
    let half = client
        .etcd_recover(make_request(options.clone(), &[&bytes[..300]]))
        .await;
    assert_eq!(
        (half.unwrap_err().code(), stored_operation()),
        (Code::InvalidArgument, None)
    );
    let whole = [&bytes[..300], &bytes[300..]];
    let response = client
        .etcd_recover(make_request(options.clone(), &whole))
        .await
        .unwrap();
    assert_eq!(Some(response.into_inner().order), stored_operation());
    let kept = server.ledger.etcd_snapshot_path(&options.sha256);
    assert_eq!(std::fs::read(kept).unwrap(), bytes);
    let audit_lines = server.audit();
    let results: Vec<_> = audit_lines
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
async fn etcd_leave_and_discard_are_refused_if_quorum_needs_the_member() {
    let server = start_api().await;
    let mut client = admin(&server).await;
    let etcd = observed_etcd(&[Some(10), Some(10), None], true);
    *server.control.observed_etcd.lock().unwrap() = Some(etcd.clone());
    *server.control.members.lock().unwrap() = etcd.member_list();
    let make_request = |discard, force| v1::EtcdLeaveRequest { discard, force };
    for discard in [false, true] {
        let refused = client
            .etcd_leave(make_request(discard, false))
            .await
            .unwrap_err();
        let expected = "without cp1, only 1 of the remaining 2 etcd voters respond";
        assert!(refused.message().contains(expected), "{refused}");
    }
    assert!(server.ledger.etcd_operation().unwrap().is_none());
    *server.control.members.lock().unwrap() =
        observed_etcd(&[Some(1), Some(1), Some(1)], true).member_list();
    let left = client
        .etcd_leave(make_request(false, false))
        .await
        .unwrap()
        .into_inner();
    assert!(left.order.starts_with("leave-"), "{left:?}");
    // The member has been removed from the list, but its data is still in place.
    let all = server.control.members.lock().unwrap().clone();
    *server.control.members.lock().unwrap() = all[1..].to_vec();
    let early = client.etcd_join(v1::EtcdJoinRequest {}).await.unwrap_err();
    assert!(
        early
            .message()
            .contains("is leaving etcd and has not set its data aside"),
        "{early}"
    );
    assert!(!server.ledger.etcd_operation().unwrap().unwrap().done);
    *server.control.members.lock().unwrap() = all;
    client.etcd_join(v1::EtcdJoinRequest {}).await.unwrap();
    assert!(server.ledger.etcd_operation().unwrap().unwrap().done);
    // A discard is stricter than a leave: the member stays a voter, and is down until it has
    // rejoined.
    *server.control.members.lock().unwrap() =
        observed_etcd(&[Some(1), Some(1)], true).member_list();
    let refused = client
        .etcd_leave(make_request(true, false))
        .await
        .unwrap_err();
    let expected =
        "only 1 of 2 etcd voters would respond, and a quorum needs 2: run machinectl etcd leave";
    assert!(refused.message().contains(expected), "{refused}");
    // A discard is also refused while another machine holds the maintenance lock.
    *server.control.members.lock().unwrap() =
        observed_etcd(&[Some(1), Some(1), Some(1)], true).member_list();
    *server.control.shutdown_refusal.lock().unwrap() =
        Some("cp2 holds the maintenance lock".to_owned());
    let refused = client
        .etcd_leave(make_request(true, false))
        .await
        .unwrap_err();
    assert!(
        refused.message().contains("cp2 holds the maintenance lock"),
        "{refused}"
    );
    *server.control.shutdown_refusal.lock().unwrap() = None;
    // Two members from before a recovery are not a quorum worth preserving, whichever cluster's
    // member responds first.
    let mut before = observed_etcd(&[Some(1), Some(1), None], true).member_list();
    before[2].applied = Probe::Absent;
    *server.control.members.lock().unwrap() = before;
    let left = client.etcd_leave(make_request(true, false)).await.unwrap();
    assert!(left.into_inner().order.starts_with("discard-"));
    let status = client.status(v1::StatusRequest {}).await.unwrap();
    assert!(
        !status.into_inner().settled,
        "the machine must not be settled while the discard is pending"
    );
    client.etcd_join(v1::EtcdJoinRequest {}).await.unwrap();
    // The recovered cluster no longer lists this member.
    let others = observed_etcd(&[Some(1), Some(1)], true)
        .member_list()
        .split_off(1);
    *server.control.members.lock().unwrap() = others;
    let gone = client
        .etcd_leave(make_request(false, false))
        .await
        .unwrap_err();
    assert!(
        gone.message()
            .contains("is not an etcd member, so it cannot leave etcd"),
        "{gone}"
    );
    // The machine may still be a member that has only lost the record of its member ID.
    *server.control.member_id_lost.lock().unwrap() = true;
    let refused = client
        .etcd_leave(make_request(true, false))
        .await
        .unwrap_err();
    assert!(
        refused
            .message()
            .contains("has no record of its etcd member ID"),
        "{refused}"
    );
    *server.control.member_id_lost.lock().unwrap() = false;
    let order = client
        .etcd_leave(make_request(true, false))
        .await
        .unwrap()
        .into_inner()
        .order;
    assert!(order.starts_with("discard-"), "{order}");
}

#[tokio::test]
async fn etcd_calls_are_refused_if_etcd_is_external() {
    let server = start_api().await;
    let mut client = admin(&server).await;
    *server.control.observed_etcd.lock().unwrap() = Some(observed_etcd(&[Some(10)], true));
    let external = "  etcd: {external: {endpoints: ['https://etcd.example:2379']}}\n";
    let text = format!("{}{external}", cluster().config);
    let bundle = machine_config::parse_and_validate(text.as_bytes()).unwrap();
    let accepted = ConfigSubmission::new(text, bundle, "test".to_owned());
    server.ledger.store_config(accepted).unwrap();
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
        for expected in ["etcd is external", "at https://etcd.example:2379"] {
            assert!(status.message().contains(expected), "{status}");
        }
    }
    assert!(server.control.calls.lock().unwrap().is_empty());
}

#[tokio::test]
async fn readers_list_backups_and_only_admins_download_them_by_valid_name() {
    let (server, scratch) = (start_api().await, Scratch::new());
    let folder = BackupDirectory::at_path(scratch.path().join("backups"));
    folder.create_if_missing().unwrap();
    let (old, new) = (fake_backup(1_800_000_000), fake_backup(1_800_003_600));
    put(&folder, &old);
    put(&folder, &new);
    machine_node::durable::write_atomically(&scratch.path().join("secret.db"), b"mine", 0o600)
        .unwrap();
    *server.control.backups.lock().unwrap() = Some(folder);

    let reader = cluster().client("bob", "machined:reader");
    let reader = channel(server.address, Some(&reader)).await.unwrap().0;
    let mut reader = MachineServiceClient::new(reader);
    let listed = reader.etcd_backups(v1::EtcdBackupsRequest {}).await;
    let listed = listed.unwrap().into_inner().backups;
    let names: Vec<_> = listed.iter().map(|backup| &backup.name).collect();
    assert_eq!(names, [&new.name, &old.name]);
    assert_eq!(
        (listed[0].taken_ms, listed[0].sent_ms),
        (1_800_003_600_000, 0)
    );
    let options = |name: &str| v1::EtcdBackupRequest {
        name: name.to_owned(),
    };
    let refused = reader.etcd_backup(options(&old.name)).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);

    let mut admin = admin(&server).await;
    let parts = admin.etcd_backup(options(&old.name)).await.unwrap();
    let part = parts.into_inner().message().await.unwrap().unwrap();
    assert_eq!((&part.blob[..], part.remaining_bytes), (&b"data"[..], 0));
    let record = server.audit().pop().unwrap();
    assert_eq!(
        (&record["method"], &record["object"]),
        (&"EtcdBackup".into(), &old.name.clone().into())
    );
    for name in ["../secret", "etcd-20270115T090001Z-cp1", "", "\n"] {
        let missing = admin.etcd_backup(options(name)).await.unwrap_err();
        assert_eq!(missing.code(), Code::NotFound, "{name}");
    }
}
