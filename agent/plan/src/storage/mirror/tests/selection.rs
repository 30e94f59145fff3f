//! Tests the choice of disks for an install, a reinstall and a reset of a mirror.

use super::*;
use crate::provision::reinstall::find_installed_disks;
use crate::provision::reset::{StorageInventory, WipeScope, preview_reset};
use crate::reconcile::config_change::check_disk_layout;
use crate::storage::layout::DiskLayout;
use crate::storage::mirror::selection::choose_mirrored_disks;

fn choose(disks: &[Disk], first: &DiskSelector, mirror: &DiskSelector) -> String {
    match choose_mirrored_disks(disks, first, mirror) {
        Ok((first, second)) => first.serial + &second.map_or("-".to_owned(), |disk| disk.serial),
        Err(refusal) => format!("{}; {}", refusal.reason, refusal.hint),
    }
}

#[test]
fn install_uses_two_different_disks_or_starts_degraded() {
    let empty = ["a", "b", "c"].map(|serial| other_disk(serial, DiskContents::Empty));
    let any = DiskSelector::default();
    for (count, first, mirror, expected) in [
        (2, &any, by_serial("a"), "ba"),
        (2, &any, by_model(), "ab"),
        (2, &by_model(), by_model(), "ab"),
        (2, &by_serial("b"), by_model(), "ba"),
        (2, &by_model(), by_serial("a"), "ba"),
        (3, &by_serial("c"), by_serial("a"), "ca"),
        (1, &any, by_serial("b"), "a-"),
        (1, &by_model(), by_model(), "a-"),
    ] {
        assert_eq!(
            choose(&empty[..count], first, &mirror),
            expected,
            "{first} and {mirror}"
        );
    }
    for (count, first, mirror, expected) in [
        (3, &any, by_serial("a"), "more than one disk is empty"),
        (3, &by_model(), by_model(), "more than one disk"),
        (
            3,
            &by_serial("a"),
            by_model(),
            "machine.install.mirror: more than one disk",
        ),
        (1, &any, by_serial("a"), "which is the first system disk"),
    ] {
        let refusal = choose(&empty[..count], first, &mirror);
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn second_disk_must_be_empty_or_selected_by_serial_and_have_the_same_sector_size() {
    let mut disks = [
        other_disk("a", DiskContents::Empty),
        other_disk("b", DiskContents::Installation),
    ];
    assert!(choose(&disks, &by_serial("a"), &by_model()).contains("select it by its serial"));
    assert_eq!(choose(&disks, &by_serial("a"), &by_serial("b")), "ab");
    disks[1].sector_bytes = 4096;
    assert!(choose(&disks, &by_serial("a"), &by_serial("b")).contains("4096-byte sectors"));
}

#[test]
fn reinstall_treats_a_mirror_as_one_machine_but_not_a_clone_or_another_mirror() {
    let (a, b) = (own_disk("a"), own_disk("b"));
    let disks = [
        other_disk("data", DiskContents::Empty),
        a.clone(),
        b.clone(),
    ];
    assert_eq!(find_installed_disks(&disks), Ok(vec![&a, &b]));
    let id = MirrorId {
        etcd: "e-2".to_owned(),
        state: "5-2".to_owned(),
    };
    assert!(find_installed_disks(&[a.clone(), b.clone(), installed_disk("x", &id)]).is_err());
    let mut clones = [a, b];
    for part in clones.iter_mut().flat_map(|disk| &mut disk.partitions) {
        part.raid_member = false;
    }
    assert!(find_installed_disks(&clones).is_err());
}

#[test]
fn reset_treats_both_disks_as_system_disks_and_warns_if_one_is_missing() {
    let mut storage = StorageInventory {
        disks: vec![
            own_disk("a"),
            own_disk("b"),
            other_disk("data", DiskContents::Empty),
        ],
        state_partition: "/dev/b-state".to_owned(),
        layout: DiskLayout::RAID1,
        ..StorageInventory::default()
    };
    let preview = preview_reset(&storage, WipeScope::Everything, &[]);
    let wiped: Vec<_> = preview.wipe.disks.iter().map(|disk| &disk.serial).collect();
    assert_eq!(wiped, ["data"]);
    assert!(
        preview.lost[0].contains("serial a) and /dev/b"),
        "{preview:?}"
    );
    assert!(
        preview.warnings.is_empty() && preview.refused.is_empty(),
        "{preview:?}"
    );
    let named = preview_reset(&storage, WipeScope::State, &["a".to_owned()]);
    assert!(named.refused[0].contains("is the system disk"), "{named:?}");
    storage.disks.remove(0);
    let preview = preview_reset(&storage, WipeScope::Etcd, &[]);
    assert!(
        preview.warnings[0].contains("second disk is not attached"),
        "{preview:?}"
    );
}

#[test]
fn mirror_cannot_be_added_to_a_single_disk_in_service_but_may_be_removed_from_the_config() {
    let plain = include_str!("../../../../../config/tests/documents/accepted/least.yaml");
    let mirrored = plain.replacen("machine:\n", "machine:\n  install: {mirror: /dev/sdb}\n", 1);
    let [plain, mirrored] = [plain, &mirrored].map(|text| {
        machine_config::parse_and_validate(text.as_bytes())
            .unwrap()
            .config
    });
    let conflict = check_disk_layout(DiskLayout::SINGLE, &mirrored).unwrap_err();
    assert!(conflict.hint.contains("machinectl reset"), "{conflict}");
    for (layout, config) in [
        (DiskLayout::SINGLE, &plain),
        (DiskLayout::RAID1, &plain),
        (DiskLayout::RAID1, &mirrored),
    ] {
        assert_eq!(check_disk_layout(layout, config), Ok(()));
    }
}
