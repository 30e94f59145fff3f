//! Tests container machines on a host with cgroup v2 and systemd. That host is a VM with the node
//! image, which has all the programs that the launcher needs.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{Image, Machine, Spec, TestDir, binary, run};

/// Creates an ext4 disk with machinectl and the image. mke2fs keeps the holes of `disk.raw`.
const CREATE_DISK: &str = r#"
mkdir "$0.files"
cp --sparse=always "$1"/vmlinuz "$1"/initrd "$1"/cmdline "$1"/manifest "$1"/disk.raw "$2" "$0.files"
mke2fs -q -t ext4 -d "$0.files" "$0" 1G
rm -r "$0.files"
"#;

#[test]
fn container_machine_becomes_ready_on_a_host_with_cgroup_v2() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("container-host")?);
    let (disk, machinectl) = (
        test_dir.path().join("files.img"),
        binary("MACHINECTL", "machinectl")?,
    );
    let paths = [&disk, image.folder(), &machinectl].map(Path::to_string_lossy);
    let args = ["-ec", CREATE_DISK, &paths[0], &paths[1], &paths[2]];
    let created = run(Path::new("sh"), &args, &[], 300)?;
    ensure!(created.code == 0, "{}", created.stderr);
    let spec = Spec {
        name: "host".to_owned(),
        extra_disk: Some(disk),
        shell: true,
        ..Spec::default()
    };
    let mut host = Machine::boot(&image, &test_dir, &spec)?;
    host.console("machined: maintenance", 300)?;
    host.sh("test $(stat -f -c %T /sys/fs/cgroup) = cgroup2fs", 60)?;
    host.sh(
        "mount -m -o ro /dev/disk/by-id/virtio-extra /run/files",
        120,
    )?;
    host.sh(
        "export HOME=/var/user MACHINED_IMAGE=/run/files PATH=/run/files:$PATH",
        60,
    )?;

    let create = "machinectl cluster create --backend container";
    let refusal = host.sh(&format!("! {create}"), 120)?;
    ensure!(refusal.contains("modprobe br_netfilter"), "{refusal}");
    host.sh("test ! -e $HOME/.local/state/machinectl/clusters/local", 60)?;

    host.sh("modprobe -a br_netfilter loop", 120)?;
    // Most workstations have swap, and some mount /proc with noatime.
    host.sh(
        "fallocate -l 64M /var/host-swap && mkswap /var/host-swap && swapon /var/host-swap",
        120,
    )?;
    host.sh("mount -o remount,bind,noatime /proc", 60)?;
    let show_console = "tail -n 60 $HOME/.local/state/machinectl/clusters/local/cp1.console.log";
    host.sh(&format!("{create} || ! {show_console}"), 2400)?;
    let cgroups = "find /sys/fs/cgroup -name 'machined-????????-*'";
    host.sh(&format!("test -d $({cgroups})/kubepods.slice"), 120)?;

    // Without systemd's help, the machine's cgroup goes below one that the user has prepared.
    host.sh("machinectl cluster stop local", 300)?;
    host.sh(
        "export MACHINECTL_CGROUP=/sys/fs/cgroup/lab; mkdir $MACHINECTL_CGROUP",
        60,
    )?;
    let refusal = host.sh("! machinectl cluster start local", 120)?;
    ensure!(
        refusal.contains("lacks cpu, cpuset, memory, pids"),
        "{refusal}"
    );
    for cgroup in ["/sys/fs/cgroup", "$MACHINECTL_CGROUP"] {
        let enable = format!("echo +cpu +cpuset +memory +pids >{cgroup}/cgroup.subtree_control");
        host.sh(&enable, 60)?;
    }
    host.sh(
        "machinectl cluster start local && ls -d $MACHINECTL_CGROUP/machined-*",
        600,
    )?;

    host.sh("machinectl cluster destroy", 300)?;
    let leftovers = host.sh(
        &format!("{cgroups}; losetup --all; pgrep -a machinectl || true"),
        120,
    )?;
    ensure!(leftovers.trim().is_empty(), "{leftovers}");
    host.cut_power();
    test_dir.done();
    Ok(())
}
