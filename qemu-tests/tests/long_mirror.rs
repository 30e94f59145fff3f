//! Tests a machine whose system disk is mirrored on two NVMe disks.

#[path = "long_mirror/bad_sectors.rs"]
mod bad_sectors;
#[path = "long_mirror/disk_health.rs"]
mod disk_health;
#[path = "long_mirror/firmware.rs"]
mod firmware;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use qemu_tests::disk_rig::{
    BOOT_TIMEOUT, Rig, SERVING, assert_booted, assert_marker, config_key_line, disk_contains, node,
    write_marker,
};
use qemu_tests::{
    Machine, apply, kubectl, pods_ready, ready_kubeconfig, upgrade, wait_until_settled,
};

const BY_SERIAL: &str = "{mirror: {serial: second}}";

/// A pod that appends a number to a file on the state volume, and prints it once it is synced.
const WRITER: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  nodeName: cp1
  restartPolicy: Never
  containers:
    - name: main
      image: localhost/machined/embedded:1
      imagePullPolicy: Never
      command: [/usr/bin/sh, -ec, 'n=0; while n=$((n + 1)); do echo $n >>/data/NAME; sync /data/NAME; echo $n; sleep 2; done']
      volumeMounts:
        - {name: usr, mountPath: /usr}
        - {name: usr, mountPath: /lib, subPath: lib}
        - {name: usr, mountPath: /lib64, subPath: lib64}
        - {name: data, mountPath: /data}
  volumes:
    - {name: usr, hostPath: {path: /usr}}
    - {name: data, hostPath: {path: /var/writers, type: DirectoryOrCreate}}
"#;

#[test]
fn pods_and_etcd_writes_survive_the_loss_of_the_booted_disk() -> anyhow::Result<()> {
    let mut rig = Rig::new("mirror-pods", "{mirror: {model: QEMU*}}")?;
    rig.server().instruction_clock = true;
    // The image was written to both disks, so their partitions have the same UUIDs.
    rig.image.disk(&rig.first.file)?;
    rig.image.disk(&rig.second.file)?;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console("machined: maintenance", BOOT_TIMEOUT)?;
    let apply_config = ["apply-config", "-f", &rig.config_path()];
    rig.refused(&machine, &apply_config, "select it by its serial")?;
    // The initrd may have chosen either disk.
    let (booted, other) = match assert_booted(&mut machine, &rig.first, "0.0.0") {
        Ok(()) => (&rig.first, &rig.second),
        Err(_) => (&rig.second, &rig.first),
    };
    rig.edit_config("model: QEMU*", &format!("serial: {}", other.serial))?;
    rig.convert(&machine)?;
    let (booted, other) = match assert_booted(&mut machine, booted, "0.0.0") {
        Ok(()) => (booted, other),
        Err(_) => (other, booted),
    };
    rig.run(&machine, &["bootstrap"])?;
    wait_until_settled(rig.home(), &node(&machine))?;
    let kubeconfig = ready_kubeconfig(rig.home(), &machine, &node(&machine))?;
    let start_writer = |name: &str| {
        apply(
            rig.home(),
            &kubeconfig,
            "pod.yaml",
            &WRITER.replace("NAME", name),
        )?;
        pods_ready(&kubeconfig, &[&format!("pod/{name}")])
    };
    start_writer("before")?;
    let restarts = container_restarts(&kubeconfig)?;

    let done = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_config_maps(&kubeconfig, &done));
        let mut lose_disk = || {
            let mut bays = rig.bays()?;
            bays.break_disk(booted)?;
            let line = machine.console(&format!("raid-degraded {}", booted.serial), 120)?;
            ensure!(line.contains("QEMU NVMe Ctrl"), "{line}");
            bays.remove(booted)?;
            // Programs must now be read from /usr again.
            machine.sh("sync && echo 3 >/proc/sys/vm/drop_caches", 120)?;
            start_writer("after")
        };
        let lost = lose_disk();
        done.store(true, Ordering::Relaxed);
        lost.and(writer.join().map_err(|_| anyhow!("the writer panicked"))?)
    })?;
    let now = container_restarts(&kubeconfig)?;
    ensure!(
        restarts
            .lines()
            .all(|line| now.lines().any(|own| own == line)),
        "{restarts}\n{now}"
    );
    pods_ready(&kubeconfig, &["pod/before"])?;
    let synced = kubectl(&kubeconfig, &["logs", "before", "--tail=1"], 120)?;
    machine.cut_power();

    let mut machine = rig.boot(&[other])?;
    machine.sh(
        &format!("grep -x {} /var/writers/before", synced.trim()),
        60,
    )?;
    rig.wait_for_disk(&machine, booted, "missing")?;
    wait_until_settled(rig.home(), &node(&machine))?;
    std::fs::remove_file(&kubeconfig)?;
    let kubeconfig = ready_kubeconfig(rig.home(), &machine, &node(&machine))?;
    let stored = kubectl(&kubeconfig, &["get", "configmaps", "-o", "name"], 120)?;
    ensure!(
        stored.matches("/write-").count() == acknowledged,
        "{acknowledged} writes: {stored}"
    );
    machine.cut_power();
    rig.test_dir.done();
    Ok(())
}

