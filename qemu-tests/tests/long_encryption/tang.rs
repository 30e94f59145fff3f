//! Tests mirrored machines whose volumes need both the TPM and one of two Tang servers.

use anyhow::{Context, ensure};
use qemu_tests::disk_rig::{BOOT_TIMEOUT, Rig, SERVING, assert_marker, node, write_marker};
use qemu_tests::{
    Deadline, Machine, NvmeDisk, UPGRADE_TIMEOUT, empty_disk, machinectl_fails, peer_script,
    release, run, upgrade,
};

use crate::steps::{
    CONFIG_MAP_VALUE, PROMPT, assert_no_secrets_on, clear_tpm, recovery_key, wait_for_tested_keys,
};
use crate::tang_server::TangServer;

const NO_SERVER: &str = "volume is locked: no Tang server is available";
const TRIAL_WAITS: &str = "this trial boot waits up to an hour";

/// The config has a static address, so that the machine needs the network that is sealed in its header.
fn rig_with_tang(name: &str) -> anyhow::Result<(Rig, [TangServer; 2])> {
    let mut rig = Rig::new(name, "{disk: {serial: first}, mirror: {serial: second}}")?;
    rig.turn_on_encryption()?;
    let servers = [
        TangServer::start(&rig.home().join("tang1"))?,
        TangServer::start(&rig.home().join("tang2"))?,
    ];
    let entries = servers.each_ref().map(|server| {
        format!(
            "{{url: 'http://10.0.2.110:{}', thumbprint: '{}'}}",
            server.port, server.thumbprint
        )
    });
    let network = "network: {interfaces: [{hardwareAddress: '52:54:00:12:34:56', addresses: [10.0.2.15/24]}]}";
    rig.edit_config(
        "encryption: {}",
        &format!(
            "encryption: {{servers: [{}]}}\n  {network}",
            entries.join(", ")
        ),
    )?;
    rig.spec.forwarded_ports = servers.iter().map(|server| server.port).collect();
    Ok((rig, servers))
}

fn install(rig: &mut Rig) -> anyhow::Result<Machine> {
    empty_disk(&rig.first.file)?;
    empty_disk(&rig.second.file)?;
    let (secrets, config) = (rig.secrets_path(), rig.config_path());
    rig.attach_installer(&["--secrets", &secrets, "--machine", &config])?;
    let machine = rig.power_on(&[&rig.first, &rig.second])?;
    rig.server().usb_stick = None;
    machine.console("cp1 is installed on ", 2 * BOOT_TIMEOUT)?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    assert_unlocked_unattended(rig, &machine)?;
    Ok(machine)
}

fn assert_unlocked_unattended(rig: &Rig, machine: &Machine) -> anyhow::Result<()> {
    wait_for_tested_keys(rig, machine, "tpm+tang", 2)?;
    let console = machine.console_text();
    ensure!(
        !console.contains(PROMPT),
        "a boot has asked for the key:\n{console}"
    );
    Ok(())
}

/// The trial boot has to wait for a server.
fn upgrade_and_roll_back(
    rig: &Rig,
    machine: &mut Machine,
    servers: &[TangServer],
) -> anyhow::Result<()> {
    machine.forget_console();
    // The next hourly check is far away, so the machine still accepts the upgrade.
    servers.iter().for_each(|server| server.set_running(false));
    let (home, target) = (rig.home().to_owned(), node(machine));
    let upgrading = std::thread::spawn(move || upgrade(&home, &target, "0.0.1"));
    while !upgrading.is_finished() && !machine.console_text().contains(TRIAL_WAITS) {
        std::thread::sleep(std::time::Duration::from_secs(1));
    }
    servers.iter().for_each(|server| server.set_running(true));
    upgrading
        .join()
        .ok()
        .context("the upgrade has panicked")??;
    machine.console(TRIAL_WAITS, 10)?;
    let limit = machine.sh(
        "systemctl show --no-pager -p JobTimeoutUSec multi-user.target",
        60,
    )?;
    ensure!(limit.contains("1h 20min"), "{limit}");
    rig.run(machine, &["rollback"])?;
    machine.sh("grep '^IMAGE_VERSION=.*0.0.0' /usr/lib/os-release", 60)?;
    assert_unlocked_unattended(rig, machine)?;
    Ok(())
}

#[test]
fn failed_trial_upgrade_rollback_and_new_extension_need_no_key() -> anyhow::Result<()> {
    let (mut rig, servers) = rig_with_tang("tang-upgrade")?;
    let [kit, extensions] = [
        rig.image.folder().join("kit"),
        rig.home().join("extensions"),
    ]
    .map(|path| path.display().to_string());
    std::fs::create_dir(&extensions)?;
    let built = run(
        &peer_script("../extension.sh"),
        &["virtual-gpu", &kit, &extensions],
        &[],
        900,
    )?;
    ensure!(built.code == 0, "{}", built.stderr);
    let mut machine = install(&mut rig)?;

    let args = [
        "upgrade",
        &release("no-tpm-library")?,
        "-n",
        &node(&machine),
    ];
    let failed = machinectl_fails(rig.home(), &args, UPGRADE_TIMEOUT)?;
    ensure!(
        failed.stderr.contains("could not be unlocked"),
        "{}",
        failed.stderr
    );
    assert_unlocked_unattended(&rig, &machine)?;
    upgrade_and_roll_back(&rig, &mut machine, &servers)?;

    rig.edit_config("machine:\n", "machine:\n  extensions: [virtual-gpu]\n")?;
    rig.run(
        &machine,
        &[
            "apply-config",
            "-f",
            &rig.config_path(),
            "--extension",
            &extensions,
        ],
    )?;
    let deadline = Deadline::new(600, "the boot entry with the extension");
    while !rig
        .run(&machine, &["status"])?
        .contains("reboot will add virtual-gpu")
    {
        deadline.left()?;
        std::thread::sleep(std::time::Duration::from_secs(5));
    }
    rig.run(&machine, &["reboot"])?;
    machine.console(
        "the new set of extensions passed its health checks",
        2 * BOOT_TIMEOUT,
    )?;
    assert_unlocked_unattended(&rig, &machine)?;
    machine.cut_power();
    rig.test_dir.done();
    Ok(())
}

