/// Tests that wipe loop devices with the same tools that the image contains.
mod real {
    use std::os::unix::fs::FileExt;

    use machine_plan::storage::disks::{DiskContents, DiskPartition};
    use machine_plan::storage::layout::PENDING_WIPE_NAME;

    use super::super::*;
    use crate::storage::layout::find_partition;
    use crate::testing::disk::{LoopDisk, run};

    const SYSTEM_DISK_TABLE: &str =
        "label: gpt\nsize=4MiB, name=esp\nsize=40MiB, name=etcd\nsize=40MiB, name=state\n";
    const DATA_DISK_TABLE: &str = "label: gpt\nsize=20MiB, name=a\nsize=40MiB, name=b\n";

    /// A marker and its offset, far from both ends of a partition.
    const SECRET: (&[u8], u64) = (b"a key of the cluster", 19 << 20);

    fn disk_with_secrets(table: &str) -> LoopDisk {
        let disk = LoopDisk::new(100 << 20, table);
        for part in disk.parts() {
            run("mkfs.ext4", &["-q", "-L", "used", &part]);
            let file = File::options().write(true).open(part).unwrap();
            // The smallest partition is too small for this write.
            let _ = file.write_all_at(SECRET.0, SECRET.1);
            file.sync_all().unwrap();
        }
        disk
    }

    fn count_secrets(disk: &LoopDisk) -> usize {
        disk.bytes()
            .chunks(1 << 20)
            .filter(|piece| piece.starts_with(SECRET.0))
            .count()
    }

    fn label(part: &str) -> String {
        run(
            "blkid",
            &["--probe", "--output", "value", "--match-tag", "LABEL", part],
        )
    }

    fn observed_disk(disk: &LoopDisk) -> Disk {
        let part = |path| DiskPartition {
            path,
            name: String::new(),
            formatted: true,
            ..DiskPartition::default()
        };
        Disk {
            path: disk.path().display().to_string(),
            partitions: disk.parts().into_iter().map(part).collect(),
            other_paths: Vec::new(),
            model: String::new(),
            serial: String::new(),
            wwn: String::new(),
            bytes: 0,
            sector_bytes: 512,
            usb: false,
            unusable: None,
            contents: DiskContents::Empty,
        }
    }

    async fn state_name(disk: &LoopDisk) -> String {
        find_partition(disk.path(), SystemVolume::State)
            .await
            .unwrap()
            .name
    }

    #[tokio::test]
    async fn wipe_interrupted_at_any_step_is_completed_on_the_next_boot() {
        for (etcd, quick) in [(true, false), (false, false), (true, true)] {
            let wipe = ExtraWipeTargets {
                etcd,
                quick,
                disks: Vec::new(),
            };
            for completed_steps in 0.. {
                let (system_disk, data_disk) = (
                    disk_with_secrets(SYSTEM_DISK_TABLE),
                    disk_with_secrets(DATA_DISK_TABLE),
                );
                assert_eq!(
                    (count_secrets(&system_disk), count_secrets(&data_disk)),
                    (2, 2)
                );
                rename_state_partition(system_disk.path(), PENDING_WIPE_NAME)
                    .await
                    .unwrap();
                system_disk.register_partitions();
                let volumes = SystemVolumes::on_single_disk(system_disk.path())
                    .await
                    .unwrap();
                let all = plan_steps(
                    &volumes,
                    &OutOfSyncMirrorDisks::default(),
                    &wipe,
                    &[observed_disk(&data_disk)],
                );
                for step in &all[..completed_steps] {
                    run_step(step, quick, &mut SkippedDisks::default())
                        .await
                        .unwrap();
                }
                let finished = completed_steps == all.len();
                assert_eq!(
                    state_name(&system_disk).await == "state",
                    finished,
                    "after {completed_steps} of {all:?}"
                );
                for step in all.iter().filter(|_| !finished) {
                    run_step(step, quick, &mut SkippedDisks::default())
                        .await
                        .unwrap();
                }
                let labels: Vec<_> = system_disk.parts().iter().map(|part| label(part)).collect();
                assert_eq!(
                    labels,
                    ["used", if etcd { "etcd" } else { "used" }, "state"]
                );
                assert_eq!(
                    run(
                        "wipefs",
                        &["--no-act", &data_disk.path().display().to_string()]
                    ),
                    ""
                );
                if !quick {
                    assert_eq!(
                        (count_secrets(&system_disk), count_secrets(&data_disk)),
                        (usize::from(!etcd), 0)
                    );
                }
                assert_eq!(state_name(&system_disk).await, "state");
                if finished {
                    break;
                }
            }
        }
    }

