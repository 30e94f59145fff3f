//! Tests onto which disk a degraded mirror is rebuilt, and how its state is reported.

use std::time::Duration;

use super::*;
use crate::storage::disks::DISK_IN_USE_REASON;
use crate::storage::mirror::assembly::plan_assembly;
use crate::storage::mirror::rebuild::{MirrorObservation, RebuildDiskSelectors, RebuildHistory};
use crate::storage::mirror::status::{ArrayMember, MirrorStatus, ObservedArray, RaidMemberState};

fn uninspected(disk: Disk) -> DiskWithSuperblocks {
    DiskWithSuperblocks {
        disk,
        superblocks: [].into(),
    }
}

fn empty(serial: &str) -> DiskWithSuperblocks {
    uninspected(other_disk(serial, DiskContents::Empty))
}

fn array_member(serial: &str, volume: SystemVolume, state: RaidMemberState) -> ArrayMember {
    ArrayMember {
        partition: format!("/dev/{serial}-{}", volume.name()),
        state,
    }
}

/// A mirror that runs on disk `a` since disk `b` has left, with these other disks attached.
pub(super) fn degraded(others: &[DiskWithSuperblocks]) -> MirrorObservation {
    let array = |volume| ObservedArray {
        volume,
        members: vec![array_member("a", volume, RaidMemberState::InSync)],
        sync_percent: None,
        broken: false,
    };
    MirrorObservation {
        record: record(&["a"], &["b"]),
        arrays: SystemVolume::ALL.map(array).into(),
        disks: [&[member("a", 0, 20, &[0])], others].concat(),
        required_bytes: 475_000_000_000,
        uptime: Duration::ZERO,
        selectors: RebuildDiskSelectors {
            system: vec![by_model()],
            volumes: vec![by_serial("volume")],
        },
        history: RebuildHistory::default(),
    }
}

fn join(observed: &mut MirrorObservation, serial: &str, states: [RaidMemberState; 2]) {
    for (array, state) in observed.arrays.iter_mut().zip(states) {
        array
            .members
            .push(array_member(serial, array.volume, state));
    }
}

fn planned(observed: &MirrorObservation, requested: Option<&str>) -> String {
    observed
        .plan_rebuild(requested)
        .map_or("nothing".to_owned(), |plan| {
            assert_eq!(plan.source.serial, "a");
            format!(
                "{} {}",
                if plan.erase { "erase" } else { "rejoin" },
                plan.target.serial
            )
        })
}

pub(super) fn status(observed: &MirrorObservation) -> MirrorStatus {
    MirrorStatus {
        arrays: observed.arrays.clone(),
        disks: observed.disk_statuses(None),
        ..MirrorStatus::default()
    }
}

#[test]
fn only_one_empty_disk_that_the_config_selects_is_rebuilt_automatically() {
    let with = |change: fn(&mut Disk)| {
        let mut disk = empty("c");
        change(&mut disk.disk);
        planned(&degraded(&[disk]), None)
    };
    assert_eq!(with(|_| {}), "erase c");
    assert_eq!(with(|disk| disk.bytes = 475_000_000_000), "erase c");
    let changes: [fn(&mut Disk); 7] = [
        |disk| disk.contents = DiskContents::Data("ceph_bluestore".to_owned()),
        |disk| disk.model = "Other".to_owned(),
        |disk| disk.usb = true,
        |disk| disk.bytes = 474_999_999_999,
        |disk| disk.sector_bytes = 4096,
        |disk| disk.serial = "volume".to_owned(),
        |disk| disk.unusable = Some(DISK_IN_USE_REASON),
    ];
    for (index, change) in changes.into_iter().enumerate() {
        assert_eq!(with(change), "nothing", "change {index}");
    }
    assert_eq!(
        planned(&degraded(&[empty("c"), empty("d")]), None),
        "nothing"
    );
    let without_selector = MirrorObservation {
        selectors: RebuildDiskSelectors::default(),
        ..degraded(&[empty("c")])
    };
    assert_eq!(planned(&without_selector, None), "nothing");
    assert_eq!(planned(&without_selector, Some("C")), "erase c");
}

#[test]
fn volume_that_selects_a_model_reserves_an_empty_disk_only_until_the_volume_exists() {
    let mut data = empty("d");
    data.disk.contents = DiskContents::Data("ext4".to_owned());
    data.disk.partitions = vec![Default::default()];
    for (disks, expected) in [
        (vec![empty("c")], "nothing"),
        (vec![empty("c"), data], "erase c"),
    ] {
        let mut observed = degraded(&disks);
        observed.selectors.volumes = vec![by_model()];
        assert_eq!(planned(&observed, Some("c")), expected);
    }
}

