//! Tests which disks form the arrays at boot.

use super::*;
use crate::storage::mirror::assembly::*;

/// Returns the serial numbers of the members, which must be the same in both arrays.
fn members(
    disks: &[DiskWithSuperblocks],
    record: &MirrorRecord,
) -> Result<String, RaidAssemblyRefusal> {
    let plan = plan_assembly(disks, record)?;
    assert_eq!(plan.etcd, plan.state);
    Ok(plan.state.iter().map(|disk| disk.serial.as_str()).collect())
}

#[test]
fn disks_are_combined_only_if_neither_has_missed_a_write() {
    for (case, a, b, expected) in [
        (
            "in sync",
            member("a", 0, 7, &[0, 1]),
            member("b", 1, 7, &[0, 1]),
            "ab",
        ),
        (
            "a power cut between the superblock writes",
            member("a", 0, 7, &[0, 1]),
            member("b", 1, 8, &[0, 1]),
            "ab",
        ),
        (
            "a has only just failed",
            member("a", 0, 7, &[0, 1]),
            member("b", 1, 8, &[1]),
            "b",
        ),
        (
            "the counters are equal",
            member("a", 0, 8, &[0, 1]),
            member("b", 1, 8, &[1]),
            "b",
        ),
        (
            "a was replaced",
            member("a", 0, 7, &[0, 1]),
            member("b", 1, 8, &[1, 2]),
            "b",
        ),
        (
            "a's device number was reused",
            member("a", 2, 7, &[1, 2]),
            member("b", 1, 90, &[1, 2]),
            "b",
        ),
        (
            "b is a clone of a",
            member("a", 0, 7, &[0, 1]),
            member("b", 0, 7, &[0, 1]),
            "a",
        ),
        (
            "both ran alone",
            member("a", 0, 9, &[0]),
            member("b", 1, 12, &[1]),
            "b",
        ),
    ] {
        for record in [record(&[], &[]), record(&["a", "b"], &[])] {
            assert_eq!(
                members(&[a.clone(), b.clone()], &record).as_deref(),
                Ok(expected),
                "{case}"
            );
        }
    }
}

#[test]
fn outdated_disk_alone_is_refused_until_an_operator_accepts_it() {
    let (old, before) = ([member("a", 0, 7, &[0, 1])], record(&["a", "b"], &[]));
    let current = [member("b", 1, 7, &[0, 1])];
    let after = plan_assembly(&current, &before)
        .unwrap()
        .updated_record(&before);
    assert_eq!(after, record(&["b"], &["a"]));
    assert!(!has_all_expected_disks(&current, &before) && has_all_expected_disks(&current, &after));
    // The disk stays outdated after it has been replaced, and the record has forgotten it.
    for record in [after, record(&["b", "c"], &[])] {
        let refusal = members(&old, &record).unwrap_err();
        assert!(refusal.can_be_overridden());
        assert!(
            refusal.to_string().contains("Acme X1 with serial b"),
            "{refusal}"
        );
        let accepted = record_with_only_this_disk(&old[0].disk, &record);
        assert_eq!(members(&old, &accepted).as_deref(), Ok("a"));
    }
}

#[test]
fn record_decides_between_disks_that_both_ran_alone() {
    let disks = [member("a", 0, 9, &[0]), member("b", 1, 500, &[1])];
    assert_eq!(members(&disks, &record(&["a"], &[])).as_deref(), Ok("a"));
}

#[test]
fn both_volumes_come_from_the_same_disk_if_both_disks_ran_alone_without_a_record() {
    let mut disks = [member("a", 0, 9, &[0]), member("b", 1, 12, &[1])];
    disks[0]
        .superblocks
        .get_mut(&SystemVolume::Etcd)
        .unwrap()
        .events = 99;
    assert_eq!(members(&disks, &record(&[], &[])).as_deref(), Ok("b"));
}