#[test]
fn machine_boots_with_one_server_and_waits_without_any() -> anyhow::Result<()> {
    let (rig, [first, second]) = rig_with_tang("tang-outage")?;
    let mut machine = rig.boot_converted()?;
    assert_unlocked_unattended(&rig, &machine)?;
    machine.sh(
        "ls /run/machined-tang/network-started /run/machined-tang/modules.dep",
        60,
    )?;
    let status = rig.run(&machine, &["status"])?;
    ensure!(
        status.contains(&first.thumbprint) && status.contains(&second.thumbprint),
        "{status}"
    );
    machine.cut_power();

    first.set_running(false);
    let mut machine = rig.boot(&[&rig.first, &rig.second])?;
    assert_unlocked_unattended(&rig, &machine)?;
    machine.console("tang-server-failed", 300)?;
    second.set_running(false);
    machine.console("disk-key-failed state", 300)?;
    rig.refused(&machine, &["reboot"], "might stay locked")?;
    write_marker(&mut machine, "kept")?;
    machine.cut_power();

    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console(NO_SERVER, BOOT_TIMEOUT)?;
    first.set_running(true);
    machine.console("a Tang server have unlocked the state volume", 120)?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    assert_marker(&mut machine, "kept")?;
    machine.cut_power();
    // The first config has waited on the boot partition.
    assert_no_secrets_on(&[&rig.first.file, &rig.second.file], &rig.config)?;
    rig.test_dir.done();
    Ok(())
}

#[test]
fn neither_the_tpm_nor_tang_unlocks_the_disks_alone() -> anyhow::Result<()> {
    let (mut rig, _servers) = rig_with_tang("tang-stolen")?;
    let mut machine = install(&mut rig)?;
    write_marker(&mut machine, CONFIG_MAP_VALUE)?;
    machine.cut_power();
    assert_no_secrets_on(&[&rig.first.file, &rig.second.file], &rig.config)?;

    eprintln!("booting the disks and the TPM in a network without Tang");
    let ports = std::mem::take(&mut rig.spec.forwarded_ports);
    let machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console(NO_SERVER, BOOT_TIMEOUT)?;
    machine.cut_power();
    let (key, _) = recovery_key(&rig, "cp1")?;
    assert_rescue_system_needs_the_key(&rig, &key)?;

    eprintln!("booting the disks with Tang and a new TPM");
    rig.spec.forwarded_ports = ports;
    clear_tpm(&rig)?;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console(
        "volume is locked: the TPM did not release the key",
        BOOT_TIMEOUT,
    )?;
    machine.console(PROMPT, 60)?;
    machine.type_line(&key)?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    wait_for_tested_keys(&rig, &machine, "recovery-key", 2)?;
    assert_marker(&mut machine, CONFIG_MAP_VALUE)?;
    machine.cut_power();
    rig.test_dir.done();
    Ok(())
}

/// Simulates a rescue system by booting a fresh image and stopping machined. The VM gets the stolen
/// machine's TPM and a copy of one disk.
fn assert_rescue_system_needs_the_key(rig: &Rig, key: &str) -> anyhow::Result<()> {
    let [system, copy] = ["rescue", "copy"].map(|serial| NvmeDisk::new(rig.home(), serial));
    rig.image.disk(&system.file)?;
    std::fs::copy(&rig.first.file, &copy.file)?;
    let mut rescue = rig.power_on(&[&system])?;
    rescue.console("machined: maintenance", BOOT_TIMEOUT)?;
    rescue.sh("systemctl stop machined", 120)?;
    let mut bays = rig.bays()?;
    bays.insert(1, &copy)?;
    rescue.sh(
        "until test $(blkid -t TYPE=linux_raid_member | wc -l) = 2; do sleep 1; done",
        120,
    )?;
    rescue.sh(
        "for n in 6 7; do mdadm --assemble --run /dev/md$n /dev/nvme1n1p$n; done",
        120,
    )?;
    for volume in ["state", "etcd"] {
        let open = format!(
            "cryptsetup open --test-passphrase $(blkid -t LABEL=machined-{volume} -o device)"
        );
        rescue.sh(
            &format!("! {open} --token-only </dev/null && printf {key} | {open} -d -"),
            120,
        )?;
    }
    drop(bays);
    rescue.cut_power();
    Ok(())
}
