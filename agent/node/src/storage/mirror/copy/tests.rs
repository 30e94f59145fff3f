/// Tests that partition and copy loop devices with the same tools that the image contains.
mod real {
    use machine_plan::storage::disks::{Disk, DiskContents};
    use machine_plan::storage::layout::{PENDING_WIPE_NAME, SystemVolume};

    use super::super::*;
    use crate::storage::layout::{self, MirrorSpec};
    use crate::testing::disk::{LoopDisk, run};

    const DISK_BYTES: u64 = 12 << 30;

    /// A raw disk image after its first boot, with small OS partitions and a pending wipe.
    const IMAGE_TABLE: &str = "label: gpt
size=64MiB, type=U, name=esp, uuid=0E0E0E0E-0E0E-0E0E-0E0E-0E0E0E0E0E0E
size=8MiB, name=usr-1.0.0, uuid=0A0A0A0A-0A0A-0A0A-0A0A-0A0A0A0A0A0A, attrs=GUID:60
size=2MiB, name=usr-verity-1.0.0, uuid=0B0B0B0B-0B0B-0B0B-0B0B-0B0B0B0B0B0B
size=8MiB, name=_empty
size=2MiB, name=_empty
size=4GiB, name=etcd
name=state-reset
";

    fn write_at(device: &str, at: u64, bytes: &[u8]) {
        let file = OpenOptions::new().write(true).open(device).unwrap();
        file.write_all_at(bytes, at).unwrap();
        file.sync_all().unwrap();
    }

    fn image_disk(fill: u8) -> LoopDisk {
        let disk = LoopDisk::new(DISK_BYTES, IMAGE_TABLE);
        let parts = disk.parts();
        run("mkfs.vfat", &[&parts[0]]);
        write_at(&parts[0], 60 << 20, &[fill; 100]);
        write_at(&parts[1], 0, &vec![fill; 1000 * 4096]);
        let output = run(
            "veritysetup",
            &[
                "format",
                "--data-blocks=1000",
                "--salt=00",
                &parts[1],
                &parts[2],
            ],
        );
        let line = output
            .lines()
            .find_map(|line| line.strip_prefix("Root hash:"));
        let (data, tree) = line.unwrap().trim().split_at(32);
        let path = disk.path().to_str().unwrap();
        for (number, half) in [("2", data), ("3", tree)] {
            let uuid = [0..8, 8..12, 12..16, 16..20, 20..32]
                .map(|group: Range<usize>| &half[group])
                .join("-");
            run(
                "sfdisk",
                &[
                    "--no-reread",
                    "--no-tell-kernel",
                    "--part-uuid",
                    path,
                    number,
                    &uuid,
                ],
            );
        }
        disk
    }

    fn spec() -> MirrorSpec {
        let disk = Disk {
            path: String::new(),
            other_paths: Vec::new(),
            model: String::new(),
            serial: String::new(),
            wwn: String::new(),
            bytes: DISK_BYTES,
            sector_bytes: 512,
            usb: false,
            unusable: None,
            contents: DiskContents::Empty,
            partitions: Vec::new(),
        };
        MirrorSpec::new(&disk, None).unwrap()
    }

    fn is_bootable(disk: &LoopDisk) -> bool {
        let mut signature = [0; 2];
        let esp = File::open(&disk.parts()[0]).unwrap();
        esp.read_exact_at(&mut signature, 510).unwrap();
        signature == [0x55, 0xaa]
    }

    #[tokio::test]
    async fn disks_with_the_same_image_get_distinct_boot_ids_and_the_same_os() {
        let (first, second, spec) = (image_disk(1), image_disk(2), spec());
        let partitions = spec.partitions_for(first.path()).await.unwrap();
        layout::partition_second_disk(second.path(), &partitions, &[])
            .await
            .unwrap();
        layout::partition_first_disk(first.path(), &spec)
            .await
            .unwrap();
        let table = async |disk: &LoopDisk| table::read_partitions(disk.path()).await.unwrap();
        let (one, other) = (table(&first).await, table(&second).await);
        assert!(is_bootable(&first) && !is_bootable(&second));
        assert_eq!(
            (&*one[6].name, &*one[1].attrs),
            (PENDING_WIPE_NAME, "GUID:60")
        );
        assert_ne!(
            one[1].uuid, other[1].uuid,
            "the initrd would find an incomplete slot"
        );
        assert!(one[0].uuid != other[0].uuid && !one[0].uuid.starts_with("0E0E0E0E"));
        for (index, volume) in [(5, SystemVolume::Etcd), (6, SystemVolume::State)] {
            assert!(other[index].uuid.eq_ignore_ascii_case(spec.id.uuid(volume)));
            assert_eq!(one[index].uuid, other[index].uuid);
        }

        // The first copy is interrupted before its last step.
        drop(copy_os(first.path(), second.path()).await.unwrap());
        assert!(!is_bootable(&second));
        let copy = copy_os(first.path(), second.path()).await.unwrap();
        copy.make_bootable().unwrap();
        assert!(is_bootable(&second));
        let other = table(&second).await;
        for (index, (source, target)) in one.iter().zip(&other).enumerate() {
            assert_eq!(source.name, target.name);
            assert_eq!(
                source.uuid == target.uuid,
                ![0, 3, 4].contains(&index),
                "{target:?}"
            );
            let read = |node: &PathBuf| std::fs::read(node).unwrap();
            assert!(
                index > 2 || read(&source.node) == read(&target.node),
                "{target:?}"
            );
        }
    }

    #[tokio::test]
    async fn corrupt_slot_neither_overwrites_a_good_copy_nor_stops_the_rebuild() {
        for fill in [1, 2] {
            let (first, second) = (image_disk(1), image_disk(fill));
            write_at(&first.parts()[1], 5000, b"corrupt");
            let copy = copy_os(first.path(), second.path()).await.unwrap();
            copy.make_bootable().unwrap();
            assert_eq!(std::fs::read(&second.parts()[1]).unwrap()[5000], fill);
        }
    }

    #[test]
    fn only_read_errors_are_blamed_on_the_source() {
        let blames_source = |from: &str, to: &str| {
            let copied = copy_range(
                Path::new(from),
                Path::new(to),
                0..4096,
                &FreeSpace::default(),
            );
            copied.unwrap_err().is::<DamagedSource>()
        };
        assert!(blames_source("/dev/null", "/dev/zero"));
        assert!(!blames_source("/dev/urandom", "/dev/full"));
    }

    #[tokio::test]
    async fn disk_that_is_in_use_or_has_other_partitions_is_left_unchanged() {
        let (first, second, place) = (image_disk(1), image_disk(2), tempfile::tempdir().unwrap());
        let partitions = spec().partitions_for(first.path()).await.unwrap();
        let (part, place) = (&second.parts()[3], place.path().to_str().unwrap());
        run("mkfs.ext4", &["-q", part]);
        run("mount", &[part, place]);
        let erased = layout::partition_second_disk(second.path(), &partitions, &[]).await;
        run("umount", &[place]);
        assert!(erased.is_err() && is_bootable(&second));

        layout::partition_first_disk(first.path(), &spec())
            .await
            .unwrap();
        let error = copy_os(first.path(), second.path()).await.err().unwrap();
        assert!(
            error.to_string().contains("differ from those of"),
            "{error}"
        );
        assert!(is_bootable(&second));
    }
}
