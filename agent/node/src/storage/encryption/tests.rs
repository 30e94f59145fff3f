use machine_plan::storage::disks::{DiskContents, DiskPartition};

use super::*;

fn key(secret: &str) -> MachineRecoveryKey {
    MachineRecoveryKey::derive(&Secret::new(secret.to_owned()), "cp1")
}

#[test]
fn conditions_report_a_typed_key_a_broken_key_and_an_exposed_seed() {
    let status = |volume, unlocked_by| EncryptedVolumeStatus {
        volume,
        unlocked_by,
        recovery_key_id: None,
        tang_thumbprints: Vec::new(),
    };
    let [state, etcd, _] = EncryptedVolume::ALL;
    let healthy = [status(state, UnlockedBy::Tpm)];
    assert_eq!(conditions_from(&healthy, KeyReport::default()), []);
    let report = KeyReport {
        errors: [("etcd".to_owned(), "no TPM".to_owned())].into(),
        exposed_seed: Some("a seed".to_owned()),
        ..KeyReport::default()
    };
    let volumes = [
        status(state, UnlockedBy::RecoveryKey),
        status(etcd, UnlockedBy::Tpm),
    ];
    let found = conditions_from(&volumes, report).into_iter();
    let found: Vec<_> = found
        .map(|one| format!("{} {}", one.kind.identifier(), one.object))
        .collect();
    assert_eq!(
        found,
        [
            "recovery-key-used state",
            "disk-key-failed etcd",
            "seed-has-secrets seed"
        ]
    );
}

#[test]
fn udev_links_each_unlocked_system_volume_under_its_name() {
    let rules =
        include_str!("../../../../../image/tree/usr/lib/udev/rules.d/66-machined-encryption.rules");
    for volume in SystemVolume::ALL {
        let (mapper, name) = (EncryptedVolume::System(volume).mapper_name(), volume.name());
        let rule = format!("ENV{{DM_NAME}}==\"{mapper}\", SYMLINK+=\"machined/{name}\"");
        assert!(rules.contains(&rule), "{rule}");
    }
}

#[test]
fn only_seed_partitions_with_secrets_are_erased() {
    let dir = tempfile::tempdir().unwrap();
    let secrets = "kind: ClusterSecrets";
    let utf16: Vec<u8> = secrets.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let partition = |name: &str, seed, text: &[u8]| {
        let path = dir.path().join(name);
        let bytes = [text, &vec![7; 1 << 20], text].concat();
        durable::write_atomically(&path, &bytes, 0o600).unwrap();
        DiskPartition {
            path: path.display().to_string(),
            seed,
            ..DiskPartition::default()
        }
    };
    let disk = machine_plan::storage::disks::Disk {
        partitions: vec![
            partition("seed", true, &utf16),
            partition("network", true, b"version: 2"),
            partition("state", false, secrets.as_bytes()),
        ],
        path: String::new(),
        other_paths: Vec::new(),
        model: String::new(),
        serial: String::new(),
        wwn: String::new(),
        bytes: 0,
        sector_bytes: 512,
        usb: false,
        unusable: None,
        contents: DiskContents::Installation,
    };
    seed::erase_seeds_on(&disk).unwrap();
    let erased = std::fs::read(dir.path().join("seed")).unwrap();
    assert!(erased.len() > 1 << 20 && erased.iter().all(|byte| *byte == 0));
    assert!(
        std::fs::read(dir.path().join("network"))
            .unwrap()
            .starts_with(b"version: 2")
    );
    assert!(seed::contains_secrets(&dir.path().join("state")).unwrap());
}

/// Tests with the image's `cryptsetup` and systemd, and swtpm. They test keys without opening the
/// volumes, so they need no device-mapper in the kernel.
mod real {
    mod with_tang;

    use std::collections::VecDeque;
    use std::fs::{File, OpenOptions};
    use std::os::unix::fs::FileExt;
    use std::time::{Duration, Instant};

    use machine_plan::storage::encryption::KeySlotStep;

    use super::super::luks::has_luks_header;
    use super::super::monitor::check_keys;
    use super::super::sealed::SealedText;
    use super::super::unlock::{KeyPrompt, LockedVolume};
    use super::*;
    use crate::host::{programs, tpm};
    use crate::testing::tpm::TestTpm;

    const DEVICE: &str = "/tmp/volume";

    /// Formats a volume with the recovery key `key("old")`.
    async fn formatted_volume() -> (TestTpm, LuksDevice) {
        let mut tpm = TestTpm::enter_root();
        tpm.power_on();
        File::create(DEVICE).unwrap().set_len(20 << 20).unwrap();
        let luks = LuksDevice::new(Path::new(DEVICE));
        assert!(!has_luks_header(luks.path()).unwrap());
        luks.format("test", &key("old")).await.unwrap();
        (tpm, luks)
    }

    async fn opens(luks: &LuksDevice, secret: &str) -> bool {
        luks.open_with_key(None, &key(secret).key).await.is_ok()
    }

    fn locked(luks: &LuksDevice) -> LockedVolume {
        LockedVolume {
            luks: luks.clone(),
            name: "state",
            mapper_name: None,
        }
    }

