//! Tests which disks may be erased automatically. Sparse files stand in for the disks.

/// These tests run `wipefs` and `sfdisk`.
mod real {
    use std::os::unix::fs::FileExt;

    use machine_plan::storage::disks::choose_install_disk;
    use machine_plan::storage::mirror::selection::{choose_mirrored_disks, choose_second_disk};
    use tempfile::NamedTempFile;

    use super::super::*;

    const SIZE: u64 = 16 << 30;
    const FIRST_PARTITION_OFFSET: u64 = 1 << 20;

    fn disk_with(bytes: &[u8], offset: u64) -> NamedTempFile {
        let disk = NamedTempFile::new().unwrap();
        disk.as_file().set_len(SIZE).unwrap();
        disk.as_file().write_all_at(bytes, offset).unwrap();
        disk
    }

    fn by_path(disk: &Disk) -> DiskSelector {
        DiskSelector {
            path: Some(disk.path.clone()),
            ..DiskSelector::default()
        }
    }

    async fn probe(disk: &NamedTempFile) -> Vec<Disk> {
        let device = serde_json::json!({
            "path": disk.path(), "type": "disk", "size": SIZE, "ro": false, "model": "Acme", "serial": "S1",
        });
        probe_disks(vec![serde_json::from_value(device).unwrap()]).await
    }

    #[tokio::test]
    async fn install_erases_unknown_data_only_if_the_disk_is_selected_by_serial_or_path() {
        let disks = probe(&disk_with(b"data", 0)).await;
        let by_model = DiskSelector {
            model: Some("Acme".to_owned()),
            ..DiskSelector::default()
        };
        for selector in [DiskSelector::default(), by_model] {
            let refusal = choose_install_disk(&disks, &selector).unwrap_err();
            let (reason, hint) = (refusal.reason, refusal.hint);
            assert!(hint.contains("path") && hint.contains("zeros"), "{hint}");
            assert!(reason.contains("data in an unknown format"), "{reason}");
        }
        let by_serial = DiskSelector {
            serial: Some("S1".to_owned()),
            ..DiskSelector::default()
        };
        choose_install_disk(&disks, &by_serial).unwrap();
        choose_install_disk(&disks, &by_path(&disks[0])).unwrap();

        let unreadable = [Disk {
            contents: DiskContents::Data("unreadable data".to_owned()),
            ..disks[0].clone()
        }];
        choose_install_disk(&unreadable, &by_path(&disks[0])).unwrap_err();
    }

    #[tokio::test]
    async fn mirror_path_erases_unknown_data_only_in_the_installer() {
        let files = [disk_with(b"", 0), disk_with(b"data", 0)];
        let disks = [probe(&files[0]).await, probe(&files[1]).await].concat();
        let mirror = by_path(&disks[1]);
        let (_, second) = choose_mirrored_disks(&disks, &by_path(&disks[0]), &mirror).unwrap();
        assert_eq!(second.as_ref(), Some(&disks[1]));
        choose_second_disk(&disks, &disks[0], &mirror).unwrap_err();
    }

    #[tokio::test]
    async fn disk_is_empty_if_an_install_stopped_before_writing_the_partition_table() {
        let marker = content::UNFINISHED_INSTALL_MARKER.as_bytes();
        let disk = disk_with(marker, FIRST_PARTITION_OFFSET);
        assert_eq!(probe(&disk).await[0].contents, DiskContents::Empty);

        // A second attempt erases the signatures of the first attempt's table.
        let path = disk.path().to_str().unwrap();
        programs::run(
            "sfdisk",
            &["--quiet", path],
            "label: gpt\n,10M\n",
            COMMAND_TIMEOUT,
        )
        .await
        .unwrap();
        programs::run("wipefs", &["--all", "--force", path], "", COMMAND_TIMEOUT)
            .await
            .unwrap();
        assert_eq!(probe(&disk).await[0].contents, DiskContents::Empty);
    }

    #[tokio::test]
    async fn data_between_blank_ends_prevents_a_rebuild_but_not_an_install() {
        let disk = disk_with(b"data", SIZE / 2);
        let disks = probe(&disk).await;
        choose_install_disk(&disks, &DiskSelector::default()).unwrap();
        let disks = mark_unsafe_rebuild_targets(disks, &[]).await;
        assert_eq!(disks[0].contents.to_string(), "data in an unknown format");
    }
}
