//! Tests an encrypted mirror that the first release with mirrors has created.

use qemu_tests::disk_rig::{Rig, assert_booted, assert_marker, node, write_marker};
use qemu_tests::upgrade;

#[test]
fn encrypted_mirror_of_an_earlier_release_is_upgraded_and_rolled_back() -> anyhow::Result<()> {
    let rig = Rig::new("previous-disks", "{mirror: {serial: second}}")?;
    rig.turn_on_encryption()?;
    let mut machine = rig.boot_converted()?;
    write_marker(&mut machine, "earlier")?;

    eprintln!("upgrading");
    upgrade(rig.home(), &node(&machine), "0.0.1")?;
    rig.assert_unlocked_and_in_sync(&machine)?;
    assert_marker(&mut machine, "earlier")?;
    write_marker(&mut machine, "current")?;

    // The earlier release has no scrub, and must ignore the record of an unfinished scrub.
    eprintln!("rolling back during a scrub");
    rig.run(&machine, &["raid", "scrub"])?;
    machine.sh(
        "until grep -q offset /var/lib/machined/scrub.json; do sleep 2; done",
        120,
    )?;
    rig.run(&machine, &["rollback"])?;
    rig.assert_unlocked_and_in_sync(&machine)?;
    machine.sh("grep ^IMAGE_VERSION=.*0.0.0 /usr/lib/os-release", 60)?;
    machine.cut_power();

    eprintln!("booting from the second disk alone");
    let mut machine = rig.boot(&[&rig.second])?;
    assert_booted(&mut machine, &rig.second, "0.0.0")?;
    assert_marker(&mut machine, "current")?;
    machine.cut_power();
    rig.test_dir.done();
    Ok(())
}
