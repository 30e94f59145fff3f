//! A machine goes over to another version of this system and keeps it; one that does not do what the version before did is left again, with
//! its reason, and nobody has to be there.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Server, UPGRADED, Workshop, machinectl, machinectl_fails, release, upgradable, upgrade,
};

/// What a command says that has to fail.
fn refusal(home: &Path, args: &[&str], seconds: u64) -> anyhow::Result<String> {
    let ran = machinectl_fails(home, args, seconds)?;
    Ok(format!("{}{}", ran.stdout, ran.stderr))
}

#[test]
fn a_version_is_kept_when_it_is_good_and_left_when_it_is_not() -> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("upgrade")?);
    let home = shop.path();
    let (machine, node, config) = upgradable(&image, &shop, Server::default())?;

    let path = config.display().to_string();
    let refused = refusal(home, &["upgrade", &path, "-n", &node], 60)?;
    ensure!(refused.contains("it is no release"), "{refused}");
    // Whoever names a patch has to name another one first, or the minor alone.
    let other = release("other-patch")?;
    let refused = refusal(home, &["upgrade", &other, "-n", &node], UPGRADED)?;
    ensure!(refused.contains("v1.37.3 does not fit"), "{refused}");

    let bad = release("no-usr")?;
    let left = refusal(home, &["upgrade", &bad, "-n", &node], UPGRADED)?;
    let told = "went back to version 0.0.0: it did not start";
    ensure!(left.contains(told), "{left}");
    let health = refusal(home, &["health", "-n", &node], 60)?;
    ensure!(health.contains("upgrade-failed"), "{health}");
    let refused = refusal(home, &["rollback", "-n", &node], 60)?;
    ensure!(
        refused.contains("0.0.1 failed on this machine"),
        "{refused}"
    );

    upgrade(home, &node, "0.0.1")?;
    machine.console("version 0.0.1 has proved itself: it is kept", 10)?;
    let good = release("0.0.1")?;
    let again = machinectl(home, &["upgrade", &good, "-n", &node], 60)?;
    ensure!(again.contains("runs there already"), "{again}");
    // The installed version's own agent reads the config for this.
    let planned = machinectl(home, &["rollback", "-n", &node, "--dry-run"], 120)?;
    ensure!(planned.contains("0.0.1    0.0.0"), "{planned}");
    let events = machinectl(home, &["events", "-n", &node], 60)?;
    ensure!(!events.contains("could not check the config"), "{events}");
    machine.cut_power();
    shop.done();
    Ok(())
}