    /// Loop devices stand in for the arrays, so that this test needs no md support in the kernel.
    #[tokio::test]
    async fn mark_on_either_disk_wipes_a_mirror_and_its_outdated_disk_despite_a_power_cut() {
        let wipe = ExtraWipeTargets {
            etcd: true,
            ..ExtraWipeTargets::default()
        };
        for marked in [0, 1] {
            let current = [(); 2].map(|()| LoopDisk::new(100 << 20, SYSTEM_DISK_TABLE));
            let (arrays, old) = (
                disk_with_secrets(DATA_DISK_TABLE),
                disk_with_secrets(SYSTEM_DISK_TABLE),
            );
            let volumes = SystemVolumes {
                disks: current.iter().map(|disk| disk.path().to_owned()).collect(),
                etcd: Some(arrays.parts()[0].clone().into()),
                state: arrays.parts()[1].clone().into(),
            };
            let mut old_disk = observed_disk(&old);
            for (part, name) in old_disk.partitions.iter_mut().zip(["esp", "etcd", "state"]) {
                part.name = name.to_owned();
            }
            let outdated = OutOfSyncMirrorDisks {
                attached: SystemVolume::ALL
                    .map(|volume| (old_disk.clone(), volume))
                    .into(),
                missing: Vec::new(),
            };
            assert!(!is_wipe_pending(&volumes.disks).await.unwrap());
            rename_state_partition(current[marked].path(), PENDING_WIPE_NAME)
                .await
                .unwrap();
            for step in plan_steps(&volumes, &outdated, &wipe, &[]) {
                let has_secrets = count_secrets(&arrays) + count_secrets(&old) > 0;
                let is_pending = is_wipe_pending(&volumes.disks).await.unwrap();
                assert!(
                    is_pending || !has_secrets,
                    "a power cut before {step:?} ends the wipe"
                );
                run_step(&step, false, &mut SkippedDisks::default())
                    .await
                    .unwrap();
            }
            assert!(!is_wipe_pending(&volumes.disks).await.unwrap());
            assert_eq!((count_secrets(&arrays), count_secrets(&old)), (0, 0));
            assert_eq!(label(&arrays.parts()[1]), "state");
            assert_eq!(
                run("wipefs", &["--no-act", &old.parts()[0]]),
                "",
                "the outdated disk still boots"
            );
        }
    }

