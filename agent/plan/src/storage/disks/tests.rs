use machine_config::{DataVolume, DiskSelector};

use super::*;

pub(crate) fn disk(path: &str, serial: &str, gigabytes: u64, holds: DiskContents) -> Disk {
    Disk {
        path: path.to_owned(),
        other_paths: Vec::new(),
        model: "Acme X1".to_owned(),
        serial: serial.to_owned(),
        wwn: format!("0x{serial}"),
        bytes: gigabytes * 1_000_000_000,
        sector_bytes: 512,
        usb: false,
        unusable: None,
        contents: holds,
        partitions: Vec::new(),
    }
}

fn selector_with(change: impl FnOnce(&mut DiskSelector)) -> DiskSelector {
    let mut wish = DiskSelector::default();
    change(&mut wish);
    wish
}

#[test]
fn minimum_disk_size_is_the_sum_of_the_image_partitions_rounded_up_to_a_gb() {
    let number = |text: &str, key: &str| -> u64 {
        let value = text
            .split_whitespace()
            .find_map(|word| word.strip_prefix(key));
        value.unwrap().trim_end_matches('G').parse().unwrap()
    };
    let mib = |key| number(include_str!("../../../../../image/disk.sh"), key) << 20;
    let gib = |text| number(text, "SizeMinBytes=") << 30;
    // The first term is the partition table at each end of the disk.
    let needed = (2 << 20)
        + mib("esp=")
        + 2 * (mib("slot=") + mib("tree="))
        + gib(include_str!(
            "../../../../../image/tree/usr/lib/repart.d/50-etcd.conf"
        ))
        + gib(include_str!(
            "../../../../../image/tree/usr/lib/repart.d/60-state.conf"
        ));
    assert_eq!(
        MIN_INSTALL_DISK_BYTES,
        needed.next_multiple_of(1_000_000_000)
    );
}

#[test]
fn install_disk_must_be_unique_and_empty_unless_selected_by_serial() {
    let data = || DiskContents::Data("ext4 \"photos\"".to_owned());
    let usb_drive = Disk {
        usb: true,
        ..disk("/dev/sdz", "s", 64, DiskContents::Empty)
    };
    let all = [
        disk("/dev/a", "1", 480, data()),
        disk("/dev/b", "2", 480, DiskContents::Empty),
        disk("/dev/c", "3", 8, DiskContents::Empty),
        usb_drive,
    ];
    let path = |wish: DiskSelector| choose_install_disk(&all, &wish).map(|disk| disk.path.as_str());
    let serial = |text: &str| selector_with(|wish| wish.serial = Some(text.to_owned()));
    let size = |text: &str| selector_with(|wish| wish.size = Some(text.parse().unwrap()));
    assert_eq!(
        path(DiskSelector::default()),
        Ok("/dev/b"),
        "without a selector, the only empty disk is chosen"
    );
    assert_eq!(
        path(serial("1")),
        Ok("/dev/a"),
        "selecting a disk by serial allows erasing its data"
    );
    assert_eq!(
        path(selector_with(|wish| wish.wwn = Some("0X2".to_owned()))),
        Ok("/dev/b")
    );
    assert_eq!(
        path(size("64GB")),
        Ok("/dev/sdz"),
        "a USB drive is used if the selector matches it"
    );
    for (wish, why) in [
        (
            selector_with(|wish| wish.path = Some("/dev/a".to_owned())),
            "install disk /dev/a is not empty: ext4",
        ),
        (
            size("480GB"),
            "more than one disk (/dev/a and /dev/b) matches size 480GB",
        ),
        (
            selector_with(|wish| wish.model = Some("Acme*".to_owned())),
            "more than one disk (/dev/a and /dev/b and /dev/c",
        ),
        (serial("9"), "no disk matches serial 9"),
        (
            serial("3"),
            "install disk /dev/c is smaller than the required 11 GB",
        ),
    ] {
        let refusal = choose_install_disk(&all, &wish).unwrap_err();
        assert!(refusal.reason.starts_with(why), "{}", refusal.reason);
        assert!(
            refusal
                .reason
                .contains("\n  /dev/b Acme X1, 480 GB, serial 2: empty")
        );
    }
    let two = [
        all[1].clone(),
        disk("/dev/d", "4", 480, DiskContents::UnfinishedInstall),
    ];
    let refusal = choose_install_disk(&two, &DiskSelector::default()).unwrap_err();
    assert!(
        refusal.reason.starts_with(
            "cannot choose an install disk, because more than one disk is empty: /dev/b and /dev/d"
        ),
        "{}",
        refusal.reason
    );
    assert!(choose_install_disk(&[], &DiskSelector::default()).is_err());
    let busy = [Disk {
        unusable: Some("the machine runs from it"),
        ..all[1].clone()
    }];
    let refusal = choose_install_disk(&busy, &serial("2")).unwrap_err();
    assert!(
        refusal.reason.contains("runs from it"),
        "{}",
        refusal.reason
    );
}