#[test]
fn record_that_contradicts_the_superblocks_needs_an_operator() {
    let disks = [member("a", 0, 7, &[0, 1]), member("b", 1, 20, &[1])];
    let refusal = members(&disks, &record(&["a"], &["b"])).unwrap_err();
    assert!(
        matches!(refusal, RaidAssemblyRefusal::ConflictingEvidence { .. }),
        "{refusal}"
    );
    assert!(
        !refusal.can_be_overridden(),
        "the operator must choose a disk"
    );
    // A rebuild that finished just before the power cut is no contradiction.
    let disks = [member("a", 0, 7, &[0, 1]), member("b", 1, 8, &[0, 1])];
    assert_eq!(
        members(&disks, &record(&["a"], &["b"])).as_deref(),
        Ok("ab")
    );
}

#[test]
fn each_volume_is_started_from_the_disk_on_which_it_has_not_failed() {
    let mut disks = [member("a", 0, 7, &[0, 1]), member("b", 1, 9, &[1])];
    let etcd = |disk: DiskWithSuperblocks| disk.superblocks[&SystemVolume::Etcd].clone();
    disks[0]
        .superblocks
        .insert(SystemVolume::Etcd, etcd(member("a", 0, 9, &[0])));
    disks[1]
        .superblocks
        .insert(SystemVolume::Etcd, etcd(member("b", 1, 7, &[0, 1])));
    let plan = plan_assembly(&disks, &record(&[], &[])).unwrap();
    assert_eq!(
        (&*plan.etcd, &*plan.state),
        (&[own_disk("a")][..], &[own_disk("b")][..])
    );
}

#[test]
fn another_machines_disk_is_never_a_member() {
    let id = MirrorId {
        etcd: "e-2".to_owned(),
        state: "5-2".to_owned(),
    };
    let foreign = DiskWithSuperblocks {
        disk: installed_disk("x", &id),
        ..member("x", 1, 99, &[1])
    };
    let disks = [foreign, member("a", 0, 7, &[0, 1])];
    assert_eq!(members(&disks, &record(&[], &[])).as_deref(), Ok("a"));
    assert!(
        !members(&disks[..1], &record(&[], &[]))
            .unwrap_err()
            .can_be_overridden()
    );
}

#[test]
fn record_has_a_stable_format_and_ignores_unknown_fields() {
    let stored = r#"{"mirror":{"etcd":"e-1","state":"5-1"},"disks":[{"esp":"a","model":"Acme X1","serial":"a","current":["etcd","state"]}]}"#;
    assert_eq!(serde_json::to_string(&record(&["a"], &[])).unwrap(), stored);
    let later = stored.replacen('{', r#"{"later":1,"#, 2);
    assert_eq!(
        serde_json::from_str::<MirrorRecord>(&later).unwrap(),
        record(&["a"], &[])
    );
}

#[test]
fn rebuild_resumes_only_if_its_target_has_missed_nothing() {
    let resumed = |change: fn(&mut [DiskWithSuperblocks; 2])| {
        let mut disks = [member("a", 0, 9, &[0, 1]), member("b", 1, 9, &[0, 1])];
        for superblock in disks[1].superblocks.values_mut() {
            superblock.rebuilding = true;
        }
        change(&mut disks);
        let record = record(&["a"], &["b"]);
        let mut plan = plan_assembly(&disks, &record).unwrap();
        plan.resumed = plan.resumable_rebuilds(&disks, &record);
        assert_eq!(plan.updated_record(&record), record);
        plan.resumed.len()
    };
    assert_eq!(resumed(|_| {}), 2);
    assert_eq!(resumed(|disks| disks[0] = member("a", 0, 10, &[0, 1])), 0);
    assert_eq!(resumed(|disks| disks[0] = member("a", 0, 9, &[0])), 0);
    assert_eq!(
        resumed(|disks| disks[0].disk.partitions[2].name.push_str("-reset")),
        0
    );
    let with_new_os = resumed(|disks| {
        let partitions = &mut disks[0].disk.partitions;
        partitions.push(DiskPartition {
            name: "usr-2".to_owned(),
            ..partitions[0].clone()
        });
    });
    assert_eq!(with_new_os, 0);
}
