/// Tests that wipe loop devices with the same tools that the image contains.
mod real {
    use std::os::unix::fs::FileExt;

    use machine_plan::disks::{Holds, Part};

    use super::super::*;
    use crate::testing::disk::{LoopDisk, run};

    const OWN: &str =
        "label: gpt\nsize=4MiB, name=esp\nsize=40MiB, name=etcd\nsize=40MiB, name=state\n";
    const OTHER: &str = "label: gpt\nsize=20MiB, name=a\nsize=40MiB, name=b\n";

    /// A marker and its offset, far from both ends of a partition.
    const SECRET: (&[u8], u64) = (b"a key of the cluster", 19 << 20);

    fn used(table: &str) -> LoopDisk {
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

    fn secrets(disk: &LoopDisk) -> usize {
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

    fn seen(disk: &LoopDisk) -> Disk {
        let part = |path| Part {
            path,
            name: String::new(),
            formatted: true,
        };
        Disk {
            path: disk.path().display().to_string(),
            parts: disk.parts().into_iter().map(part).collect(),
            others: Vec::new(),
            model: String::new(),
            serial: String::new(),
            wwn: String::new(),
            bytes: 0,
            usb: false,
            unusable: None,
            holds: Holds::Nothing,
        }
    }

    #[tokio::test]
    async fn whenever_the_power_goes_the_next_start_wipes_all_before_anything_is_mounted() {
        for (etcd, quick) in [(true, false), (false, false), (true, true)] {
            let wipe = Wipe {
                etcd,
                quick,
                disks: Vec::new(),
            };
            for cut in 0.. {
                let (own, other) = (used(OWN), used(OTHER));
                assert_eq!((secrets(&own), secrets(&other)), (2, 2));
                call_state(own.path(), DOOMED).await.unwrap();
                own.know();
                let all = steps(own.path(), &wipe, &[seen(&other)]).await.unwrap();
                for step in &all[..cut] {
                    take(own.path(), step, quick, &mut NotWiped::default())
                        .await
                        .unwrap();
                }
                let whole = cut == all.len();
                assert_eq!(
                    state(own.path()).await.unwrap().name == STATE,
                    whole,
                    "after {cut} of {all:?}"
                );
                for step in all.iter().filter(|_| !whole) {
                    take(own.path(), step, quick, &mut NotWiped::default())
                        .await
                        .unwrap();
                }
                let labels: Vec<_> = own.parts().iter().map(|part| label(part)).collect();
                assert_eq!(
                    labels,
                    ["used", if etcd { "etcd" } else { "used" }, "state"]
                );
                assert_eq!(
                    run("wipefs", &["--no-act", &other.path().display().to_string()]),
                    ""
                );
                if !quick {
                    assert_eq!((secrets(&own), secrets(&other)), (usize::from(!etcd), 0));
                }
                assert_eq!(state(own.path()).await.unwrap().name, STATE);
                if whole {
                    break;
                }
            }
        }
    }

    #[tokio::test]
    async fn a_disk_that_cannot_be_wiped_is_reported_for_one_boot() {
        let (own, run) = (used(OWN), tempfile::tempdir().unwrap());
        let mut not_wiped = NotWiped::default();
        for step in [Step::Other("/dev/gone".into()), Step::Finish] {
            take(own.path(), &step, true, &mut not_wiped).await.unwrap();
        }
        let partition = state(own.path()).await.unwrap().node;
        let found = crate::provision::install::state::mounted(
            &partition,
            rustix::mount::MountFlags::empty(),
            |var| {
                let stored = var.join("lib/machined-not-wiped");
                let report = |boot| {
                    crate::provision::reset::not_wiped::reported(&stored, &run.path().join(boot))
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
    async fn what_is_mounted_is_not_wiped() {
        let (disk, place) = (used(OTHER), tempfile::tempdir().unwrap());
        let (part, place) = (&disk.parts()[1], place.path().to_str().unwrap());
        run("mount", &["-o", "ro", part, place]);
        let refused = [
            erase(Path::new(part), false).await,
            erase(disk.path(), true).await,
        ];
        run("umount", &[place]);
        assert!(refused.iter().all(Result::is_err), "{refused:?}");
        assert_eq!(secrets(&disk), 2);
    }
}
