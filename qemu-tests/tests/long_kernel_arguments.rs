//! Tests that kernel arguments take effect on the next boot, through the machine's boot loader. If
//! they prevent booting, the machine must drop them without manual intervention. The disk has
//! 4096-byte sectors, unlike the boot partition's file system.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Server, Spec, Workshop, empty_disk, lone_control_plane, machinectl, put,
    upgrade,
};

/// Without dm-verity, `/usr` cannot be verified, and the initrd reboots the machine.
const BAD: &str = "module_blacklist=dm_verity";
const GOOD: &str = "hugepages=8";

#[test]
fn arguments_that_do_not_start_the_machine_cost_themselves() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("kernel-arguments")?);
    let home = shop.path();
    let (demo, spec) = lone_control_plane(home)?;
    let config = demo.join("cp1.yaml");
    let plain = std::fs::read_to_string(&config)?;
    let with = |argument: &str| {
        let words = format!("machine:\n  kernelArguments: [{argument}]\n");
        put(&config, &plain.replacen("machine:\n", &words, 1))
    };
    let word = |path: &Path| path.display().to_string();
    let medium = image.folder().join("media/medium.iso");
    let stick = home.join("stick.iso");
    with(BAD)?;
    let words = ["media", "--image", &word(&medium), "-o", &word(&stick)];
    let config = word(&config);
    machinectl(home, &[&words[..], &["--machine", &config]].concat(), 60)?;
    empty_disk(&home.join("cp1.qcow2"))?;
    let with_stick = |stick| Spec {
        server: Some(Server {
            large_sectors: true,
            stick,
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

    let mut machine = Machine::boot(&image, &shop, &installing)?;
    let installed = "cp1 is installed on /dev/nvme0n1 and will reboot from that disk";
    machine.console(installed, 600)?;
    machine.ended(120)?;
    for _ in 0..3 {
        let mut machine = Machine::boot(&image, &shop, &spec)?;
        machine.ended(300)?;
    }
    let mut machine = Machine::boot(&image, &shop, &spec)?;
    machine.console("cp1 is serving the machine API with config generation 1", 300)?;
    let told = machine.console("machined: kernel-refused kernelArguments: ", 120)?;
    ensure!(told.contains("failed to boot with the configured kernel arguments"), "{told}");

    with(GOOD)?;
    let node = format!("cp1={}", machine.api);
    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    is_written(&mut machine, GOOD)?;
    machine.sh("systemctl reboot", 30)?;
    machine.ended(120)?;
    let restarts = Spec {
        restarts: true,
        ..spec
    };
    let mut machine = Machine::boot(&image, &shop, &restarts)?;
    machine.console("cp1 is serving the machine API with config generation 2", 300)?;
    let running = machine.sh("cat /proc/cmdline /proc/sys/vm/nr_hugepages", 30)?;
    let there = running.contains(" machined.arguments hugepages=8 ");
    let pages = running.lines().any(|line| line.trim() == "8");
    ensure!(there && pages, "{running}");
    // The arguments are kept once a gateway has responded.
    let proven =
        "until journalctl -b -o cat -u machined-trial | grep 'passed its health checks and is kept'; do sleep 2; done";
    machine.sh(proven, 300)?;

    // The arguments carry over to a new OS version, which passes its health checks with them.
    upgrade(home, &format!("cp1={}", machine.api), "0.0.1")?;
    let running = machine.sh("cat /proc/cmdline /usr/lib/os-release", 300)?;
    let both = running.contains(" hugepages=8") && running.contains("IMAGE_VERSION=0.0.1");
    ensure!(both, "{running}");
    machine.cut_power();
    shop.done();
    Ok(())
}

fn is_written(machine: &mut Machine, argument: &str) -> anyhow::Result<()> {
    let entry = format!(
        "e=/dev/disk/by-partlabel/esp; mkdir -p /run/look; until mount -o sync $e /run/look && \
         grep -q 'arguments {argument}$' /run/look/loader/entries/*+3-0.conf; do umount /run/look; sleep 2; done; umount /run/look"
    );
    machine.sh(&entry, 120).map(drop)
}
