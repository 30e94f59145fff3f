//! Tests that a machine keeps a working OS upgrade. A version that does not work as well as the
//! previous one is rolled back automatically, and the reason is reported.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Server, TestDir, UPGRADE_TIMEOUT, boot_upgradable, machinectl, machinectl_fails,
    release, upgrade,
};

/// Runs a machinectl command that must fail, and returns its stdout and stderr.
fn failure_output(home: &Path, args: &[&str], seconds: u64) -> anyhow::Result<String> {
    let result = machinectl_fails(home, args, seconds)?;
    Ok(format!("{}{}", result.stdout, result.stderr))
}

#[test]
fn upgrade_keeps_a_healthy_version_and_rolls_back_an_unbootable_version() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("upgrade")?);
    let home = test_dir.path();
    let (machine, node, config) = boot_upgradable(&image, &test_dir, Server::default())?;

    let path = config.display().to_string();
    let refused = failure_output(home, &["upgrade", &path, "-n", &node], 60)?;
    ensure!(refused.contains("not a release file"), "{refused}");
    // A config that pins a Kubernetes patch version must first be changed to the release's patch
    // version, or to the minor version only.
    let other = release("other-patch")?;
    let refused = failure_output(home, &["upgrade", &other, "-n", &node], UPGRADE_TIMEOUT)?;
    let pinned = std::env::var("KUBERNETES_VERSION")?;
    let expected = format!("{pinned} is not compatible with this OS image");
    ensure!(refused.contains(&expected), "{refused}");

    let bad = release("no-usr")?;
    let rolled_back = failure_output(home, &["upgrade", &bad, "-n", &node], UPGRADE_TIMEOUT)?;
    let expected = "rolled back to version 0.0.0: the new version failed to boot";
    ensure!(rolled_back.contains(expected), "{rolled_back}");
    let health = failure_output(home, &["health", "-n", &node], 60)?;
    ensure!(health.contains("upgrade-failed"), "{health}");
    let refused = failure_output(home, &["rollback", "-n", &node], 60)?;
    ensure!(
        refused.contains("0.0.1 failed its trial boot on this machine"),
        "{refused}"
    );

    upgrade(home, &node, "0.0.1")?;
    machine.console("version 0.0.1 passed its health checks and is kept", 10)?;
    let good = release("0.0.1")?;
    let again = machinectl(home, &["upgrade", &good, "-n", &node], 60)?;
    ensure!(again.contains("already run version 0.0.1"), "{again}");
    // For this dry run, the agent of the version in the inactive slot checks the config.
    let planned = machinectl(home, &["rollback", "-n", &node, "--dry-run"], 120)?;
    ensure!(planned.contains("0.0.1    0.0.0"), "{planned}");
    let events = machinectl(home, &["events", "-n", &node], 60)?;
    ensure!(!events.contains("could not check the config"), "{events}");
    machine.cut_power();
    test_dir.done();
    Ok(())
}