/// Creates ConfigMaps until `done` is set, and returns their number. Fails if any request does.
fn write_config_maps(kubeconfig: &Path, done: &AtomicBool) -> anyhow::Result<usize> {
    let mut count = 0;
    while !done.load(Ordering::Relaxed) {
        kubectl(
            kubeconfig,
            &["create", "configmap", &format!("write-{count}")],
            120,
        )?;
        count += 1;
        std::thread::sleep(Duration::from_secs(1));
    }
    ensure!(count > 1, "nothing was written while the disk failed");
    Ok(count)
}

/// Returns a line with the name and restart count of each pod that has started.
fn container_restarts(kubeconfig: &Path) -> anyhow::Result<String> {
    let line = r#"{range .items[*]}{.metadata.name} {.status.containerStatuses[*].restartCount}{"\n"}{end}"#;
    let (running, output) = (
        "--field-selector=status.phase=Running",
        format!("-o=jsonpath={line}"),
    );
    kubectl(kubeconfig, &["get", "pods", "-A", running, &output], 120)
}

#[test]
fn outdated_disk_is_never_trusted_and_a_new_disk_is_rebuilt() -> anyhow::Result<()> {
    let both = "{disk: {model: QEMU NVMe*}, mirror: {model: QEMU NVMe*}}";
    let mut rig = Rig::new("mirror-outdated", both)?;
    let mut machine = rig.install_on_both_disks()?;
    machine.sh("test $(efibootmgr | grep -c ' machined') = 2", 60)?;
    write_marker(&mut machine, "old")?;
    machine.cut_power();
    let (first, second) = (&rig.first, &rig.second);

    let mut machine = rig.boot(&[second])?;
    machine.console("raid-degraded first", 120)?;
    assert_marker(&mut machine, "old")?;
    upgrade(rig.home(), &node(&machine), "0.0.1")?;
    write_marker(&mut machine, "new")?;
    machine.cut_power();

    // The outdated disk alone mounts nothing. The firmware then boots its old OS with both disks.
    let mut machine = rig.power_on(&[first])?;
    let line = machine.console("has outdated data", BOOT_TIMEOUT)?;
    ensure!(line.contains("with serial second"), "{line}");
    machine.sh("! grep ' /var ' /proc/mounts", 60)?;
    machine.cut_power();
    let mut machine = rig.power_on(&[first, second])?;
    machine.console("has an outdated OS; rebooting", BOOT_TIMEOUT)?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    assert_booted(&mut machine, second, "0.0.1")?;
    assert_marker(&mut machine, "new")?;
    rig.wait_for_disk(&machine, first, "in-sync")?;

    let (mut bays, new) = (rig.bays()?, rig.new_empty_disk("new")?);
    bays.remove(first)?;
    rig.wait_for_disk(&machine, first, "missing")?;
    bays.insert(0, &new)?;
    rig.wait_for_disk(&machine, &new, "rebuilding")?;
    write_marker(&mut machine, "newest")?;
    let status = rig.run(&machine, &["raid", "status", "--wait"])?;
    ensure!(status.matches("healthy").count() == 2, "{status}");
    bays.break_disk(second)?;
    write_marker(&mut machine, "alone")?;
    rig.wait_for_disk(&machine, second, "failed")?;
    machine.cut_power();

    let mut machine = rig.boot(&[&new])?;
    assert_booted(&mut machine, &new, "0.0.1")?;
    assert_marker(&mut machine, "alone")?;
    machine.cut_power();
    rig.test_dir.done();
    Ok(())
}

