//! Tests installing and reinstalling the OS on a disk, including power loss at each step.

use machine_config::read;

use super::*;
use crate::ledger::Ledger;
use crate::testing::cluster::cluster;
use crate::testing::stands_in_the_manual;

fn accepted() -> Acceptance {
    let text = cluster().control_plane.clone();
    let bundle = read(text.as_bytes()).unwrap();
    Acceptance::new(text, bundle, "medium".to_owned())
}

#[test]
fn slot_history_is_read_from_the_trial_record() {
    let var = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(var.path().join("lib/machined")).unwrap();
    for (outcome, kept) in [
        ("null", None),
        (r#"{"kept":true,"atMs":1}"#, Some("1.2.0")),
        (r#"{"kept":false,"atMs":1}"#, Some("1.1.0")),
    ] {
        let record = format!(
            r#"{{"version":1,"number":2,"from":"1.1.0","to":"1.2.0","outcome":{outcome}}}"#
        );
        crate::durable::replace(
            &var.path().join("lib/machined/trial"),
            record.as_bytes(),
            0o600,
        )
        .unwrap();
        let history = crate::upgrade::release::slot_history(var.path());
        assert_eq!(history.kept, kept.map(|kept| kept.parse().unwrap()));
    }
}

#[test]
fn a_medium_renews_only_where_it_takes_the_config_on_the_disk() {
    let var = tempfile::tempdir().unwrap();
    let takes = |has: &str| {
        renew::accepted(
            var.path(),
            Some(
                &has.parse::<machine_config::KubernetesVersion>()
                    .unwrap()
                    .into(),
            ),
        )
        .map_err(|why| why.to_string())
    };
    assert_eq!(takes("v1.35.0"), Ok(Vec::new()), "the disk has no config");
    state::give(var.path(), accepted()).unwrap();
    let minor = accepted().bundle.config.configured_version().minor();
    assert_eq!(takes(&format!("v1.{minor}.99")), Ok(Vec::new()));
    assert!(takes("v1.30.0").unwrap_err().contains("is not compatible with this OS image"));
    crate::durable::replace(
        &var.path().join("lib/machined/ledger/0000000002.generation"),
        b"of another day",
        0o600,
    )
    .unwrap();
    assert!(
        takes(&format!("v1.{minor}.0"))
            .unwrap_err()
            .contains("cannot read the newest config on the disk")
    );
}

/// Tests that install to a file-backed disk with the same tools that the image contains.
mod real {
    use std::fs::File;
    use std::os::unix::fs::FileExt;
    use std::process::Command;

    use super::*;
    use crate::storage::disks::content::tests::former_pool;
    use crate::testing::disk::{LoopDisk, run};

    const DISK: u64 = 12 << 30;

    const TABLE: &str = "label: gpt
start=1MiB, size=64MiB, type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B, name=\"esp\"
start=65MiB, size=32MiB, type=8484680C-9521-48C6-9C11-B0720656F69E, name=\"usr-1.0.0\", uuid=0A0A0A0A-0A0A-0A0A-0A0A-0A0A0A0A0A0A, attrs=\"GUID:60\"
start=97MiB, size=8MiB, type=77FF5F63-E7B6-4633-ACF4-1565B864C0E6, name=\"usr-verity-1.0.0\", uuid=0B0B0B0B-0B0B-0B0B-0B0B-0B0B0B0B0B0B, attrs=\"GUID:60\"
";

    /// Each point at which the power can fail, and what the disk then boots. These are the rows of
    /// a table in `docs/operations/install.md`.
    const CUTS: [(&str, &str); 7] = [
        ("before the install", "its previous contents"),
        ("while creating partitions", "nothing"),
        ("while copying the OS", "nothing"),
        ("while creating file systems", "nothing"),
        ("while storing the config", "nothing"),
        ("before the boot partition's first block is written", "nothing"),
        ("after that block is written", "the installed machine, with its config"),
    ];

    struct Bench {
        folder: tempfile::TempDir,
        source: InstallSource,
        disk: PathBuf,
    }

    fn text(path: &Path) -> &str {
        path.to_str().unwrap()
    }

    impl Bench {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let at = |name: &str| folder.path().join(name);
            let source = InstallSource {
                table: at("table"),
                esp: at("esp"),
                usr: at("usr"),
                tree: at("usr-verity"),
            };
            crate::durable::replace(&source.table, TABLE.as_bytes(), 0o600).unwrap();
            let file = File::create(&source.esp).unwrap();
            file.set_len(64 << 20).unwrap();
            run("mkfs.vfat", &["-F", "32", "-s", "1", text(&source.esp)]);
            file.set_len(9 << 20).unwrap();
            for (path, byte) in [(&source.usr, 1_u8), (&source.tree, 2)] {
                crate::durable::replace(path, &vec![byte; 5_000_000], 0o600).unwrap();
            }
            let disk = at("disk");
            File::create(&disk).unwrap().set_len(DISK).unwrap();
            Self {
                folder,
                source,
                disk,
            }
        }

        /// Whether firmware would find a boot partition file system on the disk.
        fn starts(&self) -> bool {
            let probe = [
                "--probe",
                "--offset",
                "1048576",
                "--output",
                "value",
                "--match-tag",
                "TYPE",
            ];
            let output = Command::new("blkid")
                .args(probe)
                .arg(&self.disk)
                .output()
                .unwrap();
            String::from_utf8(output.stdout).unwrap().trim() == "vfat"
        }

        /// Mounts the state partition and runs `work` on its mount point.
        fn with_state<T>(&self, work: impl FnOnce(&Path) -> T) -> T {
            let table = run("sfdisk", &["--dump", text(&self.disk)]);
            let line = table
                .lines()
                .find(|line| line.contains("name=\"state\""))
                .unwrap();
            let number = |key: &str| {
                let rest = line.split_once(key).unwrap().1.trim_start();
                rest.split(',').next().unwrap().parse::<u64>().unwrap() * 512
            };
            let options = format!(
                "loop,offset={},sizelimit={}",
                number("start="),
                number("size=")
            );
            let place = self.folder.path().join("state");
            std::fs::create_dir_all(&place).unwrap();
            run("mount", &["-o", &options, text(&self.disk), text(&place)]);
            let done = work(&place);
            run("umount", &[text(&place)]);
            done
        }

        /// Runs the steps of [`Installer::install`], and stops after `steps` to simulate a power
        /// loss.
        async fn install(&self, steps: usize) {
            let (source, disk) = (&self.source, &self.disk);
            if steps == 0 {
                return;
            }
            let layout = write::partition(source, disk).await.unwrap();
            let torn = InstallSource {
                esp: PathBuf::from("/nowhere"),
                ..source.clone()
            };
            match steps {
                1 => return,
                2 => {
                    write::copy(&torn, disk, layout, |_, _| {}).unwrap_err();
                    return;
                }
                _ => write::copy(source, disk, layout, |_, _| {}).unwrap(),
            }
            let definitions =
                Path::new(env!("CARGO_MANIFEST_DIR")).join("../../image/tree/usr/lib/repart.d");
            write::make_state(disk, &definitions).await.unwrap();
            if steps > 3 {
                self.with_state(|var| state::give(var, accepted()).unwrap());
            }
            if steps > 5 {
                write::finish(source, disk, layout).unwrap();
            }
        }

        fn is_whole(&self) {
            assert!(self.starts());
            let disk = File::open(&self.disk).unwrap();
            for (path, mib) in [
                (&self.source.esp, 1_u64),
                (&self.source.usr, 65),
                (&self.source.tree, 97),
            ] {
                let expected = std::fs::read(path).unwrap();
                let mut found = vec![0; expected.len()];
                disk.read_exact_at(&mut found, mib << 20).unwrap();
                assert!(found == expected, "{}", path.display());
            }
            let generation = self.with_state(|var| {
                let ledger =
                    Ledger::open(&var.join("lib/machined/ledger"), crate::boot::clock()).unwrap();
                ledger.current().unwrap().generation.clone()
            });
            assert_eq!((generation.number, generation.by.as_str()), (1, "medium"));
        }
    }

    /// Between two steps, all written data is on the disk. Within a step, any part of it may be. In
    /// both cases the boot partition's first block decides whether the disk boots, and a new
    /// install does not depend on anything that an earlier attempt left behind.
    #[tokio::test]
    async fn a_power_cut_leaves_no_install_or_a_whole_one() {
        let bench = Bench::new();
        bench.install(CUTS.len() - 1).await;
        bench.is_whole();
        let mut page =
            String::from("| power fails | the disk boots | recovery |\n|---|---|---|\n");
        for (steps, (when, starts)) in CUTS.iter().enumerate() {
            bench.install(steps).await;
            let whole = steps == 0 || steps == CUTS.len() - 1;
            assert_eq!(bench.starts(), whole, "{when}");
            // An unfinished install needs a marker, because zeros in this block together with a
            // state partition indicate a damaged system disk.
            let mut first = [0; disks::content::UNFINISHED.len()];
            File::open(&bench.disk)
                .unwrap()
                .read_exact_at(&mut first, 1 << 20)
                .unwrap();
            assert_eq!(
                first == disks::content::UNFINISHED.as_bytes(),
                !whole,
                "{when}"
            );
            let then = if whole {
                "–"
            } else {
                "the next boot from the installer image restarts the install"
            };
            page += &format!("| {when} | {starts} | {then} |\n");
            bench.install(CUTS.len() - 1).await;
            bench.is_whole();
        }
        stands_in_the_manual("operations/install.md", "power cuts", &page);
    }

    /// The partition table of a machine that was installed before releases existed, scaled down.
    const EARLIER: &str = "label: gpt
start=1MiB, size=64MiB, type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B, name=esp
size=32MiB, type=8484680C-9521-48C6-9C11-B0720656F69E, name=usr-3fa9c2d1e0b7
size=8MiB, type=77FF5F63-E7B6-4633-ACF4-1565B864C0E6, name=usr-verity-3fa9c2d1e0b7
size=32MiB, type=8484680C-9521-48C6-9C11-B0720656F69E, name=_empty
size=8MiB, type=77FF5F63-E7B6-4633-ACF4-1565B864C0E6, name=_empty
size=8MiB, name=etcd
size=8MiB, name=state
";

    #[tokio::test]
    async fn a_renewal_that_is_cut_short_begins_anew_and_touches_no_data() {
        use machine_plan::renewal::STEPS;
        let bench = Bench::new();
        let renew = async |disk: &LoopDisk, source: &InstallSource, steps: usize| {
            let renewal = renew::Renewal::new(source, disk.path()).await?;
            for step in &STEPS[..steps] {
                renewal.take(*step).await?;
            }
            anyhow::Ok(())
        };
        let torn = InstallSource {
            tree: PathBuf::from("/"),
            ..bench.source.clone()
        };
        for (source, steps) in (1..STEPS.len())
            .map(|steps| (&bench.source, steps))
            .chain([(&torn, 2)])
        {
            let disk = LoopDisk::new(163 << 20, EARLIER);
            let parts = disk.parts();
            run("mkfs.vfat", &[&parts[0]]);
            for part in [&parts[1], &parts[5], &parts[6]] {
                run("mkfs.ext4", &["-q", part]);
            }
            let before = disk.bytes();
            assert_eq!(
                renew(&disk, source, steps).await.is_ok(),
                source.tree != torn.tree
            );
            assert!(
                disk.bytes()[1 << 20..][..write::HELD_BACK]
                    .iter()
                    .all(|byte| *byte == 0),
                "the disk must not be bootable after step {steps}"
            );
            renew(&disk, &bench.source, STEPS.len()).await.unwrap();
            let after = disk.bytes();
            for (path, mib) in [
                (&bench.source.esp, 1),
                (&bench.source.usr, 105),
                (&bench.source.tree, 137),
            ] {
                assert!(
                    after[mib << 20..].starts_with(&std::fs::read(path).unwrap()),
                    "{}",
                    path.display()
                );
            }
            for kept in [65 << 20..105 << 20, 145 << 20..161 << 20] {
                assert!(before[kept.clone()] == after[kept], "after step {steps}");
            }
            let table = disks::table::read(disk.path()).await.unwrap();
            let names: Vec<_> = table.iter().map(|entry| entry.name.as_str()).collect();
            assert_eq!(
                names,
                [
                    "esp",
                    "_empty",
                    "_empty",
                    "usr-1.0.0",
                    "usr-verity-1.0.0",
                    "etcd",
                    "state"
                ]
            );
            assert!(table[3].uuid.starts_with("0A0A") && table[4].uuid.starts_with("0B0B"));
        }
    }

    /// A new partition may end where the old ZFS pool ended. udev would then find both signatures
    /// on it.
    #[tokio::test]
    async fn of_a_former_pool_nothing_is_found_on_the_new_partitions() {
        let bench = Bench::new();
        former_pool(&bench.disk);
        let found = || run("wipefs", &["--no-act", text(&bench.disk)]);
        assert!(found().contains("zfs_member"));
        bench.install(CUTS.len() - 1).await;
        assert!(!found().contains("zfs_member"));
        let table = run("sfdisk", &["--dump", text(&bench.disk)]);
        let starts = table.lines().filter_map(|line| {
            let (_, rest) = line.split_once("start=")?;
            let (start, rest) = rest.split_once(", size=")?;
            let number = |text: &str| text.trim().parse::<u64>().unwrap() * 512;
            Some((number(start), number(rest.split(',').next()?)))
        });
        let places: Vec<_> = starts.collect();
        assert_eq!(places.len(), 5);
        for (start, size) in places {
            let (start, size) = (start.to_string(), size.to_string());
            let probe = ["--probe", "--offset", &start, "--size", &size];
            let output = Command::new("blkid")
                .args(probe)
                .arg(&bench.disk)
                .output()
                .unwrap();
            let told = format!("{output:?}");
            assert!(
                !told.contains("zfs") && !told.contains("ambivalent"),
                "{told}"
            );
        }
    }

    /// A loop device that maps a file from an offset.
    struct Loop(String);

    impl Loop {
        fn new(file: &Path, offset: &str) -> Self {
            let words = ["--find", "--show", "--offset", offset, text(file)];
            Self(run("losetup", &words).trim().to_owned())
        }
    }

    impl Drop for Loop {
        fn drop(&mut self) {
            let _ = Command::new("losetup").args(["--detach", &self.0]).status();
        }
    }

    #[test]
    fn what_others_have_read_of_a_partition_is_not_believed() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("disk");
        File::create(&file).unwrap().set_len(4 << 20).unwrap();
        let (disk, part) = (Loop::new(&file, "0"), Loop::new(&file, "1048576"));
        let looks = File::open(&part.0).unwrap();
        let first = || {
            let mut first = [0];
            looks.read_exact_at(&mut first, 0).unwrap();
            first[0]
        };
        assert_eq!(first(), 0);
        let whole = File::options().write(true).open(&disk.0).unwrap();
        whole.write_all_at(&[7; 4096], 1 << 20).unwrap();
        whole.sync_all().unwrap();
        // Without this call, the kernel serves the cached page until it is evicted.
        write::forget(Path::new(&part.0)).unwrap();
        assert_eq!(first(), 7);
    }

    #[test]
    fn a_disk_tells_that_the_machine_has_run_from_it() {
        let folder = tempfile::tempdir().unwrap();
        let (state, place) = (folder.path().join("state"), folder.path().join("var"));
        File::create(&state).unwrap().set_len(16 << 20).unwrap();
        run("mkfs.ext4", &["-q", text(&state)]);
        std::fs::create_dir(&place).unwrap();
        let mut last = boot_entry::mounts(&state).unwrap();
        for _ in 0..2 {
            run("mount", &["-o", "loop", text(&state), text(&place)]);
            run("umount", &[text(&place)]);
            let now = boot_entry::mounts(&state).unwrap();
            assert_ne!(std::mem::replace(&mut last, now), now);
        }
    }
}
