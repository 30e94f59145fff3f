//! Tests machines whose state and etcd volumes are encrypted, with a software TPM.

#[path = "long_encryption/steps.rs"]
mod steps;
#[path = "long_encryption/tang.rs"]
mod tang;
#[path = "long_encryption/tang_server.rs"]
mod tang_server;

use anyhow::ensure;
use qemu_tests::disk_rig::{
    BOOT_TIMEOUT, Rig, SERVING, assert_booted, assert_marker, disk_contains, node, write_marker,
};
use qemu_tests::{
    Image, TestDir, UPGRADE_TIMEOUT, boot_until, empty_disk, kubectl, lone_control_plane,
    machinectl, machinectl_fails, ready_kubeconfig, release, upgrade, wait_until_settled,
};
use steps::{
    CONFIG_MAP_VALUE, PROMPT, assert_no_secrets_on, clear_tpm, create_config_map, find_secrets_on,
    recovery_key, wait_for_tested_keys, write_image_with_seed,
};

#[test]
fn encrypted_mirror_survives_an_upgrade_and_a_cleared_tpm() -> anyhow::Result<()> {
    let mut rig = Rig::new(
        "encrypted-mirror",
        "{disk: {serial: first}, mirror: {serial: second}}",
    )?;
    rig.turn_on_encryption()?;
    empty_disk(&rig.first.file)?;
    empty_disk(&rig.second.file)?;
    rig.attach_installer(&[
        "--secrets",
        &rig.secrets_path(),
        "--machine",
        &rig.config_path(),
    ])?;
    let machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console("cp1 is installed on ", 2 * BOOT_TIMEOUT)?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    wait_for_tested_keys(&rig, &machine, "tpm", 2)?;
    upgrade(rig.home(), &node(&machine), "0.0.1")?;
    machine.cut_power();
    rig.server().usb_stick = None;

    rig.server().instruction_clock = true;
    let mut machine = rig.boot(&[&rig.first, &rig.second])?;
    assert_booted(&mut machine, &rig.first, "0.0.1")?;
    rig.run(&machine, &["bootstrap"])?;
    wait_until_settled(rig.home(), &node(&machine))?;
    let kubeconfig = ready_kubeconfig(rig.home(), &machine, &node(&machine))?;
    create_config_map(&kubeconfig, &mut machine)?;
    machine.cut_power();

    // The operator has only the secrets file and the console.
    clear_tpm(&rig)?;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    let (key, id) = recovery_key(&rig, "cp1")?;
    machine.console(
        &format!("with ID {id}, run: machinectl recovery-key cp1 "),
        BOOT_TIMEOUT,
    )?;
    machine.console(PROMPT, 60)?;
    machine.type_line(&recovery_key(&rig, "cp2")?.0)?;
    machine.console("does not unlock the volume", 300)?;
    machine.type_line(&key)?;
    for volume in ["state", "etcd"] {
        machine.console(
            &format!("unlocked the {volume} volume; the TPM has been enrolled again"),
            300,
        )?;
    }
    machine.console("recovery-key-used state", BOOT_TIMEOUT)?;
    wait_for_tested_keys(&rig, &machine, "recovery-key", 2)?;
    ensure!(
        !machine.console_text().contains(&key),
        "the console has echoed the key"
    );
    wait_until_settled(rig.home(), &node(&machine))?;
    std::fs::remove_file(&kubeconfig)?;
    let kubeconfig = ready_kubeconfig(rig.home(), &machine, &node(&machine))?;
    let stored = kubectl(&kubeconfig, &["get", "configmap", "marker", "-o=yaml"], 120)?;
    ensure!(stored.contains(CONFIG_MAP_VALUE), "{stored}");
    machine.cut_power();

    // Each disk has the new TPM key.
    rig.server().instruction_clock = false;
    for disks in [&[&rig.first, &rig.second][..], &[&rig.second]] {
        let machine = rig.boot(disks)?;
        wait_for_tested_keys(&rig, &machine, "tpm", 2)?;
        ensure!(
            !machine.console_text().contains(PROMPT),
            "the machine has asked again"
        );
        machine.cut_power();
    }
    assert_no_secrets_on(&[&rig.first.file, &rig.second.file], &rig.config)?;
    rig.test_dir.done();
    Ok(())
}

/// Shows that the search of the other tests can fail.
#[test]
fn search_finds_the_secrets_on_an_unencrypted_disk() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("unencrypted")?);
    let home = test_dir.path();
    let (demo, spec) = lone_control_plane(home)?;
    let (mut machine, node) = boot_until(&image, &test_dir, &spec, "machined: maintenance")?;
    let config = demo.join("cp1.yaml");
    machinectl(
        home,
        &[
            "apply-config",
            "-f",
            &config.display().to_string(),
            "-n",
            &node,
        ],
        300,
    )?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    machinectl(home, &["bootstrap", "-n", &node], 300)?;
    wait_until_settled(home, &node)?;
    create_config_map(&ready_kubeconfig(home, &machine, &node)?, &mut machine)?;
    let status = machinectl(home, &["status", "-n", &node], 120)?;
    ensure!(status.contains(" off"), "{status}");
    machine.cut_power();
    let found = find_secrets_on(&home.join("cp1.qcow2"), &config)?;
    ensure!(
        found == ["the CA key", "the config", "the ConfigMap"],
        "{found:?}"
    );
    test_dir.done();
    Ok(())
}

