//! Tests a mirror whose disks have unreadable sectors, and the firmware's boot order.

use anyhow::{Context, ensure};
use qemu_tests::disk_rig::{BOOT_TIMEOUT, Rig, assert_booted, assert_marker, write_marker};
use qemu_tests::{Machine, NvmeDisk, empty_disk, until};

const MIB: u64 = 1 << 20;
const ETCD: &str = "md100";
const STATE: &str = "md101";

/// Offsets on a disk: in the boot partition's free space, and in the first slot's `/usr`.
const FREE_ESP_SPACE: u64 = 900 * MIB;
const IN_USR: u64 = 1035 * MIB;

/// An offset in either volume that ext4 reserves for growth, and therefore never reads or writes.
const UNUSED_BLOCK: u64 = 128 * MIB + MIB / 2;

/// The variable in which an installer counts its redirects to the disk.
const REDIRECT_COUNT: &str =
    "/sys/firmware/efi/efivars/MachinedSentToDisk-5b1f4a0e-6c0b-4d0e-9f0c-2f6d1c0a7e31";

#[test]
fn machine_boots_with_either_usr_unreadable_and_a_scrub_repairs_a_sector() -> anyhow::Result<()> {
    let rig = Rig::new("mirror-scrub", super::BY_SERIAL)?;
    let (first, second) = (&rig.first, &rig.second);
    let mut machine = rig.boot_converted()?;
    let sectors = number(&mut machine, &format!("cat /sys/block/{STATE}/size"))?;
    let near_end = (sectors * 512 / MIB - 32) * MIB;
    write_block(&mut machine, STATE, near_end)?;
    let bad = data_start(&mut machine, STATE)? + near_end;
    machine.sh(&format!("echo BwAAAAE= | base64 -d >{REDIRECT_COUNT}"), 60)?;
    power_off(machine)?;
    first.add_bad_sectors(&[IN_USR])?;
    second.add_bad_sectors(&[bad])?;

    let mut machine = boot_with_damaged_usr(&rig, first, second)?;
    machine.sh(&format!("! test -e {REDIRECT_COUNT}"), 60)?;
    eprintln!("scrubbing");
    machine.sh(&format!("! {} >/dev/null", read_block(second, bad)), 120)?;
    rig.run(&machine, &["raid", "scrub"])?;
    wait_in_guest(
        &mut machine,
        "grep -q offset /run/machined-mirror/scrub.json",
    )?;
    // The restarted monitor continues at the stored position, which skips most of the disks.
    let position = format!(r#"{{"array":{{"volume":"state","offset":{near_end}}}}}"#);
    let skip = format!(
        r#"sed -i 's/"position":.*,"finishedMs"/"position":{position},"finishedMs"/' /var/lib/machined/scrub.json"#
    );
    machine.sh(
        &format!("systemctl stop machined-mirror && {skip} && systemctl start machined-mirror"),
        120,
    )?;
    until(120, "the scrub to finish", || {
        let status = rig.run(&machine, &["raid", "status"])?;
        ensure!(
            status.contains("idle") && !status.contains("never"),
            "{status}"
        );
        Ok(true)
    })?;
    expect_repair(&machine, second)?;
    machine.sh(
        &format!("{} | grep -aq written", read_block(second, bad)),
        60,
    )?;
    let status = rig.run(&machine, &["raid", "status"])?;
    ensure!(
        status.matches("healthy").count() == 2 && status.contains("first: 1, second: 1"),
        "{status}"
    );
    power_off(machine)?;

    // This boot also depends on the repair of the first disk's /usr.
    second.add_bad_sectors(&[IN_USR])?;
    boot_with_damaged_usr(&rig, second, first)?.cut_power();
    rig.test_dir.done();
    Ok(())
}

fn boot_with_damaged_usr(
    rig: &Rig,
    damaged: &NvmeDisk,
    other: &NvmeDisk,
) -> anyhow::Result<Machine> {
    eprintln!(
        "booting from disk {}, whose /usr is unreadable",
        damaged.serial
    );
    let mut machine = rig.boot(&[damaged, other])?;
    assert_booted(&mut machine, damaged, "0.0.0")?;
    for (disk, text) in [(damaged, "cannot read"), (other, "using")] {
        let name = machine.sh(&format!("basename $(readlink {})", device(disk)), 60)?;
        machine.console(&format!("initrd: {text} /usr from {}", name.trim()), 10)?;
    }
    wait_in_guest(&mut machine, "! test -e /run/machined-mirror/damaged-usr")?;
    machine.sh(&format!("{} >/dev/null", read_block(damaged, IN_USR)), 60)?;
    expect_repair(&machine, damaged)?;
    Ok(machine)
}

fn expect_repair(machine: &Machine, disk: &NvmeDisk) -> anyhow::Result<()> {
    let line = machine.console(&format!("raid-read-errors {}", disk.serial), 300)?;
    ensure!(line.contains("the data was repaired"), "{line}");
    Ok(())
}

#[test]
fn rebuild_names_its_damaged_source_keeps_the_boot_order_and_resumes() -> anyhow::Result<()> {
    let mut rig = Rig::new(
        "mirror-source",
        "{disk: {serial: first}, mirror: {serial: second}}",
    )?;
    install_behind_network_boot(&mut rig)?;
    let (first, new) = (&rig.first, &rig.new_empty_disk("new")?);
    let mut machine = rig.boot(&[first, &rig.second])?;
    write_marker(&mut machine, "kept")?;
    let (etcd, state) = (
        data_start(&mut machine, ETCD)?,
        data_start(&mut machine, STATE)?,
    );
    power_off(machine)?;
    first.add_bad_sectors(&[FREE_ESP_SPACE, etcd + UNUSED_BLOCK])?;

    eprintln!("rebuilding from a damaged source");
    let mut machine = rig.boot(&[first, new])?;
    put_network_boot_first(&mut machine)?;
    // Hold the state array's rebuild at 256 MiB.
    machine.sh(&format!("echo 524288 >/sys/block/{STATE}/md/sync_max"), 60)?;
    rig.wait_for_disk(&machine, new, "unused")?;
    rig.run(&machine, &["raid", "replace", "new", "--yes"])?;
    rig.wait_for_disk(&machine, new, "rebuild-stopped")?;
    let cause = "with serial first is damaged (unreadable sector in the etcd volume)";
    rig.refused(&machine, &["raid", "status", "--wait"], cause)?;
    machine.console("raid-degraded first", 300)?;
    assert_network_boot_is_first(&mut machine)?;

    eprintln!("retrying after the sector has been rewritten");
    wait_in_guest(
        &mut machine,
        &format!("grep -q ^524288 /sys/block/{STATE}/md/sync_completed"),
    )?;
    write_block(&mut machine, ETCD, UNUSED_BLOCK)?;
    rig.run(&machine, &["raid", "replace", "new", "--yes"])?;
    wait_in_guest(
        &mut machine,
        &format!("grep -qv none /sys/block/{ETCD}/md/sync_completed"),
    )?;
    power_off(machine)?;

    eprintln!("resuming; a rebuild that starts over stops at a new bad sector");
    first.add_bad_sectors(&[state + UNUSED_BLOCK])?;
    let mut machine = rig.boot(&[first, new])?;
    machine.sh(EVIDENCE, 120)?;
    rig.run(&machine, &["raid", "status", "--wait"])?;
    machine.sh(
        &format!(
            "{} | grep -aq written",
            read_block(new, etcd + UNUSED_BLOCK)
        ),
        60,
    )?;
    rig.wait_for_disk(&machine, new, "in-sync")?;

    eprintln!("failing both members of the etcd array");
    for disk in [first, new] {
        // mdadm reports an error for the last member, which breaks the array.
        machine.sh(
            &format!(
                "mdadm /dev/{ETCD} --fail {}-part6; cat /proc/mdstat",
                device(disk)
            ),
            60,
        )?;
    }
    rig.refused(&machine, &["raid", "status", "--wait"], "power-cycle")?;
    machine.cut_power();
    let mut machine = rig.boot(&[new])?;
    assert_marker(&mut machine, "kept")?;
    write_marker(&mut machine, "writable")?;
    machine.cut_power();
    rig.test_dir.done();
    Ok(())
}

/// OVMF rewrites the boot order at each boot, so the installer is kept from rebooting.
fn install_behind_network_boot(rig: &mut Rig) -> anyhow::Result<()> {
    empty_disk(&rig.first.file)?;
    empty_disk(&rig.second.file)?;
    let (secrets, config) = (rig.secrets_path(), rig.config_path());
    rig.attach_installer(&["--secrets", &secrets, "--machine", &config])?;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console("cp1 will be mirrored on ", BOOT_TIMEOUT)?;
    put_network_boot_first(&mut machine)?;
    machine.sh(
        "! efibootmgr | grep ' machined' && systemctl mask --runtime reboot.target",
        120,
    )?;
    machine.console("cp1 is installed on ", 2 * BOOT_TIMEOUT)?;
    assert_network_boot_is_first(&mut machine)?;
    machine.cut_power();
    rig.server().usb_stick = None;
    Ok(())
}

fn put_network_boot_first(machine: &mut Machine) -> anyhow::Result<()> {
    // The variable's attributes, and an active load option with a device path of 41 bytes: a MAC
    // address node and the end node.
    let mut entry = b"\x07\x00\x00\x00\x01\x00\x00\x00\x29\x00P\x00X\x00E\x00\x00\x00".to_vec();
    entry.extend([3, 11, 37, 0]);
    entry.extend([0; 32]);
    entry.extend([1, 0x7f, 0xff, 4, 0]);
    let entry = data_encoding::BASE64.encode(&entry);
    let file = "/sys/firmware/efi/efivars/Boot0099-8be4df61-93ca-11d2-aa0d-00e098032b8c";
    machine.sh(
        &format!("test -s {file} || echo {entry} | base64 -d >{file}"),
        120,
    )?;
    let order = boot_order(&machine.sh("efibootmgr", 60)?)?;
    let others: Vec<&str> = order.split(',').filter(|entry| *entry != "0099").collect();
    machine
        .sh(&format!("efibootmgr -o 0099,{}", others.join(",")), 60)
        .map(drop)
}

fn boot_order(listed: &str) -> anyhow::Result<String> {
    let order = listed
        .lines()
        .find_map(|line| line.strip_prefix("BootOrder:"));
    Ok(order
        .context("the firmware has no boot order")?
        .trim()
        .to_owned())
}

fn assert_network_boot_is_first(machine: &mut Machine) -> anyhow::Result<()> {
    let listed = machine.sh("efibootmgr", 60)?;
    let order = boot_order(&listed)?;
    let own = order
        .split(',')
        .filter(|entry| listed.contains(&format!("Boot{entry}* machined")));
    ensure!(order.starts_with("0099,") && own.count() == 2, "{listed}");
    Ok(())
}

const EVIDENCE: &str = "cat /proc/mdstat /run/machined-mirror/scrub.json; journalctl -b -n 40 -u machined-mirror -u machined-disks | cat";

fn wait_in_guest(machine: &mut Machine, test: &str) -> anyhow::Result<()> {
    let wait = format!("timeout 300 sh -c 'until {test}; do sleep 2; done'");
    machine
        .sh(&format!("{wait} || {{ {EVIDENCE}; false; }}"), 400)
        .map(drop)
}

/// Shuts down cleanly. A resync after a power cut would repair bad sectors too early.
fn power_off(mut machine: Machine) -> anyhow::Result<()> {
    machine.sh("( (sleep 2; systemctl poweroff) >/dev/null 2>&1 &)", 60)?;
    machine.wait_for_exit(BOOT_TIMEOUT)
}

fn device(disk: &NvmeDisk) -> String {
    format!("/dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_{}", disk.serial)
}

fn number(machine: &mut Machine, command: &str) -> anyhow::Result<u64> {
    Ok(machine.sh(command, 60)?.trim().parse()?)
}

/// Returns the offset of an array's data on both disks.
fn data_start(machine: &mut Machine, array: &str) -> anyhow::Result<u64> {
    let member = format!("/sys/block/{array}/md/rd0");
    let sectors = format!("$(cat {member}/block/start) + $(cat {member}/offset)");
    Ok(number(machine, &format!("echo $(({sectors}))"))? * 512)
}

/// Returns the command that prints one block of a disk.
fn read_block(disk: &NvmeDisk, offset: u64) -> String {
    let (device, block) = (device(disk), offset / 4096);
    format!("dd if={device} bs=4096 skip={block} count=1 iflag=direct status=none")
}

fn write_block(machine: &mut Machine, array: &str, offset: u64) -> anyhow::Result<()> {
    let block = offset / 4096;
    let write = format!("dd of=/dev/{array} bs=4096 seek={block} oflag=direct conv=sync,fsync");
    machine.sh(&format!("echo written | {write}"), 60).map(drop)
}