#[test]
fn new_empty_disk_is_left_to_csi_drivers_for_two_minutes_unless_it_is_named() {
    let mut observed = degraded(&[empty("c")]);
    let planned_at = |observed: &mut MirrorObservation, seconds| {
        observed.uptime = Duration::from_secs(seconds);
        observed
            .history
            .record_attached_disks(&observed.disks, observed.uptime);
        planned(observed, None)
    };
    assert_eq!(planned_at(&mut observed, 1000), "nothing");
    assert_eq!(planned(&observed, Some("c")), "erase c");
    assert_eq!(planned_at(&mut observed, 1119), "nothing");
    assert_eq!(
        observed
            .history
            .count_recently_attached_disks(observed.uptime),
        2
    );
    assert_eq!(planned_at(&mut observed, 1120), "erase c");
    assert_eq!(
        observed
            .history
            .count_recently_attached_disks(observed.uptime),
        0
    );

    let detached = observed.disks.pop().unwrap();
    planned_at(&mut observed, 2000);
    observed.disks.push(detached);
    assert_eq!(planned_at(&mut observed, 3000), "nothing");
    observed.selectors.system = vec![by_serial("c")];
    assert_eq!(planned_at(&mut observed, 3000), "erase c");
}

#[test]
fn serial_in_the_config_erases_no_data_and_no_command_erases_another_machines_disk() {
    let id = MirrorId {
        etcd: "e-2".to_owned(),
        state: "5-2".to_owned(),
    };
    let data = other_disk("data", DiskContents::Data("ext4".to_owned()));
    let mut observed = degraded(&[uninspected(installed_disk("x", &id)), uninspected(data)]);
    observed.selectors.system = vec![by_serial("x"), by_serial("data")];
    assert_eq!(planned(&observed, None), "nothing");
    assert_eq!(planned(&observed, Some("data")), "erase data");
    for (serial, why) in [
        ("x", "another machine's"),
        ("a", "only current copy"),
        ("b", "no attached disk"),
        ("", "no attached disk"),
    ] {
        assert_eq!(planned(&observed, Some(serial)), "nothing");
        let error = status(&observed)
            .validate_replacement_disk(serial)
            .unwrap_err()
            .to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn former_member_rejoins_once_per_boot_unless_it_failed_while_attached() {
    let mut observed = degraded(&[member("b", 1, 7, &[0, 1]), empty("c")]);
    observed.uptime = Duration::from_secs(1000);
    assert_eq!(planned(&observed, None), "rejoin b");
    observed.history.record_failure(&own_disk("b"));
    observed
        .history
        .record_attached_disks(&observed.disks, Duration::ZERO);
    assert_eq!(planned(&observed, None), "erase c");
    observed
        .history
        .record_attached_disks(&observed.disks[..1], Duration::ZERO);
    assert_eq!(
        planned(&observed, None),
        "rejoin b",
        "the disk was pulled and inserted again"
    );
    observed.history.record_rebuild(&own_disk("b"), None);
    observed.history.record_attached_disks(&[], Duration::ZERO);
    assert_eq!(planned(&observed, None), "erase c");
    assert_eq!(planned(&observed, Some("b")), "erase b");
}

#[test]
fn disk_that_may_have_its_own_writes_is_reported_and_needs_a_command() {
    let mut clone = member("b", 0, 7, &[0, 1]);
    clone.disk.partitions[0].uuid = "a".to_owned();
    // The second disk is not in the record, so it may have run with a third disk.
    for disk in [member("b", 1, 9, &[1]), member("c", 1, 9, &[1, 2]), clone] {
        let serial = disk.disk.serial.clone();
        let observed = degraded(&[disk]);
        assert_eq!(planned(&observed, None), "nothing");
        let problem = status(&observed).problem().unwrap();
        assert!(
            problem
                .message
                .contains("was used without the current disk"),
            "{problem:?}"
        );
        assert_eq!(planned(&observed, Some(&serial)), format!("erase {serial}"));
    }
}

#[test]
fn interrupted_rebuild_is_resumed_and_its_disk_is_never_trusted() {
    let mut partial = member("c", 1, 99, &[0, 1]);
    partial
        .superblocks
        .values_mut()
        .for_each(|superblock| superblock.rebuilding = true);
    for disk in [
        uninspected(own_disk("c")),
        member("c", 1, 99, &[0]),
        partial,
    ] {
        let observed = degraded(&[disk]);
        assert_eq!(planned(&observed, None), "rejoin c");
        let lost = record(&[], &[]);
        assert_eq!(
            plan_assembly(&observed.disks, &lost).unwrap().state,
            [own_disk("a")]
        );
        assert!(plan_assembly(&observed.disks[1..], &lost).is_err());
    }
}

#[test]
fn record_and_condition_follow_a_failure_and_a_rebuild() {
    use RaidMemberState::{Detached, Faulty, InSync, Rebuilding};
    let check = |serial: &str, states, expected: MirrorRecord, problem: Option<&str>| {
        let mut observed = degraded(&[member(serial, 1, 20, &[0, 1])]);
        observed.record = record(&["a", "b"], &[]);
        join(&mut observed, serial, states);
        if states == [Detached; 2] {
            observed.disks.pop();
        }
        observed.record = observed.updated_record();
        assert_eq!(observed.record, expected);
        let found = status(&observed).problem().map(|problem| problem.message);
        assert_eq!(
            found.as_ref().and_then(|text| text.split(';').next()),
            problem
        );
    };
    check("b", [InSync; 2], record(&["a", "b"], &[]), None);
    check(
        "b",
        [Faulty; 2],
        record(&["a"], &["b"]),
        Some("system disk Acme X1 with serial b has failed"),
    );
    check(
        "b",
        [Detached; 2],
        record(&["a"], &["b"]),
        Some("system disk Acme X1 with serial b is missing"),
    );
    check(
        "c",
        [Rebuilding; 2],
        record(&["a"], &["c"]),
        Some("system disk Acme X1 with serial c is being rebuilt"),
    );
    check("c", [InSync; 2], record(&["a", "c"], &[]), None);
}

#[test]
fn record_keeps_the_last_disk_when_that_disk_is_lost_too() {
    let mut observed = degraded(&[]);
    observed.arrays[1].members[0].state = RaidMemberState::Detached;
    assert_eq!(observed.updated_record(), record(&["a"], &["b"]));
}

#[test]
fn nothing_is_erased_while_the_mirror_is_complete_or_no_disk_has_both_volumes() {
    for state in [RaidMemberState::InSync, RaidMemberState::Rebuilding] {
        let mut observed = degraded(&[member("b", 1, 20, &[0, 1]), empty("c")]);
        join(&mut observed, "b", [state; 2]);
        for requested in [None, Some("b"), Some("c")] {
            assert_eq!(planned(&observed, requested), "nothing");
        }
    }
    let mut observed = degraded(&[member("b", 1, 20, &[1]), empty("c")]);
    observed.arrays[0].members = vec![array_member(
        "b",
        SystemVolume::Etcd,
        RaidMemberState::InSync,
    )];
    for serial in ["a", "b", "c"] {
        assert_eq!(planned(&observed, Some(serial)), "nothing");
    }
}

#[test]
fn stopped_rebuild_names_its_source_and_is_retried_without_erasing_the_finished_array() {
    let mut observed = degraded(&[uninspected(own_disk("c"))]);
    let finished = array_member("c", SystemVolume::Etcd, RaidMemberState::InSync);
    observed.arrays[0].members.push(finished);
    observed.record_idle_spare(SystemVolume::State, "/dev/c-state");
    let problem = status(&observed).problem().unwrap();
    assert_eq!(problem.object, "a");
    assert!(
        problem
            .message
            .contains("source disk Acme X1 with serial a")
    );
    assert!(problem.next_step.contains("machinectl raid replace"));
    assert_eq!(status(&observed).disks[1].state.as_str(), "rebuild-stopped");
    assert_eq!(planned(&observed, None), "nothing");
    assert!(status(&observed).validate_replacement_disk("c").is_ok());
    let retry = observed.plan_rebuild(Some("c")).unwrap();
    assert_eq!(
        (retry.erase, retry.volumes),
        (false, vec![SystemVolume::State])
    );
    observed
        .history
        .record_rebuild(&own_disk("c"), Some("cannot write".to_owned()));
    assert_eq!(status(&observed).problem().unwrap().object, "c");
}

#[test]
fn broken_array_is_failed_and_is_never_the_source_of_a_rebuild() {
    let mut observed = degraded(&[member("b", 1, 7, &[0, 1]), empty("c")]);
    observed.arrays[1].broken = true;
    let mirror = status(&observed);
    assert_eq!(mirror.arrays[1].state().as_str(), "failed");
    assert_eq!(mirror.disks[0].state.as_str(), "failed");
    assert!(mirror.problem().unwrap().next_step.contains("power-cycle"));
    assert_eq!(observed.updated_record(), record(&["a"], &["b"]));
    for requested in [None, Some("a"), Some("b"), Some("c")] {
        assert_eq!(planned(&observed, requested), "nothing");
    }
}