#[test]
fn existing_volume_is_reused_and_other_data_is_erased_only_on_request() {
    let part = DiskPartition {
        path: "/dev/a1".to_owned(),
        name: "data".to_owned(),
        formatted: true,
        ..DiskPartition::default()
    };
    let data = || DiskContents::Data("ext4 \"data\"".to_owned());
    let old = Disk {
        partitions: vec![part.clone()],
        ..disk("/dev/a", "1", 480, data())
    };
    let all = [
        old,
        disk("/dev/b", "2", 480, DiskContents::Empty),
        disk("/dev/c", "3", 480, data()),
    ];
    let wanted = |serial: &str, name: &str, erase| DataVolume {
        name: name.to_owned(),
        disk: selector_with(|wish| wish.serial = Some(serial.to_owned())),
        mount_path: "/var/mnt/data".to_owned(),
        bytes: None,
        erase,
    };
    let at = |serial: &str, name: &str, erase| locate_volume(&all, &wanted(serial, name, erase));
    assert_eq!(
        at("1", "data", true),
        Ok(VolumeLocation::Existing(&part)),
        "an existing volume keeps its data, even with erase: true"
    );
    assert_eq!(
        at("2", "data", false),
        Ok(VolumeLocation::ToCreate(&all[1]))
    );
    assert!(
        at("3", "data", false)
            .unwrap_err()
            .hint
            .contains("erase: true")
    );
    assert_eq!(at("3", "data", true), Ok(VolumeLocation::ToCreate(&all[2])));
    assert!(at("1", "other", false).is_err());
    assert!(at("9", "data", true).is_err());
    let both = [wanted("1", "other", true), wanted("1", "data", false)];
    let erasing = at("1", "other", true).unwrap();
    assert_eq!(
        erasing.sparing_other_volumes(&all, &both[0], &both[..1]),
        Ok(erasing)
    );
    let refusal = erasing.sparing_other_volumes(&all, &both[0], &both);
    assert!(
        refusal
            .unwrap_err()
            .reason
            .contains("holds the volume data")
    );
    let is_there = |serial: &str| any_disk_matches(&all, &wanted(serial, "data", false).disk);
    assert!(is_there("1") && !is_there("9"));
}

#[test]
fn encrypted_volume_is_recreated_if_unfinished_but_never_if_its_header_is_damaged() {
    let wanted = DataVolume {
        name: "etcd".to_owned(),
        disk: selector_with(|wish| wish.serial = Some("1".to_owned())),
        mount_path: "/var/lib/etcd".to_owned(),
        bytes: None,
        erase: true,
    };
    let mut all = [disk(
        "/dev/a",
        "1",
        480,
        DiskContents::Data("a partition".to_owned()),
    )];
    all[0].partitions = vec![DiskPartition {
        name: "etcd".to_owned(),
        ..DiskPartition::default()
    }];
    let found = locate_encrypted_volume(&all, &wanted);
    assert_eq!(found, Ok(VolumeLocation::Existing(&all[0].partitions[0])));
    all[0].partitions[0].name = UNFINISHED_VOLUME_NAME.to_owned();
    let wanted = DataVolume {
        erase: false,
        ..wanted
    };
    let found = locate_encrypted_volume(&all, &wanted);
    assert_eq!(found, Ok(VolumeLocation::ToCreate(&all[0])));
}

