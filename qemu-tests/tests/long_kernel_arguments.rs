//! Tests that kernel arguments take effect on the next boot, through the machine's boot loader. If
//! they prevent booting, the machine must drop them without manual intervention. The disk has
//! 4096-byte sectors, unlike the boot partition's file system.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Server, Spec, TestDir, empty_disk, lone_control_plane, machinectl, put, upgrade,
};

/// Without dm-verity, `/usr` cannot be verified, and the initrd reboots the machine.
const BAD: &str = "module_blacklist=dm_verity";
const GOOD: &str = "hugepages=8";

#[test]
fn unbootable_kernel_arguments_are_dropped_and_working_ones_are_kept() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("kernel-arguments")?);
    let home = test_dir.path();
    let (demo, spec) = lone_control_plane(home)?;
    let config = demo.join("cp1.yaml");
    let plain = std::fs::read_to_string(&config)?;
    let set_argument = |argument: &str| {
        let args = format!("machine:\n  kernelArguments: [{argument}]\n");
        put(&config, &plain.replacen("machine:\n", &args, 1))
    };
    let path_string = |path: &Path| path.display().to_string();
    let installer = image.folder().join("media/medium.iso");
    let stick = home.join("stick.iso");
    set_argument(BAD)?;
    let args = [
        "media",
        "--image",
        &path_string(&installer),
        "-o",
        &path_string(&stick),
    ];
    let config = path_string(&config);
    machinectl(home, &[&args[..], &["--machine", &config]].concat(), 60)?;
    empty_disk(&home.join("cp1.qcow2"))?;
    let with_stick = |stick| Spec {
        server: Some(Server {
            large_sectors: true,
            usb_stick: stick,
            ..Server::default()
        }),
        ..spec.clone()
    };
    let installing = Spec {
        shell: false,
        credentials: Vec::new(),
        ..with_stick(Some(stick))
    };
    let spec = with_stick(None);

    let mut machine = Machine::boot(&image, &test_dir, &installing)?;
    let installed = "cp1 is installed on /dev/nvme0n1 and will reboot from that disk";
    machine.console(installed, 600)?;
    machine.wait_for_exit(120)?;
    for _ in 0..3 {
        let mut machine = Machine::boot(&image, &test_dir, &spec)?;
        machine.wait_for_exit(300)?;
    }
    let mut machine = Machine::boot(&image, &test_dir, &spec)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        300,
    )?;
    let told = machine.console("machined: kernel-refused kernelArguments: ", 120)?;
    ensure!(
        told.contains("failed to boot with the configured kernel arguments"),
        "{told}"
    );

    set_argument(GOOD)?;
    let node = format!("cp1={}", machine.api);
    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    wait_for_boot_entry(&mut machine, GOOD)?;
    machine.sh("systemctl reboot", 30)?;
    machine.wait_for_exit(120)?;
    let restarts = Spec {
        restarts: true,
        ..spec
    };
    let mut machine = Machine::boot(&image, &test_dir, &restarts)?;
    machine.console(
        "cp1 is serving the machine API with config generation 2",
        300,
    )?;
    let running = machine.sh("cat /proc/cmdline /proc/sys/vm/nr_hugepages", 30)?;
    let has_argument = running.contains(" machined.arguments hugepages=8 ");
    let pages = running.lines().any(|line| line.trim() == "8");
    ensure!(has_argument && pages, "{running}");
    // The arguments are kept once a gateway has responded.
    let passed_checks = "until journalctl -b -o cat -u machined-trial | grep 'passed its health checks and is kept'; do sleep 2; done";
    machine.sh(passed_checks, 300)?;

    // The arguments carry over to a new OS version, which passes its health checks with them.
    upgrade(home, &format!("cp1={}", machine.api), "0.0.1")?;
    let running = machine.sh("cat /proc/cmdline /usr/lib/os-release", 300)?;
    let both = running.contains(" hugepages=8") && running.contains("IMAGE_VERSION=0.0.1");
    ensure!(both, "{running}");
    machine.cut_power();
    test_dir.done();
    Ok(())
}

fn wait_for_boot_entry(machine: &mut Machine, argument: &str) -> anyhow::Result<()> {
    let entry = format!(
        "e=/dev/disk/by-partlabel/esp; mkdir -p /run/look; until mount -o sync $e /run/look && \
         grep -q 'arguments {argument}$' /run/look/loader/entries/*+3-0.conf; do umount /run/look; sleep 2; done; umount /run/look"
    );
    machine.sh(&entry, 120).map(drop)
}
