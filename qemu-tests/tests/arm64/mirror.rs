//! Tests the firmware boot entries and boot loaders of a mirrored arm64 machine.

use qemu_tests::disk_rig::{Rig, assert_booted, assert_marker, write_marker};

use crate::{Checks, arm64_image};

#[test]
fn mirrored_machine_boots_from_either_disk() -> anyhow::Result<()> {
    let install = "{disk: {serial: first}, mirror: {serial: second}}";
    let mut rig = Rig::with_image(arm64_image()?, "arm64-mirror", install)?;
    let mut checks = Checks::default();

    let mut machine = rig.install_on_both_disks()?;
    let entries = "efibootmgr; test $(efibootmgr | grep -ci ' machined.*BOOTAA64.EFI') = 2";
    checks.record(
        "each disk has a firmware boot entry",
        machine.sh(entries, 120).map(drop),
    );
    // The firmware's boot order decides which disk has started this boot.
    let other = match assert_booted(&mut machine, &rig.first, "0.0.0") {
        Ok(()) => &rig.second,
        Err(_) => {
            assert_booted(&mut machine, &rig.second, "0.0.0")?;
            &rig.first
        }
    };
    write_marker(&mut machine, "mirrored")?;
    machine.cut_power();

    let mut machine = rig.boot(&[other])?;
    checks.record(
        "the other disk boots alone",
        assert_booted(&mut machine, other, "0.0.0"),
    );
    checks.record(
        "the other disk has the data",
        assert_marker(&mut machine, "mirrored"),
    );
    machine.cut_power();
    checks.finish()?;
    rig.test_dir.done();
    Ok(())
}