#[test]
fn system_partitions_are_never_used_as_data_volumes() {
    let part = |name: &str| DiskPartition {
        path: format!("/dev/a-{name}"),
        name: name.to_owned(),
        formatted: true,
        ..DiskPartition::default()
    };
    let own = ["esp", "usr-1", "usr-verity-1", "etcd", "state"];
    let machines = Disk {
        partitions: own.map(part).to_vec(),
        ..disk("/dev/a", "1", 480, DiskContents::Installation)
    };
    let etcds = Disk {
        partitions: vec![part("etcd")],
        ..disk(
            "/dev/b",
            "2",
            480,
            DiskContents::Data("ext4 \"etcd\"".to_owned()),
        )
    };
    let all = [machines, etcds];
    let at = |serial: &str, name: &str| {
        let wanted = DataVolume {
            name: name.to_owned(),
            disk: selector_with(|wish| wish.serial = Some(serial.to_owned())),
            mount_path: "/var/mnt/data".to_owned(),
            bytes: None,
            erase: true,
        };
        locate_volume(&all, &wanted).map_err(|refusal| refusal.reason)
    };
    for name in own {
        let why = at("1", name).unwrap_err();
        assert!(why.contains("a machined installation"), "{name}: {why}");
    }
    let there = at("2", "etcd");
    assert_eq!(
        there,
        Ok(VolumeLocation::Existing(&all[1].partitions[0])),
        "a dedicated etcd disk is a valid volume"
    );
}

#[test]
fn volume_selector_skips_system_disks_and_still_needs_a_single_match() {
    let wanted = DataVolume {
        name: "data".to_owned(),
        disk: selector_with(|wish| wish.model = Some("Acme X1".to_owned())),
        mount_path: "/var/mnt/data".to_owned(),
        bytes: None,
        erase: true,
    };
    let all = [
        disk("/dev/a", "1", 480, DiskContents::Installation),
        disk("/dev/b", "2", 480, DiskContents::DamagedInstallation),
        disk("/dev/c", "3", 480, DiskContents::Empty),
        disk("/dev/d", "4", 480, DiskContents::Empty),
    ];
    for locate in [locate_volume, locate_encrypted_volume] {
        assert_eq!(
            locate(&all[..3], &wanted),
            Ok(VolumeLocation::ToCreate(&all[2]))
        );
        for disks in [&all[..1], &all[..2], &all] {
            assert!(locate(disks, &wanted).is_err(), "{disks:?}");
        }
        let mut with_spare = all.clone();
        with_spare[3].partitions.push(DiskPartition {
            name: wanted.name.clone(),
            formatted: true,
            ..DiskPartition::default()
        });
        assert_eq!(
            locate(&with_spare, &wanted),
            Ok(VolumeLocation::Existing(&with_spare[3].partitions[0]))
        );
    }
}

#[test]
fn multipath_disk_is_selected_by_any_of_its_device_paths() {
    let all = [Disk {
        other_paths: vec!["/dev/sdb".to_owned()],
        ..disk("/dev/sda", "1", 480, DiskContents::Empty)
    }];
    let path = |path: &str| selector_with(|wish| wish.path = Some(path.to_owned()));
    for wish in [DiskSelector::default(), path("/dev/sda"), path("/dev/sdb")] {
        assert_eq!(choose_install_disk(&all, &wish).unwrap().path, "/dev/sda");
    }
    assert!(
        all[0]
            .to_string()
            .contains(", also attached as /dev/sdb: empty")
    );
}
