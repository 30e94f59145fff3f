//! Tests the API calls that report and repair a mirror.

use machine_plan::storage::mirror::status::{MirrorDiskState, MirrorDiskStatus, MirrorStatus};
use machined_proto::v1::raid_scrub_service_client::RaidScrubServiceClient;
use machined_proto::v1::raid_service_client::RaidServiceClient;

use super::*;

fn disk(serial: &str, refusal: Option<&str>) -> MirrorDiskStatus {
    MirrorDiskStatus {
        device: format!("/dev/{serial}"),
        model: String::new(),
        serial: serial.to_owned(),
        wwn: String::new(),
        bytes: 0,
        state: MirrorDiskState::Unused,
        contents: "ext4".to_owned(),
        replacement_refusal: refusal.map(str::to_owned),
        rebuild_error: None,
    }
}

#[tokio::test]
async fn replacement_is_requested_and_audited_only_for_an_allowed_disk() {
    let served = start_api().await;
    let certificate = cluster().client("alice", "machined:admin");
    let client =
        RaidServiceClient::new(channel(served.address, Some(&certificate)).await.unwrap().0);
    let replace = async |disk: &str, dry_run| {
        let request = v1::ReplaceRaidDiskRequest {
            disk: disk.to_owned(),
            dry_run,
        };
        client.clone().replace_raid_disk(request).await
    };
    let refused = replace("new", false).await.unwrap_err();
    assert!(
        refused.message().contains("single system disk"),
        "{refused}"
    );

    *served.control.mirror.lock().unwrap() = Some(MirrorStatus {
        disks: vec![disk("new", None), disk("used", Some("the disk is in use"))],
        ..MirrorStatus::default()
    });
    for (serial, why) in [
        ("used", "the disk is in use"),
        ("other", "no attached disk"),
    ] {
        let refused = replace(serial, false).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains(why), "{refused}");
    }
    let checked = replace("new", true).await.unwrap().into_inner();
    assert_eq!(checked.disk.unwrap().contents, "ext4");
    assert!(served.control.calls.lock().unwrap().is_empty());

    replace(" new ", false).await.unwrap();
    assert_eq!(*served.control.calls.lock().unwrap(), ["replace new"]);
    assert_eq!(
        served.audit().last().unwrap()["object"],
        "disk new (/dev/new)"
    );
}

#[tokio::test]
async fn scrub_is_requested_only_on_a_mirror() {
    let served = start_api().await;
    let certificate = cluster().client("alice", "machined:operator");
    let mut client =
        RaidScrubServiceClient::new(channel(served.address, Some(&certificate)).await.unwrap().0);
    let refused = client.start_raid_scrub(v1::StartRaidScrubRequest {}).await;
    assert_eq!(refused.unwrap_err().code(), Code::FailedPrecondition);

    let mut mirror = MirrorStatus {
        disks: vec![disk("a", None)],
        ..MirrorStatus::default()
    };
    mirror
        .scrub
        .record
        .disks
        .entry("a".to_owned())
        .or_default()
        .add(2, None);
    *served.control.mirror.lock().unwrap() = Some(mirror);
    let started = client.start_raid_scrub(v1::StartRaidScrubRequest {}).await;
    assert_eq!(
        started.unwrap().into_inner().scrub.unwrap().read_errors[0].count,
        2
    );
    assert_eq!(*served.control.calls.lock().unwrap(), ["scrub"]);
}