#[test]
fn upgrade_reinstall_and_reset_cover_both_disks() -> anyhow::Result<()> {
    let mut rig = Rig::new("mirror-both", BY_SERIAL)?;
    let mut machine = rig.boot_converted()?;
    write_marker(&mut machine, "kept")?;
    rig.edit_config("machine:\n", "machine:\n  kernelArguments: [hugepages=4]\n")?;
    upgrade(rig.home(), &node(&machine), "0.0.1")?;
    rig.run(&machine, &["apply-config", "-f", &rig.config_path()])?;
    let on_second = "mkdir -p /run/look && mount -o ro $(readlink -f /dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_second-part1) /run/look";
    machine.sh(
        &format!(
            "until {on_second} && grep -r hugepages /run/look/loader/entries; do umount \
             /run/look; sleep 2; done; umount /run/look"
        ),
        300,
    )?;
    machine.cut_power();

    let mut machine = rig.boot(&[&rig.second, &rig.first])?;
    assert_booted(&mut machine, &rig.second, "0.0.1")?;
    machine.sh("grep hugepages=4 /proc/cmdline", 60)?;
    machine.console("passed its health checks and is kept", 600)?;
    let planned = rig.run(&machine, &["rollback", "--dry-run"])?;
    ensure!(planned.contains("0.0.1    0.0.0"), "{planned}");
    // Make both disks unbootable, so that the firmware boots the installer.
    let esps = "/dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_first-part1 /dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_second-part1";
    machine.sh(
        &format!("for esp in {esps}; do dd if=/dev/zero of=$esp bs=4096 count=1 conv=fsync; done"),
        60,
    )?;
    machine.cut_power();

    rig.attach_installer(&["--reinstall", "--downgrade"])?;
    let machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console("has been reinstalled", 2 * BOOT_TIMEOUT)?;
    machine.cut_power();
    rig.server().usb_stick = None;
    let mut machine = rig.boot(&[&rig.second, &rig.first])?;
    assert_booted(&mut machine, &rig.second, "0.0.0")?;
    assert_marker(&mut machine, "kept")?;
    rig.wait_for_disk(&machine, &rig.first, "in-sync")?;

    // The config is stored in clear text, so a search finds it on each disk until the reset.
    let key = config_key_line(&rig.config)?;
    for disk in [&rig.first, &rig.second] {
        ensure!(
            disk_contains(&disk.file, &key)?,
            "{} has no config",
            disk.serial
        );
    }
    let preview = rig.run(
        &machine,
        &["reset", "--wipe=everything", "--force", "--yes"],
    )?;
    ensure!(!preview.contains("all data on"), "{preview}");
    machine.console("reset: done", 2 * BOOT_TIMEOUT)?;
    machine.console("machined: maintenance", 2 * BOOT_TIMEOUT)?;
    machine.sh(
        "! test -e /var/marker && ! test -e /var/lib/etcd/marker && test $(grep -c UU \
         /proc/mdstat) = 2",
        60,
    )?;
    machine.cut_power();
    for disk in [&rig.first, &rig.second] {
        ensure!(
            !disk_contains(&disk.file, &key)?,
            "{} still has the config",
            disk.serial
        );
    }
    rig.test_dir.done();
    Ok(())
}

