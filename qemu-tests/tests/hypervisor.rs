//! Tests which QEMU guest agent commands a hypervisor may use, and that all other commands are
//! disabled.

use anyhow::{Context, ensure};
use qemu_tests::{
    Hypervisor, Image, Spec, TestDir, boot_until, restore_unconfigured, reusable_control_plane,
};
use serde_json::json;

#[test]
fn hypervisor_can_freeze_and_shut_down_a_guest_but_not_run_commands() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("hypervisor")?);
    let spec = Spec {
        hypervisor: true,
        ..reusable_control_plane(test_dir.path())?.1
    };
    let (mut machine, _) = restore_unconfigured(&image, &test_dir, &spec)?;
    let mut hypervisor = Hypervisor::connect(&test_dir, &spec)?;
    let none = json!({});

    hypervisor.guest_command("guest-ping", &none)?;
    machine.sh(
        "until ip -o address | grep -F ' 10.0.2.15/'; do sleep 1; done",
        60,
    )?;
    let interfaces = hypervisor.guest_command("guest-network-get-interfaces", &none)?;
    ensure!(
        interfaces.to_string().contains("\"10.0.2.15\""),
        "{interfaces}"
    );
    // Sets the time from the hardware clock, as a hypervisor does after it has paused a machine.
    hypervisor.guest_command("guest-set-time", &none)?;
    check_allowed_commands(&mut hypervisor)?;

    // Simulate a backup that never thaws the file systems.
    let frozen = hypervisor.guest_command("guest-fsfreeze-freeze", &none)?;
    ensure!(
        frozen == 2,
        "{frozen} file systems are frozen; expected two (state and etcd)"
    );
    let writes_block =
        "(touch /var/written /var/lib/etcd/written &); sleep 2; test ! -e /var/written";
    machine.sh(writes_block, 30)?;
    machine.console("the hypervisor did not thaw the file systems", 180)?;
    machine.sh("until test -e /var/lib/etcd/written; do sleep 1; done", 30)?;
    let agent_restarted =
        "until systemctl show -P NRestarts qemu-guest-agent | grep -x 1; do sleep 1; done";
    machine.sh(agent_restarted, 60)?;
    let state = hypervisor.guest_command("guest-fsfreeze-status", &none)?;
    ensure!(state == "thawed", "{state}");

    // A volume that is stored on /var and has unwritten data, and a later bind mount of /var, as a pod's subPath makes.
    let volume = "mkdir /var/volume /var/subpath && truncate -s 32M /var/volume.img && mkfs.ext4 -q /var/volume.img && \
                  mount -o loop /var/volume.img /var/volume && mount --bind /var/subpath /var/subpath && echo data >/var/volume/file";
    machine.sh(volume, 120)?;
    let counts = hypervisor.back_up(&test_dir.path().join("copy.qcow2"))?;
    ensure!(counts == (2, 3), "frozen and thawed: {counts:?}");
    machine.sh(
        "touch /var/volume/thawed && umount /var/subpath /var/volume",
        60,
    )?;
    let not_killed_again = "systemctl show -P NRestarts qemu-guest-agent | grep -x 1";
    machine.sh(not_killed_again, 30)?;
    let trimmed = hypervisor.guest_command("guest-fstrim", &none)?;
    ensure!(trimmed.to_string().contains("/var/lib/etcd"), "{trimmed}");
    machine.sh(
        "systemctl is-active fstrim.timer && systemctl start fstrim.service",
        120,
    )?;
    // A thaw re-enables only the commands that the freeze disabled.
    check_allowed_commands(&mut hypervisor)?;
    machine.sh("! systemctl is-active machined-thaw", 30)?;
    let write = "systemctl start opt-cni-bin.mount && for folder in /home /mnt /opt /srv /opt/cni/bin; do echo data >$folder/kept; done";
    machine.sh(write, 30)?;
    machine.sh("echo data >/opt/cni/bin/bridge && rm /opt/cni/bin/vlan", 30)?;
    hypervisor.shut_down()?;
    machine.console("reboot: Power down", 120)?;
    machine.wait_for_exit(30)?;

    let (mut machine, _) = boot_until(&image, &test_dir, &spec, "machined: maintenance")?;
    let listens =
        "until journalctl -b -u systemd-logind | grep 'Watching system buttons'; do sleep 1; done";
    machine.sh(listens, 120)?;
    // Pods' host paths and added CNI plugins survive a reboot, and the image's plugins are restored.
    let kept = "systemctl start opt-cni-bin.mount && cat /home/kept /mnt/kept /opt/kept /srv/kept && \
                grep data /opt/cni/bin/kept && test -x /opt/cni/bin/vlan && \
                CNI_COMMAND=VERSION /opt/cni/bin/bridge </dev/null";
    machine.sh(kept, 30)?;
    Hypervisor::connect(&test_dir, &spec)?.press_button()?;
    machine.console("reboot: Power down", 120)?;
    machine.wait_for_exit(30)?;
    test_dir.done();
    Ok(())
}

fn check_allowed_commands(hypervisor: &mut Hypervisor) -> anyhow::Result<()> {
    let info = hypervisor.guest_command("guest-info", &json!({}))?;
    let commands = info["supported_commands"]
        .as_array()
        .context("guest-info returned no command list")?;
    let allowed = commands.iter().filter(|command| command["enabled"] == true);
    let mut allowed: Vec<_> = allowed.filter_map(|one| one["name"].as_str()).collect();
    allowed.sort_unstable();
    let expected = "guest-fsfreeze-freeze guest-fsfreeze-freeze-list guest-fsfreeze-status guest-fsfreeze-thaw guest-fstrim guest-get-time guest-info \
                  guest-network-get-interfaces guest-ping guest-set-time guest-shutdown guest-sync guest-sync-delimited";
    ensure!(allowed.join(" ") == expected, "{allowed:?}");
    for command in ["guest-exec", "guest-file-open"] {
        let result = hypervisor.guest_command(command, &json!({"path": "/usr/bin/true"}));
        let refused = result.err().context(command)?.to_string();
        ensure!(refused.contains("has been disabled"), "{refused}");
    }
    Ok(())
}