    #[tokio::test]
    async fn keys_are_destroyed_first_and_also_behind_the_raid_superblock_of_an_outdated_disk() {
        const MAGIC: &[u8] = b"LUKS\xba\xbe";
        // The offset that mdadm chooses for a large disk. A quick wipe of both ends does not reach it.
        const DATA_OFFSET: u64 = 129 << 20;
        let current = LoopDisk::new(100 << 20, SYSTEM_DISK_TABLE);
        let old = LoopDisk::new(200 << 20, "label: gpt\nsize=180MiB, name=state\n");
        let data = LoopDisk::new(100 << 20, DATA_DISK_TABLE);
        let write = |device: &str, bytes: &[u8], at| {
            let file = File::options().write(true).open(device).unwrap();
            file.write_all_at(bytes, at).unwrap();
            file.sync_all().unwrap();
        };
        for device in [&current.parts()[1], &current.parts()[2], &data.parts()[1]] {
            write(device, MAGIC, 0);
        }
        let member = &old.parts()[0];
        write(member, &0xa92b_4efc_u32.to_le_bytes(), SUPERBLOCK_OFFSET);
        write(
            member,
            &(DATA_OFFSET / 512).to_le_bytes(),
            SUPERBLOCK_OFFSET + 128,
        );
        write(member, MAGIC, DATA_OFFSET);
        let headers = || {
            let count = |disk: &LoopDisk| {
                disk.bytes()
                    .chunks(1 << 20)
                    .filter(|piece| piece.starts_with(MAGIC))
                    .count()
            };
            [&current, &old, &data].map(count)
        };
        assert_eq!(headers(), [2, 1, 1]);

        let mut old_disk = observed_disk(&old);
        old_disk.partitions[0].name = "state".to_owned();
        let outdated = OutOfSyncMirrorDisks {
            attached: vec![(old_disk, SystemVolume::State)],
            missing: Vec::new(),
        };
        let volumes = SystemVolumes::on_single_disk(current.path()).await.unwrap();
        let steps = plan_steps(
            &volumes,
            &outdated,
            &ExtraWipeTargets::default(),
            &[observed_disk(&data)],
        );
        for step in steps
            .iter()
            .take_while(|step| matches!(step, WipeStep::DestroyKeys(_)))
        {
            run_step(step, false, &mut SkippedDisks::default())
                .await
                .unwrap();
        }
        assert_eq!(
            headers(),
            [1, 0, 0],
            "only the etcd volume is kept: {steps:?}"
        );
    }

    #[tokio::test]
    async fn a_disk_that_cannot_be_wiped_is_reported_for_one_boot() {
        let (system_disk, run) = (
            disk_with_secrets(SYSTEM_DISK_TABLE),
            tempfile::tempdir().unwrap(),
        );
        let mut not_wiped = SkippedDisks::default();
        let partition = PathBuf::from(&system_disk.parts()[2]);
        for step in [
            WipeStep::EraseExtra("/dev/gone".into()),
            WipeStep::Report(partition.clone()),
        ] {
            run_step(&step, true, &mut not_wiped).await.unwrap();
        }
        let found = crate::provision::install::state::with_mounted_state(
            &partition,
            rustix::mount::MountFlags::empty(),
            |var| {
                let stored = var.join("lib/machined-not-wiped");
                let report = |boot| {
                    crate::provision::reset::not_wiped::take_skipped_disks_condition(
                        &stored,
                        &run.path().join(boot),
                    )
                };
                Ok(["first", "first", "second"].map(report))
            },
        );
        let [first, after_agent_restart, after_reboot] = found.unwrap();
        assert!(first.as_ref().unwrap().message.contains("/dev/gone"));
        assert_eq!((after_agent_restart, after_reboot), (first, None));
    }

    #[tokio::test]
    async fn a_quick_wipe_removes_all_copies_of_cephs_label() {
        const LABEL: &[u8; 23] = b"bluestore block device\n";
        let disk = LoopDisk::new(12 << 30, "label: gpt\n");
        let file = File::options()
            .read(true)
            .write(true)
            .open(disk.path())
            .unwrap();
        // The last one is where LVM puts it.
        let places = [0, 1 << 30, 10 << 30, (10 << 30) + (1 << 20)];
        for at in places {
            file.write_all_at(LABEL, at).unwrap();
        }
        file.sync_all().unwrap();
        erase(disk.path(), true).await.unwrap();
        for at in places {
            let mut found = *LABEL;
            file.read_exact_at(&mut found, at).unwrap();
            assert_eq!(found, [0; 23], "at {at}");
        }
    }

    #[tokio::test]
    async fn refuses_to_wipe_a_mounted_partition_or_its_disk() {
        let (disk, place) = (
            disk_with_secrets(DATA_DISK_TABLE),
            tempfile::tempdir().unwrap(),
        );
        let (part, place) = (&disk.parts()[1], place.path().to_str().unwrap());
        run("mount", &["-o", "ro", part, place]);
        let refused = [
            erase(Path::new(part), false).await,
            erase(disk.path(), true).await,
        ];
        run("umount", &[place]);
        assert!(refused.iter().all(Result::is_err), "{refused:?}");
        assert_eq!(count_secrets(&disk), 2);
    }
}
