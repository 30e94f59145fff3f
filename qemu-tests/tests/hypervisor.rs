//! Tests which QEMU guest agent commands a hypervisor may use, and that all other commands are
//! disabled.

use anyhow::{Context, ensure};
use qemu_tests::{
    Hypervisor, Image, Spec, Workshop, booted, restore_unconfigured, reusable_control_plane,
};
use serde_json::json;

#[test]
fn a_hypervisor_freezes_a_machine_and_shuts_it_down_and_runs_nothing_in_it() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("hypervisor")?);
    let spec = Spec {
        hypervisor: true,
        ..reusable_control_plane(shop.path())?.1
    };
    let (mut machine, _) = restore_unconfigured((&image, &shop), &spec)?;
    let mut hypervisor = Hypervisor::of(&shop, &spec)?;
    let none = json!({});

    hypervisor.ask("guest-ping", &none)?;
    machine.sh(
        "until ip -o address | grep -F ' 10.0.2.15/'; do sleep 1; done",
        60,
    )?;
    let cards = hypervisor.ask("guest-network-get-interfaces", &none)?;
    ensure!(cards.to_string().contains("\"10.0.2.15\""), "{cards}");
    // Sets the time from the hardware clock, as a hypervisor does after it has paused a machine.
    hypervisor.ask("guest-set-time", &none)?;
    nothing_else_is_allowed(&mut hypervisor)?;

    // Simulate a backup that never thaws the file systems.
    let frozen = hypervisor.ask("guest-fsfreeze-freeze", &none)?;
    ensure!(frozen == 2, "{frozen} file systems are frozen; expected two (state and etcd)");
    let held = "(touch /var/written /var/lib/etcd/written &); sleep 2; test ! -e /var/written";
    machine.sh(held, 30)?;
    machine.console("the hypervisor did not thaw the file systems", 180)?;
    machine.sh("until test -e /var/lib/etcd/written; do sleep 1; done", 30)?;
    let again = "until systemctl show -P NRestarts qemu-guest-agent | grep -x 1; do sleep 1; done";
    machine.sh(again, 60)?;
    let state = hypervisor.ask("guest-fsfreeze-status", &none)?;
    ensure!(state == "thawed", "{state}");

    // A volume that is stored on /var and has unwritten data, and a later bind mount of /var, as a pod's subPath makes.
    let volume = "mkdir /var/volume /var/subpath && truncate -s 32M /var/volume.img && mkfs.ext4 -q /var/volume.img && \
                  mount -o loop /var/volume.img /var/volume && mount --bind /var/subpath /var/subpath && echo data >/var/volume/file";
    machine.sh(volume, 120)?;
    let counts = hypervisor.back_up(&shop.path().join("copy.qcow2"))?;
    ensure!(counts == (2, 3), "frozen and thawed: {counts:?}");
    machine.sh(
        "touch /var/volume/thawed && umount /var/subpath /var/volume",
        60,
    )?;
    let not_killed_again = "systemctl show -P NRestarts qemu-guest-agent | grep -x 1";
    machine.sh(not_killed_again, 30)?;
    let trimmed = hypervisor.ask("guest-fstrim", &none)?;
    ensure!(trimmed.to_string().contains("/var/lib/etcd"), "{trimmed}");
    machine.sh(
        "systemctl is-active fstrim.timer && systemctl start fstrim.service",
        120,
    )?;
    // A thaw re-enables only the commands that the freeze disabled.
    nothing_else_is_allowed(&mut hypervisor)?;
    machine.sh("! systemctl is-active machined-thaw", 30)?;
    let write = "systemctl start opt-cni-bin.mount && for folder in /home /mnt /opt /srv /opt/cni/bin; do echo data >$folder/kept; done";
    machine.sh(write, 30)?;
    hypervisor.shut_down()?;
    machine.console("reboot: Power down", 120)?;
    machine.ended(30)?;

    let (mut machine, _) = booted((&image, &shop), &spec, "machined: maintenance")?;
    let listens =
        "until journalctl -b -u systemd-logind | grep 'Watching system buttons'; do sleep 1; done";
    machine.sh(listens, 120)?;
    // Pods' host paths survive a reboot, and the CNI plugins are those of the running image.
    let kept = "systemctl start opt-cni-bin.mount && cat /home/kept /mnt/kept /opt/kept /srv/kept && \
                test ! -e /opt/cni/bin/kept && test -x /opt/cni/bin/bridge";
    machine.sh(kept, 30)?;
    Hypervisor::of(&shop, &spec)?.press_button()?;
    machine.console("reboot: Power down", 120)?;
    machine.ended(30)?;
    shop.done();
    Ok(())
}

fn nothing_else_is_allowed(hypervisor: &mut Hypervisor) -> anyhow::Result<()> {
    let info = hypervisor.ask("guest-info", &json!({}))?;
    let commands = info["supported_commands"].as_array().context("guest-info returned no command list")?;
    let allowed = commands.iter().filter(|command| command["enabled"] == true);
    let mut allowed: Vec<_> = allowed.filter_map(|one| one["name"].as_str()).collect();
    allowed.sort_unstable();
    let listed = "guest-fsfreeze-freeze guest-fsfreeze-freeze-list guest-fsfreeze-status guest-fsfreeze-thaw guest-fstrim guest-get-time guest-info \
                  guest-network-get-interfaces guest-ping guest-set-time guest-shutdown guest-sync guest-sync-delimited";
    ensure!(allowed.join(" ") == listed, "{allowed:?}");
    for command in ["guest-exec", "guest-file-open"] {
        let asked = hypervisor.ask(command, &json!({"path": "/usr/bin/true"}));
        let refused = asked.err().context(command)?.to_string();
        ensure!(refused.contains("has been disabled"), "{refused}");
    }
    Ok(())
}