#[test]
fn seeded_disk_is_encrypted_and_a_release_that_cannot_unlock_it_rolls_back() -> anyhow::Result<()> {
    let mut rig = Rig::new("encrypted-seed", "{}")?;
    let volume = "  volumes: [{name: etcd, disk: {serial: second}, mountPath: /var/lib/etcd}]\n";
    rig.edit_config("machine:\n", &format!("machine:\n{volume}"))?;
    rig.turn_on_encryption()?;
    // A machine with an enrolment bundle ignores the config on a seed.
    rig.spec.credentials.clear();
    write_image_with_seed(&rig)?;
    empty_disk(&rig.second.file)?;
    ensure!(!find_secrets_on(&rig.first.file, &rig.config)?.is_empty());

    rig.server().without_tpm = true;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console(
        "machine.encryption needs a working TPM 2.0",
        2 * BOOT_TIMEOUT,
    )?;
    machine.sh(
        "! grep -r 'PRIVATE KEY' /var/lib/machined && ! grep -q state-reset /sys/block/*/*/uevent",
        60,
    )?;
    machine.cut_power();

    rig.server().without_tpm = false;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console("encrypting the system volumes", 2 * BOOT_TIMEOUT)?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    wait_for_tested_keys(&rig, &machine, "tpm", 3)?;
    write_marker(&mut machine, CONFIG_MAP_VALUE)?;

    let (old_key, _) = recovery_key(&rig, "cp1")?;
    let folder = rig.home().join("demo").display().to_string();
    machinectl(rig.home(), &["rotate", "recovery-key", &folder], 60)?;
    rig.run(&machine, &["apply-config", "-f", &rig.config_path()])?;
    wait_for_tested_keys(&rig, &machine, "tpm", 3)?;
    let opened_by = |key: &str| {
        format!(
            "for device in $(blkid -t TYPE=crypto_LUKS -o device); do printf {key} | \
             cryptsetup open --test-passphrase --disable-external-tokens -d - $device && echo opened; done | wc -l"
        )
    };
    for (key, count) in [(&old_key, 0), (&recovery_key(&rig, "cp1")?.0, 3)] {
        machine.sh(&format!("test $({}) = {count}", opened_by(key)), 300)?;
    }
    rig.refused(
        &machine,
        &["config", "rollback", "1"],
        "recovery key cannot be changed",
    )?;

    machine.forget_console();
    let args = [
        "upgrade",
        &release("no-tpm-library")?,
        "-n",
        &node(&machine),
    ];
    let failed = machinectl_fails(rig.home(), &args, UPGRADE_TIMEOUT)?;
    ensure!(
        failed
            .stderr
            .contains("the state volume could not be unlocked"),
        "{}",
        failed.stderr
    );
    ensure!(
        !machine.console_text().contains(PROMPT),
        "a trial boot has asked for the key"
    );
    assert_booted(&mut machine, &rig.first, "0.0.0")?;
    wait_for_tested_keys(&rig, &machine, "tpm", 3)?;
    assert_marker(&mut machine, CONFIG_MAP_VALUE)?;
    machine.cut_power();
    assert_no_secrets_on(&[&rig.first.file, &rig.second.file], &rig.config)?;
    rig.test_dir.done();
    Ok(())
}

