//! Tests an install from a USB stick to the empty disk of an emulated server with UEFI, NVMe, a
//! common NIC and no virtio devices. The machine must then keep using that disk, whatever other
//! disks are attached.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Server, Spec, TestDir, empty_disk, lone_control_plane, machinectl, put, run,
};

/// One volume on an empty data disk, and one on a disk that holds another machine's installation.
const VOLUMES: &str = "machine:
  volumes:
    - {name: data, disk: {serial: data}, mountPath: /var/mnt/data}
    - {name: taken, disk: {model: QEMU HARDDISK}, mountPath: /var/mnt/taken}
";

#[test]
fn usb_install_picks_the_empty_disk_and_keeps_its_state_there() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("install")?);
    let home = test_dir.path();
    let (demo, spec) = lone_control_plane(home)?;
    let (installer, stick) = (
        image.folder().join("media/medium.iso"),
        home.join("stick.iso"),
    );
    let config = demo.join("cp1.yaml");
    let path_string = |path: &Path| path.display().to_string();
    let args = [
        "media",
        "--image",
        &path_string(&installer),
        "-o",
        &path_string(&stick),
    ];
    let secrets = [
        "--secrets",
        &path_string(&demo.join("secrets.yaml")),
        "--machine",
        &path_string(&config),
    ];
    let arguments = "machine:\n  kernelArguments: [hugepages=4]\n";
    let text = std::fs::read_to_string(&config)?;
    put(&config, &text.replacen("machine:\n", arguments, 1))?;
    machinectl(home, &[&args[..], &secrets[..]].concat(), 60)?;
    let (disk, data) = (home.join("cp1.qcow2"), home.join("data.qcow2"));
    empty_disk(&disk)?;
    empty_disk(&data)?;

    let spec_with = |stick: &Path, data: Option<&Path>| Spec {
        server: Some(Server {
            usb_stick: Some(stick.to_owned()),
            data: data.map(Path::to_owned),
            // Many servers have no TPM. The other UEFI tests have one.
            without_tpm: true,
            ..Server::default()
        }),
        shell: data.is_some(),
        // The machine's config and secrets are on the USB stick.
        credentials: Vec::new(),
        ..spec.clone()
    };
    // Only one disk is empty, although udev and the kernel detect nothing on the other disks
    // either.
    let (two_signatures, unreadable_gpt) = (home.join("twice.raw"), home.join("lost.raw"));
    create_disk_with_two_signatures(&two_signatures)?;
    create_disk_with_unreadable_gpt(&unreadable_gpt)?;
    let mut server = spec_with(&stick, Some(&unreadable_gpt));
    (server.shell, server.data_disk) = (false, Some(two_signatures));
    let mut machine = Machine::boot(&image, &test_dir, &server)?;
    machine.console("a partition table that this machine cannot read", 300)?;
    machine.console("squashfs", 60)?;
    let installing = machine.console("cp1 is being installed on ", 300)?;
    ensure!(installing.contains("serial disk: empty"), "{installing}");
    machine.console("cp1 is installed on ", 300)?;
    machine.wait_for_exit(120)?;

    // Attach a copy of the installed disk, whose partitions have the same names and IDs.
    let old = home.join("old.qcow2");
    std::fs::copy(&disk, &old)?;
    let mut machine = Machine::boot(&image, &test_dir, &spec_with(&old, Some(&data)))?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        300,
    )?;
    machine.sh(
        "grep -q 'machined.arguments hugepages=4 ' /proc/cmdline",
        30,
    )?;
    let node = format!("cp1={}", machine.api);
    let changed = std::fs::read_to_string(&config)?.replacen("machine:\n", VOLUMES, 1);
    put(&config, &changed)?;
    machinectl(
        home,
        &["apply-config", "-n", &node, "-f", &path_string(&config)],
        60,
    )?;
    let line = machine.console("machined: volume-missing taken", 300)?;
    ensure!(
        line.contains("the disk is not empty: a machined installation"),
        "{line}"
    );
    machine.sh(
        "grep -q ' /var/mnt/data ext4 ' /proc/mounts && echo kept >/var/mnt/data/file && sync",
        60,
    )?;
    machine.cut_power();

    let mut machine = Machine::boot(&image, &test_dir, &spec_with(&old, Some(&data)))?;
    machine.console(
        "cp1 is serving the machine API with config generation 2",
        300,
    )?;
    machine.console("machined: volume-missing taken", 300)?;
    let kept = machine.sh("cat /var/mnt/data/file", 60)?;
    ensure!(kept.contains("kept"), "{kept}");
    machine.cut_power();
    test_dir.done();
    Ok(())
}

const DISK_SIZE: u64 = 16 << 30;

/// Creates a disk with two file system signatures. udev reports no file system for such a disk.
fn create_disk_with_two_signatures(disk: &Path) -> anyhow::Result<()> {
    let file = File::create_new(disk)?;
    file.set_len(DISK_SIZE)?;
    let args = ["-q", "-E", "nodiscard", &disk.display().to_string()];
    let result = run(Path::new("mkfs.ext4"), &args, &[], 60)?;
    ensure!(result.code == 0, "{}", result.stderr);
    // A squashfs version 4 signature, in an area that ext4 does not use.
    file.write_all_at(b"hsqs", 0)?;
    Ok(file.write_all_at(&[4, 0], 28)?)
}

/// Creates a disk that has only a protective MBR. This is how a GPT for another sector size looks
/// to the kernel, which finds neither of its two tables.
fn create_disk_with_unreadable_gpt(disk: &Path) -> anyhow::Result<()> {
    let file = File::create_new(disk)?;
    file.set_len(DISK_SIZE)?;
    let protective_mbr = [
        0, 0, 2, 0, 0xee, 0xff, 0xff, 0xff, 1, 0, 0, 0, 0xff, 0xff, 0xff, 0xff,
    ];
    file.write_all_at(&protective_mbr, 446)?;
    Ok(file.write_all_at(&[0x55, 0xaa], 510)?)
}