#[test]
fn disks_that_both_ran_alone_are_not_merged_without_a_command() -> anyhow::Result<()> {
    let rig = Rig::new("mirror-diverged", BY_SERIAL)?;
    let (first, second) = (&rig.first, &rig.second);
    let mut machine = rig.boot_converted()?;
    print_superblocks(&mut machine, "in sync")?;
    report_hanging_disk(&rig, &mut machine)?;
    rig.run(&machine, &["raid", "status", "--wait"])?;
    rig.bays()?.remove(second)?;
    rig.wait_for_disk(&machine, second, "missing")?;
    write_marker(&mut machine, "lost")?;
    machine.cut_power();

    let mut machine = rig.power_on(&[second])?;
    machine.console("type: use outdated data", BOOT_TIMEOUT)?;
    print_superblocks(&mut machine, "outdated")?;
    machine.type_line("yes")?;
    machine.sh("sleep 10; ! grep ' /var ' /proc/mounts", 120)?;
    machine.type_line("use outdated data")?;
    machine.console(SERVING, BOOT_TIMEOUT)?;
    write_marker(&mut machine, "chosen")?;

    rig.bays()?.insert(1, first)?;
    rig.wait_for_disk(&machine, first, "diverged")?;
    print_superblocks(&mut machine, "both ran alone")?;
    // Conditions are updated by the next reconcile pass, which is later than `raid status`.
    machine.console("raid-degraded first", 300)?;
    rig.refused(&machine, &["health"], "was used without the current disk")?;
    rig.refused(
        &machine,
        &["raid", "replace", "second", "--yes"],
        "only current copy",
    )?;
    rig.refused(
        &machine,
        &["raid", "replace", "first"],
        "needs confirmation",
    )?;
    rig.wait_for_disk(&machine, first, "diverged")?;
    rig.run(&machine, &["raid", "replace", "first", "--yes"])?;
    rig.wait_for_disk(&machine, first, "rebuilding")?;
    rig.run(&machine, &["raid", "status", "--wait"])?;
    rig.wait_for_disk(&machine, first, "in-sync")?;
    // An installer that is first in the boot order counts its attempts to boot the disk here. Unless
    // the machine clears the count, the installer gives up at the fourth boot.
    let attempts =
        "/sys/firmware/efi/efivars/MachinedSentToDisk-5b1f4a0e-6c0b-4d0e-9f0c-2f6d1c0a7e31";
    machine.sh(
        &format!(r"printf '\7\0\0\0\3' >{attempts} && test -s {attempts}"),
        60,
    )?;
    machine.cut_power();

    let mut machine = rig.boot(&[first])?;
    assert_marker(&mut machine, "chosen")?;
    machine.sh(&format!("! test -e {attempts}"), 60)?;
    machine.cut_power();
    rig.test_dir.done();
    Ok(())
}

/// Prints each disk's superblock of the state array. The planner's tests use these recordings.
fn print_superblocks(machine: &mut Machine, title: &str) -> anyhow::Result<()> {
    let dump =
        "dd if=$p bs=4096 skip=1 count=1 iflag=direct status=none | head -c 512 | base64 -w0";
    let partitions = "/dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_*[a-z]-part7";
    let command = format!("for p in {partitions}; do echo {title} $p $({dump}); done");
    machine.sh(&command, 60).map(drop)
}

/// A disk that hangs is not failed at once, so writes wait for it. They must succeed afterwards.
fn report_hanging_disk(rig: &Rig, machine: &mut Machine) -> anyhow::Result<()> {
    const HANG: Duration = Duration::from_secs(20);
    let mut bays = rig.bays()?;
    bays.set_stalled(&rig.second, true)?;
    let started = Instant::now();
    let stalled = std::thread::scope(|scope| {
        let resume = scope.spawn(move || {
            std::thread::sleep(HANG);
            bays.set_stalled(&rig.second, false)
        });
        let stalled = write_marker(machine, "stalled").map(|()| started.elapsed());
        resume
            .join()
            .map_err(|_| anyhow!("the monitor panicked"))??;
        stalled
    })?;
    eprintln!("a disk that hung for {HANG:?} delayed a synced write by {stalled:.1?}");
    ensure!(
        stalled >= HANG,
        "the manual says that writes wait for a hanging disk"
    );
    assert_marker(machine, "stalled")
}
