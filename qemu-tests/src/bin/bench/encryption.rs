//! Compares the boot time and the fsync latency of a machine with and without disk encryption.

use std::time::Duration;

use anyhow::Context;
use qemu_tests::disk_rig::{BOOT_TIMEOUT, Rig, SERVING};
use qemu_tests::{Deadline, Machine, empty_disk};

use crate::boots::{STAMP, last_number};
use crate::guest::unit;
use crate::settings::Settings;
use crate::table::Table;

/// The agent measures the fsync latency of a separate etcd volume at every boot.
const ETCD_VOLUME: &str =
    "  volumes: [{name: etcd, disk: {serial: second}, mountPath: /var/lib/etcd}]\n";

/// Boots the two machines in turn. The best result of each counts, because load on the host can only
/// add time.
pub fn compare(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let rigs = [configured_machine(true)?, configured_machine(false)?];
    let (mut boots, mut syncs) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
    for round in 1..=settings.boots {
        eprintln!("bench: encryption, boot {round} of {}", settings.boots);
        for (index, rig) in rigs.iter().enumerate() {
            let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
            boots[index].push(last_number(
                &machine.console("bench: up at ", 2 * BOOT_TIMEOUT)?,
            )?);
            syncs[index].push(fsync_milliseconds(&mut machine)?);
            machine.cut_power();
        }
    }
    for (figure, unit, [encrypted, plain]) in [
        (
            "kernel start to machine API, encrypted | unencrypted",
            "s",
            &boots,
        ),
        (
            "fsync probe, 99th percentile, encrypted | unencrypted",
            "ms",
            &syncs,
        ),
    ] {
        let best = |of: &[f64]| of.iter().copied().fold(f64::INFINITY, f64::min);
        table.compare_without_target(figure, unit, &[best(encrypted)], &[best(plain)]);
        table.note(format!("{figure}: {encrypted:.2?} against {plain:.2?}"));
    }
    rigs.into_iter().for_each(|rig| rig.test_dir.done());
    Ok(())
}

/// Returns a machine that has its config and its volumes, and is off.
fn configured_machine(encrypted: bool) -> anyhow::Result<Rig> {
    let mut rig = Rig::new(&format!("bench-encrypted-{encrypted}"), "{}")?;
    rig.edit_config("machine:\n", &format!("machine:\n{ETCD_VOLUME}"))?;
    if encrypted {
        rig.turn_on_encryption()?;
    }
    rig.image.disk(&rig.first.file)?;
    empty_disk(&rig.second.file)?;
    let mut machine = rig.power_on(&[&rig.first, &rig.second])?;
    machine.console("machined: maintenance", BOOT_TIMEOUT)?;
    rig.run(&machine, &["apply-config", "-f", &rig.config_path()])?;
    machine.console(SERVING, 2 * BOOT_TIMEOUT)?;
    fsync_milliseconds(&mut machine)?;
    machine.sh("sync", 120)?;
    machine.cut_power();

    let stamp = unit(
        "bench-stamp.service",
        &STAMP.replace("AFTER", "machined.service"),
    );
    rig.spec.credentials.push(stamp.credential);
    rig.spec.append = stamp.append;
    rig.server().instruction_clock = true;
    Ok(rig)
}

/// Waits for this boot's result of the agent's fsync probe.
fn fsync_milliseconds(machine: &mut Machine) -> anyhow::Result<f64> {
    let deadline = Deadline::new(BOOT_TIMEOUT, "the fsync probe");
    loop {
        let log = machine.sh("journalctl -b -u machined-volumes -o cat", 120)?;
        if let Some((_, rest)) = log.split_once("synced writes within ") {
            let number = rest.split(' ').next().unwrap_or_default();
            return number
                .parse()
                .with_context(|| format!("cannot parse {log:?}"));
        }
        deadline.left().context(log)?;
        std::thread::sleep(Duration::from_secs(15));
    }
}
