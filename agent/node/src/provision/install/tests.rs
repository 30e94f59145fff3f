//! Tests installing and reinstalling the OS on a disk, including power loss at each step.

use machine_config::parse_and_validate;

use super::*;
use crate::ledger::Ledger;
use crate::testing::assert_docs_section;
use crate::testing::cluster::cluster;

fn accepted() -> ConfigSubmission {
    let text = cluster().control_plane.clone();
    let bundle = parse_and_validate(text.as_bytes()).unwrap();
    ConfigSubmission::new(text, bundle, "medium".to_owned())
}

#[test]
fn kept_os_version_is_the_new_one_if_the_trial_passed_and_the_old_one_if_it_failed() {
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
        crate::durable::write_atomically(
            &var.path().join("lib/machined/trial"),
            record.as_bytes(),
            0o600,
        )
        .unwrap();
        let history = crate::upgrade::release::read_recorded_os_versions(var.path());
        assert_eq!(history.kept, kept.map(|kept| kept.parse().unwrap()));
    }
}

#[test]
fn reinstall_is_refused_if_it_would_drop_an_extension() {
    let var = tempfile::tempdir().unwrap();
    let text = cluster()
        .control_plane
        .replacen("machine:\n", "machine:\n  extensions: [zfs]\n", 1);
    let bundle = parse_and_validate(text.as_bytes()).unwrap();
    let submission = ConfigSubmission::new(text, bundle, "medium".to_owned());
    state::write_initial_state(var.path(), submission, &PreInstallFiles::default()).unwrap();
    let error = reinstall::check_stored_config(var.path(), None, "0000000000000001").unwrap_err();
    assert!(
        error.to_string().contains("no file of the extension zfs"),
        "{error}"
    );
}

