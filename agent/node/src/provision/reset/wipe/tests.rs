/// Tests that wipe loop devices with the same tools that the image contains.
mod real {
    use std::os::unix::fs::FileExt;

    use machine_plan::disks::{DiskContents, DiskPartition};

    use super::super::*;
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
        };
        Disk {
            path: disk.path().display().to_string(),
            partitions: disk.parts().into_iter().map(part).collect(),
            other_paths: Vec::new(),
            model: String::new(),
            serial: String::new(),
            wwn: String::new(),
            bytes: 0,
            usb: false,
            unusable: None,
            contents: DiskContents::Empty,
        }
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
                let all = plan_steps(system_disk.path(), &wipe, &[observed_disk(&data_disk)])
                    .await
                    .unwrap();
                for step in &all[..completed_steps] {
                    run_step(
                        system_disk.path(),
                        step,
                        quick,
                        &mut SkippedDisks::default(),
                    )
                    .await
                    .unwrap();
                }
                let finished = completed_steps == all.len();
                assert_eq!(
                    find_state_partition(system_disk.path()).await.unwrap().name == STATE_NAME,
                    finished,
                    "after {completed_steps} of {all:?}"
                );
                for step in all.iter().filter(|_| !finished) {
                    run_step(
                        system_disk.path(),
                        step,
                        quick,
                        &mut SkippedDisks::default(),
                    )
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
                assert_eq!(
                    find_state_partition(system_disk.path()).await.unwrap().name,
                    STATE_NAME
                );
                if finished {
                    break;
                }
            }
        }
    }

    #[tokio::test]
    async fn a_disk_that_cannot_be_wiped_is_reported_for_one_boot() {
        let (system_disk, run) = (
            disk_with_secrets(SYSTEM_DISK_TABLE),
            tempfile::tempdir().unwrap(),
        );
        let mut not_wiped = SkippedDisks::default();
        for step in [WipeStep::EraseExtra("/dev/gone".into()), WipeStep::Finish] {
            run_step(system_disk.path(), &step, true, &mut not_wiped)
                .await
                .unwrap();
        }
        let partition = find_state_partition(system_disk.path()).await.unwrap().node;
        let found = crate::provision::install::state::with_mounted_state(
            &partition,
            rustix::mount::MountFlags::empty(),
            |var| {
                let stored = var.join("lib/machined-not-wiped");
                let report = |boot| {
                    crate::provision::reset::not_wiped::take_stored_condition(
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