#[test]
fn machine_in_service_is_mirrored_and_encrypted_only_after_a_reset() -> anyhow::Result<()> {
    let rig = Rig::new("encrypted-reset", "{}")?;
    rig.image.disk(&rig.first.file)?;
    empty_disk(&rig.second.file)?;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console("machined: maintenance", BOOT_TIMEOUT)?;
    let apply_config = ["apply-config", "-f", &rig.config_path()];
    rig.run(&machine, &apply_config)?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    rig.turn_on_encryption()?;
    rig.refused(&machine, &apply_config, "cannot turn on disk encryption")?;
    rig.edit_config("install: {}", "install: {mirror: {serial: second}}")?;
    rig.refused(&machine, &apply_config, "cannot add a mirror")?;
    let reset = |machine: &mut qemu_tests::Machine, scope: &str| {
        machine.forget_console();
        rig.run(machine, &["reset", scope, "--quick", "--force", "--yes"])?;
        machine.console("reset: done", 2 * BOOT_TIMEOUT)?;
        machine.console("machined: maintenance", BOOT_TIMEOUT)?;
        machine.forget_console();
        anyhow::Ok(())
    };
    reset(&mut machine, "--wipe=state,etcd")?;
    rig.convert(&machine)?;
    rig.wait_for_disk(&machine, &rig.second, "in-sync")?;
    wait_for_tested_keys(&rig, &machine, "tpm", 2)?;
    write_marker(&mut machine, "kept")?;
    let header_id = |machine: &mut qemu_tests::Machine, array: &str| {
        let id = machine.sh(&format!("cryptsetup luksUUID /dev/{array}"), 60)?;
        anyhow::Ok(id.trim().to_owned())
    };
    let old_state = header_id(&mut machine, "md101")?;

    // The etcd volume stays encrypted, so the next config must have encryption too.
    reset(&mut machine, "--wipe=state")?;
    rig.edit_config("  encryption: {}\n", "  # no encryption\n")?;
    rig.refused(
        &machine,
        &apply_config,
        "this machine has encrypted volumes",
    )?;
    rig.edit_config("  # no encryption\n", "  encryption: {}\n")?;
    rig.run(&machine, &apply_config)?;
    machine.console(SERVING, 2 * BOOT_TIMEOUT)?;
    wait_for_tested_keys(&rig, &machine, "tpm", 2)?;
    machine.sh(
        "grep -x kept /var/lib/etcd/marker && ! test -e /var/marker",
        60,
    )?;
    let headers = [
        header_id(&mut machine, "md100")?,
        header_id(&mut machine, "md101")?,
    ];
    for disk in [&rig.first, &rig.second] {
        ensure!(disk_contains(&disk.file, &headers[1])? && !disk_contains(&disk.file, &old_state)?);
    }

    reset(&mut machine, "--wipe=state,etcd")?;
    machine.cut_power();
    for (disk, header) in [&rig.first, &rig.second]
        .into_iter()
        .flat_map(|disk| headers.iter().map(move |id| (disk, id)))
    {
        ensure!(
            !disk_contains(&disk.file, header)?,
            "{} still has a LUKS header",
            disk.serial
        );
    }
    rig.test_dir.done();
    Ok(())
}

/// Returns the commands of the first code block after a heading of the manual.
fn manual_commands(heading: &str) -> anyhow::Result<&'static str> {
    let page = include_str!("../../docs/operations/encryption.md");
    let block = page
        .split_once(heading)
        .and_then(|(_, rest)| rest.split_once("```sh\n")?.1.split_once("```"));
    Ok(anyhow::Context::context(block, "the manual has no such commands")?.0)
}

#[test]
fn rescue_system_opens_the_disks_and_enrols_the_tpm_as_the_manual_describes() -> anyhow::Result<()>
{
    let mut rig = Rig::new("encrypted-rescue", "{mirror: {serial: second}}")?;
    rig.turn_on_encryption()?;
    let mut machine = rig.boot_converted()?;
    write_marker(&mut machine, "kept")?;
    machine.cut_power();
    assert_no_secrets_on(&[&rig.first.file, &rig.second.file], &rig.config)?;

    // Without its agent, the installer image is a Debian system with stock tools.
    clear_tpm(&rig)?;
    rig.attach_installer(&[])?;
    let mut rescue = rig.power_on(&[])?;
    rescue.console("machined: maintenance", BOOT_TIMEOUT)?;
    rescue.sh("systemctl stop machined", 120)?;
    let mut bays = rig.bays()?;
    bays.insert(0, &rig.first)?;
    bays.insert(1, &rig.second)?;
    rescue.sh(
        "until test $(blkid -t TYPE=linux_raid_member | wc -l) = 4; do sleep 1; done",
        120,
    )?;
    let (key, _) = recovery_key(&rig, "cp1")?;
    for heading in ["### 1. Find the", "### 2. Read the", "### 3. Enrol the"] {
        // Both programs take the key from these sources instead of asking on a terminal.
        let commands = manual_commands(heading)?.trim().replace('\n', "\n ");
        let script = format!("set -e; export PASSWORD={key}\n{commands}").replace(
            "cryptsetup open",
            &format!("printf {key} | cryptsetup open"),
        );
        let output = rescue.sh(
            &format!("({})", script.replace("do\n", "do ").replace('\n', "; ")),
            600,
        )?;
        ensure!(
            !heading.contains("Read") || output.contains("ledger"),
            "{output}"
        );
    }
    drop(bays);
    rescue.cut_power();
    rig.server().usb_stick = None;

    let mut machine = rig.boot(&[&rig.first, &rig.second])?;
    wait_for_tested_keys(&rig, &machine, "tpm", 2)?;
    assert_marker(&mut machine, "kept")?;
    // Make both disks unbootable, so that the firmware boots the installer.
    machine.sh(
        "for esp in /dev/nvme?n1p1; do dd if=/dev/zero of=$esp bs=4096 count=1 conv=fsync; done",
        60,
    )?;
    machine.cut_power();
    std::fs::remove_file(rig.home().join("stick.iso"))?;
    rig.attach_installer(&["--reinstall"])?;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console("has been reinstalled", 2 * BOOT_TIMEOUT)?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    assert_marker(&mut machine, "kept")?;
    machine.cut_power();
    rig.test_dir.done();
    Ok(())
}