    /// A console on which the lines have already been typed.
    #[derive(Default)]
    struct ScriptedPrompt {
        lines: VecDeque<String>,
        shown: String,
    }

    impl KeyPrompt for ScriptedPrompt {
        fn show(&mut self, text: &str) {
            self.shown.push_str(text);
        }

        fn next_line(&mut self) -> Option<Secret> {
            self.lines.pop_front().map(Secret::new)
        }
    }

    #[tokio::test]
    async fn both_keys_open_a_new_volume_and_a_firmware_update_does_not_lock_it() {
        let (_tpm, luks) = formatted_volume().await;
        let config = Secret::new("a first config ".repeat(50_000));
        let sealed = SealedText::seal(&config).await.unwrap();
        TestTpm::extend_boot_pcrs();
        luks.open_with_tpm(None).await.unwrap();
        assert_eq!(sealed.unseal().await.unwrap(), config);
        assert!(opens(&luks, "old").await && !opens(&luks, "new").await);
        assert!(has_luks_header(luks.path()).unwrap());
    }

    #[tokio::test]
    async fn machine_without_a_tpm_is_refused_and_a_late_tpm_needs_no_key() {
        let (mut tpm, luks) = formatted_volume().await;
        let (volume, mut prompt) = (locked(&luks), ScriptedPrompt::default());
        for is_prompting in [false, true] {
            tpm.cut_power();
            let refusal = tpm::require_for_encryption().await.unwrap_err().to_string();
            assert!(refusal.contains("no TPM 2.0 was found"), "{refusal}");
            let unlock = async {
                if is_prompting {
                    volume
                        .open_with_prompt("no TPM", &mut None, &mut prompt)
                        .await
                } else {
                    let deadline = Instant::now() + Duration::from_secs(120);
                    volume.open_with_tpm_until(deadline).await
                }
            };
            let load_driver = async {
                tokio::time::sleep(Duration::from_secs(2)).await;
                tpm.power_on();
            };
            assert_eq!(
                tokio::join!(unlock, load_driver).0.unwrap(),
                UnlockedBy::Tpm
            );
        }
    }

    #[tokio::test]
    async fn typed_key_unlocks_after_a_cleared_tpm_and_the_next_boot_needs_no_key() {
        let (mut tpm, luks) = formatted_volume().await;
        tpm.clear();
        let volume = locked(&luks);
        assert!(volume.open_with_tpm_until(Instant::now()).await.is_err());
        let passphrase = |secret| key(secret).key.passphrase().expose().to_owned();
        let mut prompt = ScriptedPrompt {
            lines: [
                String::new(),
                "hello".to_owned(),
                passphrase("new"),
                passphrase("old").to_uppercase(),
            ]
            .into(),
            ..ScriptedPrompt::default()
        };
        let mut typed = None;
        let unlocked_by = volume
            .open_with_prompt("cleared", &mut typed, &mut prompt)
            .await;
        assert_eq!(
            (unlocked_by.unwrap(), typed),
            (UnlockedBy::RecoveryKey, Some(key("old").key))
        );
        for expected in [
            format!(
                "ID {}, run: machinectl recovery-key cp1 ",
                key("old").key.id()
            ),
            "is not a recovery key".to_owned(),
            format!("has the ID {}, and does not unlock", key("new").key.id()),
            "the TPM has been enrolled again".to_owned(),
        ] {
            assert!(
                prompt.shown.contains(&expected),
                "{expected}: {}",
                prompt.shown
            );
        }
        tpm.cut_power();
        tpm.power_on();
        luks.open_with_tpm(None).await.unwrap();
    }

    #[tokio::test]
    async fn report_says_which_key_does_not_work_and_a_missing_tpm_keeps_its_slot() {
        let (mut tpm, luks) = formatted_volume().await;
        let volumes = [(EncryptedVolume::ALL[0], PathBuf::from(DEVICE))];
        tpm.cut_power();
        let report = check_keys(&volumes, &key("new"), None).await;
        assert!(
            report.errors["state"].contains("recovery key in the config does not unlock"),
            "{report:?}"
        );
        assert!(report.recovery_key_ids.is_empty());
        let report = check_keys(&volumes, &key("old"), None).await;
        assert!(
            report.errors["state"].contains("the next boot will ask for the recovery key"),
            "{report:?}"
        );
        tpm.power_on();
        luks.open_with_tpm(None).await.unwrap();
        let report = check_keys(&volumes, &key("new"), None).await;
        assert_eq!(
            (report.errors.len(), &report.recovery_key_ids["state"]),
            (0, &key("new").key.id())
        );
    }