#[test]
fn reinstall_rejects_unreadable_stored_config_or_incompatible_kubernetes_version() {
    let var = tempfile::tempdir().unwrap();
    let check_image = |image_version: &str| {
        reinstall::check_stored_config(
            var.path(),
            Some(
                &image_version
                    .parse::<machine_config::KubernetesVersion>()
                    .unwrap()
                    .into(),
            ),
            "",
        )
        .map_err(|why| why.to_string())
    };
    assert_eq!(
        check_image("v1.35.0"),
        Ok(Vec::new()),
        "the disk has no config"
    );
    state::write_initial_state(var.path(), accepted(), &PreInstallFiles::default()).unwrap();
    let minor = accepted()
        .bundle
        .config
        .configured_kubernetes_version()
        .minor();
    assert_eq!(check_image(&format!("v1.{minor}.99")), Ok(Vec::new()));
    assert!(
        check_image("v1.30.0")
            .unwrap_err()
            .contains("is not compatible with this OS image")
    );
    crate::durable::write_atomically(
        &var.path().join("lib/machined/ledger/0000000002.generation"),
        b"of another day",
        0o600,
    )
    .unwrap();
    assert!(
        check_image(&format!("v1.{minor}.0"))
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
    use crate::storage::disks::content::tests::write_zfs_labels;
    use crate::testing::disk::{LoopDisk, run};

    const DISK: u64 = 12 << 30;

    const TABLE: &str = "label: gpt
start=1MiB, size=64MiB, type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B, name=\"esp\"
start=65MiB, size=32MiB, type=8484680C-9521-48C6-9C11-B0720656F69E, name=\"usr-1.0.0\", uuid=0A0A0A0A-0A0A-0A0A-0A0A-0A0A0A0A0A0A, attrs=\"GUID:60\"
start=97MiB, size=8MiB, type=77FF5F63-E7B6-4633-ACF4-1565B864C0E6, name=\"usr-verity-1.0.0\", uuid=0B0B0B0B-0B0B-0B0B-0B0B-0B0B0B0B0B0B, attrs=\"GUID:60\"
";

    /// Each point at which the power can fail, and what the disk then boots. These are the rows of
    /// a table in `docs/operations/install.md`.
    const POWER_LOSS_POINTS: [(&str, &str); 7] = [
        ("before the install", "its previous contents"),
        ("while creating partitions", "nothing"),
        ("while copying the OS", "nothing"),
        ("while creating file systems", "nothing"),
        ("while storing the config", "nothing"),
        (
            "before the boot partition's first block is written",
            "nothing",
        ),
        (
            "after that block is written",
            "the installed machine, with its config",
        ),
    ];

    struct InstallFixture {
        folder: tempfile::TempDir,
        source: InstallSource,
        disk: PathBuf,
    }

    fn path_str(path: &Path) -> &str {
        path.to_str().unwrap()
    }

    impl InstallFixture {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let at = |name: &str| folder.path().join(name);
            let source = InstallSource {
                table: at("table"),
                esp: at("esp"),
                usr: at("usr"),
                verity: at("usr-verity"),
            };
            crate::durable::write_atomically(&source.table, TABLE.as_bytes(), 0o600).unwrap();
            let file = File::create(&source.esp).unwrap();
            file.set_len(64 << 20).unwrap();
            run("mkfs.vfat", &["-F", "32", "-s", "1", path_str(&source.esp)]);
            file.set_len(9 << 20).unwrap();
            for (path, byte) in [(&source.usr, 1_u8), (&source.verity, 2)] {
                crate::durable::write_atomically(path, &vec![byte; 5_000_000], 0o600).unwrap();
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
        fn is_bootable(&self) -> bool {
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
            let table = run("sfdisk", &["--dump", path_str(&self.disk)]);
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
            run(
                "mount",
                &["-o", &options, path_str(&self.disk), path_str(&place)],
            );
            let done = work(&place);
            run("umount", &[path_str(&place)]);
            done
        }

        /// Runs the steps of [`Installer::install`], and stops after `steps` to simulate a power
        /// loss.
        async fn install(&self, steps: usize) {
            let (source, disk) = (&self.source, &self.disk);
            if steps == 0 {
                return;
            }
            let layout = write::write_partition_table(source, disk).await.unwrap();
            let unreadable_source = InstallSource {
                esp: PathBuf::from("/nowhere"),
                ..source.clone()
            };
            match steps {
                1 => return,
                2 => {
                    write::copy_image_except_boot_block(
                        &unreadable_source,
                        disk,
                        layout,
                        |_, _| {},
                    )
                    .unwrap_err();
                    return;
                }
                _ => write::copy_image_except_boot_block(source, disk, layout, |_, _| {}).unwrap(),
            }
            let definitions =
                Path::new(env!("CARGO_MANIFEST_DIR")).join("../../image/tree/usr/lib/repart.d");
            crate::storage::layout::run_repart(disk, &definitions)
                .await
                .unwrap();
            if steps > 3 {
                self.with_state(|var| {
                    state::write_initial_state(var, accepted(), &PreInstallFiles::default())
                        .unwrap()
                });
            }
            if steps > 5 {
                write::write_boot_block(source, disk, layout).unwrap();
            }
        }

        fn assert_fully_installed(&self) {
            assert!(self.is_bootable());
            let disk = File::open(&self.disk).unwrap();
            for (path, mib) in [
                (&self.source.esp, 1_u64),
                (&self.source.usr, 65),
                (&self.source.verity, 97),
            ] {
                let expected = std::fs::read(path).unwrap();
                let mut found = vec![0; expected.len()];
                disk.read_exact_at(&mut found, mib << 20).unwrap();
                assert!(found == expected, "{}", path.display());
            }
            let generation = self.with_state(|var| {
                let ledger = Ledger::open(
                    &var.join("lib/machined/ledger"),
                    crate::boot::ledger_clock_fn(),
                )
                .unwrap();
                ledger.active_config().unwrap().generation.clone()
            });
            assert_eq!((generation.number, generation.by.as_str()), (1, "medium"));
        }
    }

    /// Between two steps, all written data is on the disk. Within a step, any part of it may be. In
    /// both cases the boot partition's first block decides whether the disk boots, and a new
    /// install does not depend on anything that an earlier attempt left behind.
    #[tokio::test]
    async fn power_loss_during_install_never_leaves_a_partial_install_bootable() {
        let bench = InstallFixture::new();
        bench.install(POWER_LOSS_POINTS.len() - 1).await;
        bench.assert_fully_installed();
        let mut page = String::from("| power fails | the disk boots | recovery |\n|---|---|---|\n");
        for (steps, (when, starts)) in POWER_LOSS_POINTS.iter().enumerate() {
            bench.install(steps).await;
            let bootable = steps == 0 || steps == POWER_LOSS_POINTS.len() - 1;
            assert_eq!(bench.is_bootable(), bootable, "{when}");
            // An unfinished install needs a marker, because zeros in this block together with a
            // state partition indicate a damaged system disk.
            let mut first = [0; disks::content::UNFINISHED_INSTALL_MARKER.len()];
            File::open(&bench.disk)
                .unwrap()
                .read_exact_at(&mut first, 1 << 20)
                .unwrap();
            assert_eq!(
                first == disks::content::UNFINISHED_INSTALL_MARKER.as_bytes(),
                !bootable,
                "{when}"
            );
            let then = if bootable {
                "–"
            } else {
                "the next boot from the installer image restarts the install"
            };
            page += &format!("| {when} | {starts} | {then} |\n");
            bench.install(POWER_LOSS_POINTS.len() - 1).await;
            bench.assert_fully_installed();
        }
        assert_docs_section("operations/install.md", "power cuts", &page);
    }

    /// The partition table of a machine that was installed before releases existed, scaled down.
    const LEGACY_TABLE: &str = "label: gpt
start=1MiB, size=64MiB, type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B, name=esp
size=32MiB, type=8484680C-9521-48C6-9C11-B0720656F69E, name=usr-3fa9c2d1e0b7
size=8MiB, type=77FF5F63-E7B6-4633-ACF4-1565B864C0E6, name=usr-verity-3fa9c2d1e0b7
size=32MiB, type=8484680C-9521-48C6-9C11-B0720656F69E, name=_empty
size=8MiB, type=77FF5F63-E7B6-4633-ACF4-1565B864C0E6, name=_empty
size=8MiB, name=etcd
size=8MiB, name=state
";

    #[tokio::test]
    async fn interrupted_reinstall_can_be_retried_and_preserves_data() {
        use machine_plan::provision::reinstall::REINSTALL_STEPS;
        let bench = InstallFixture::new();
        let renew = async |disk: &LoopDisk, source: &InstallSource, steps: usize| {
            let renewal = reinstall::Reinstall::new(source, disk.path()).await?;
            for step in &REINSTALL_STEPS[..steps] {
                renewal.run_step(*step).await?;
            }
            anyhow::Ok(())
        };
        let unreadable_source = InstallSource {
            verity: PathBuf::from("/"),
            ..bench.source.clone()
        };
        for (source, steps) in (1..REINSTALL_STEPS.len())
            .map(|steps| (&bench.source, steps))
            .chain([(&unreadable_source, 2)])
        {
            let disk = LoopDisk::new(163 << 20, LEGACY_TABLE);
            let parts = disk.parts();
            run("mkfs.vfat", &[&parts[0]]);
            for part in [&parts[1], &parts[5], &parts[6]] {
                run("mkfs.ext4", &["-q", part]);
            }
            let before = disk.bytes();
            assert_eq!(
                renew(&disk, source, steps).await.is_ok(),
                source.verity != unreadable_source.verity
            );
            assert!(
                disk.bytes()[1 << 20..][..disks::boot_block::BOOT_BLOCK_SIZE]
                    .iter()
                    .all(|byte| *byte == 0),
                "the disk must not be bootable after step {steps}"
            );
            renew(&disk, &bench.source, REINSTALL_STEPS.len())
                .await
                .unwrap();
            let after = disk.bytes();
            for (path, mib) in [
                (&bench.source.esp, 1),
                (&bench.source.usr, 105),
                (&bench.source.verity, 137),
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
            let table = disks::table::read_partitions(disk.path()).await.unwrap();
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
    async fn install_leaves_no_old_zfs_signatures_on_new_partitions() {
        let bench = InstallFixture::new();
        write_zfs_labels(&bench.disk);
        let found = || run("wipefs", &["--no-act", path_str(&bench.disk)]);
        assert!(found().contains("zfs_member"));
        bench.install(POWER_LOSS_POINTS.len() - 1).await;
        assert!(!found().contains("zfs_member"));
        let table = run("sfdisk", &["--dump", path_str(&bench.disk)]);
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
            let blkid_output = format!("{output:?}");
            assert!(
                !blkid_output.contains("zfs") && !blkid_output.contains("ambivalent"),
                "{blkid_output}"
            );
        }
    }

    /// A loop device that maps a file from an offset.
    struct OffsetLoopDevice(String);

    impl OffsetLoopDevice {
        fn new(file: &Path, offset: &str) -> Self {
            let words = ["--find", "--show", "--offset", offset, path_str(file)];
            Self(run("losetup", &words).trim().to_owned())
        }
    }

    impl Drop for OffsetLoopDevice {
        fn drop(&mut self) {
            let _ = Command::new("losetup").args(["--detach", &self.0]).status();
        }
    }

    #[test]
    fn dropping_the_page_cache_discards_stale_partition_data() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("disk");
        File::create(&file).unwrap().set_len(4 << 20).unwrap();
        let (disk, part) = (
            OffsetLoopDevice::new(&file, "0"),
            OffsetLoopDevice::new(&file, "1048576"),
        );
        let open_partition = File::open(&part.0).unwrap();
        let first = || {
            let mut first = [0];
            open_partition.read_exact_at(&mut first, 0).unwrap();
            first[0]
        };
        assert_eq!(first(), 0);
        let bootable = File::options().write(true).open(&disk.0).unwrap();
        bootable.write_all_at(&[7; 4096], 1 << 20).unwrap();
        bootable.sync_all().unwrap();
        // Without this call, the kernel serves the cached page until it is evicted.
        disks::drop_page_cache(Path::new(&part.0)).unwrap();
        assert_eq!(first(), 7);
    }

    #[test]
    fn ext4_superblock_mount_stamp_changes_with_each_mount() {
        let folder = tempfile::tempdir().unwrap();
        let (state, place) = (folder.path().join("state"), folder.path().join("var"));
        File::create(&state).unwrap().set_len(16 << 20).unwrap();
        run("mkfs.ext4", &["-q", path_str(&state)]);
        std::fs::create_dir(&place).unwrap();
        let mut last = boot_entry::read_last_mount_stamp(&state).unwrap();
        for _ in 0..2 {
            run("mount", &["-o", "loop", path_str(&state), path_str(&place)]);
            run("umount", &[path_str(&place)]);
            let now = boot_entry::read_last_mount_stamp(&state).unwrap();
            assert_ne!(std::mem::replace(&mut last, now), now);
        }
    }
}