    #[tokio::test]
    async fn power_cut_after_any_step_leaves_a_recovery_key_that_the_prompt_names() {
        let (mut tpm, luks) = formatted_volume().await;
        let own = [
            "luksAddKey",
            "--token-only",
            "--pbkdf=pbkdf2",
            "--pbkdf-force-iterations=1000",
            "--new-keyfile=-",
            DEVICE,
        ];
        let operator_key = key("an operator's own");
        let added = programs::run(
            "cryptsetup",
            &own,
            operator_key.key.passphrase().expose(),
            tpm::TPM_TIMEOUT,
        );
        added.await.unwrap();
        let mut steps = Vec::new();
        while let Some(step) = luks.run_next_recovery_key_step(&key("new")).await.unwrap() {
            steps.push(step);
            tpm.cut_power();
            tpm.power_on();
            luks.open_with_tpm(None).await.unwrap();
            let labels = luks.recovery_key_labels().await.unwrap();
            assert!(!labels.is_empty(), "after {steps:?}");
            for label in labels {
                let secret = if label.key_id == key("old").key.id() {
                    "old"
                } else {
                    "new"
                };
                assert!(opens(&luks, secret).await, "after {steps:?}");
            }
        }
        assert!(!opens(&luks, "old").await && opens(&luks, "an operator's own").await);
        tpm.clear();
        while let Some(step) = luks.run_next_tpm_step(&key("new").key).await.unwrap() {
            steps.push(step);
            assert!(opens(&luks, "new").await, "after {steps:?}");
        }
        luks.open_with_tpm(None).await.unwrap();
        assert_eq!(
            steps,
            [
                KeySlotStep::AddRecoveryKey(31),
                KeySlotStep::LabelRecoveryKey(31),
                KeySlotStep::RemoveRecoveryKey(30),
                KeySlotStep::RemoveTpmKey,
                KeySlotStep::EnrolTpm,
            ]
        );
        // The third key returns to the first slot, whose token still exists.
        luks.reconcile_recovery_key(&key("third")).await.unwrap();
        assert!(opens(&luks, "third").await && !opens(&luks, "new").await);
    }

    #[tokio::test]
    async fn forty_power_cuts_do_not_put_the_tpm_into_lockout() {
        let (mut tpm, luks) = formatted_volume().await;
        for cut in 0..40 {
            tpm.cut_power();
            tpm.power_on();
            let opened = luks.open_with_tpm(None).await;
            assert!(opened.is_ok(), "after {cut} cuts: {opened:?}");
        }
    }

    #[tokio::test]
    async fn damaged_header_is_never_changed_and_one_good_copy_is_enough() {
        let (_tpm, luks) = formatted_volume().await;
        let file = OpenOptions::new().write(true).open(DEVICE).unwrap();
        file.write_all_at(&[0; 4096], 0).unwrap();
        assert!(has_luks_header(luks.path()).unwrap());
        luks.open_with_tpm(None).await.unwrap();

        for copy in [0, 16 << 10] {
            file.write_all_at(&[0xa5; 64], copy + 4096).unwrap();
        }
        let damaged = std::fs::read(DEVICE).unwrap();
        let (volume, mut prompt) = (locked(&luks), ScriptedPrompt::default());
        assert!(volume.open_with_tpm_until(Instant::now()).await.is_err());
        let error = volume
            .open_with_prompt("", &mut None, &mut prompt)
            .await
            .unwrap_err();
        assert!(
            error.to_string().contains("cannot read the LUKS header"),
            "{error:#}"
        );
        let report = check_keys(
            &[(EncryptedVolume::ALL[0], DEVICE.into())],
            &key("old"),
            None,
        )
        .await;
        assert_eq!(report.errors.len(), 1);
        assert!(std::fs::read(DEVICE).unwrap() == damaged && prompt.shown.is_empty());
    }

    async fn tpm_tool(command: &str) {
        let arguments: Vec<_> = command
            .split(' ')
            .chain(["--tcti=device:/dev/tpmrm0"])
            .collect();
        tpm::run("tpm2", &arguments, "").await.unwrap();
    }

    #[tokio::test]
    async fn evicted_root_key_is_recreated_and_a_cleared_tpm_is_named() {
        let (mut tpm, luks) = formatted_volume().await;
        tpm_tool("evictcontrol -c 0x81000001").await;
        luks.open_with_tpm(None).await.unwrap();
        tpm.clear();
        let error = format!("{:#}", luks.open_with_tpm(None).await.unwrap_err());
        assert!(error.contains("has been cleared or replaced"), "{error}");
    }

    #[tokio::test]
    async fn tpm_with_an_owner_password_is_refused_only_without_a_root_key() {
        let (_tpm, _) = formatted_volume().await;
        tpm_tool("changeauth -c owner secret").await;
        tpm::require_for_encryption().await.unwrap();
        tpm_tool("evictcontrol -c 0x81000001 -P secret").await;
        let error = tpm::require_for_encryption().await.unwrap_err().to_string();
        assert!(
            error.contains("owner password") && !error.contains("turn on"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn probe_causes_no_lockout_and_works_during_one() {
        let (mut tpm, _) = formatted_volume().await;
        for _ in 0..5 {
            tpm::require_for_encryption().await.unwrap();
            tpm.cut_power();
            tpm.power_on();
        }
        // swtpm allows three failures, and the probes must have used none of them.
        for _ in 0..3 {
            TestTpm::seal_credential("text").await.unwrap();
            tpm.cut_power();
            tpm.power_on();
        }
        let error = TestTpm::seal_credential("text")
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("lockout"), "{error}");
        tpm::require_for_encryption().await.unwrap();
    }
}
