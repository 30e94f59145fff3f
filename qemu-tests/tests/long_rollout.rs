//! Tests a rollout on a booted cluster, with real A/B slots and a real boot loader. A release that
//! fails to boot stops the rollout, and that version is not tried again without `--retry`.

use anyhow::ensure;
use qemu_tests::{
    CleanupCommand, Image, TestDir, UPGRADE_TIMEOUT, machinectl, machinectl_fails, release,
};

#[test]
fn rollout_stops_on_an_unbootable_release_and_finishes_with_a_good_release() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("rollout")?);
    let (home, image) = (test_dir.path(), image.folder().display().to_string());
    let cleanup = CleanupCommand::machinectl(home, &["cluster", "destroy", "roll"])?;
    machinectl(
        home,
        &[
            "cluster",
            "create",
            "roll",
            "--firmware",
            "--workers",
            "1",
            "--image",
            &image,
        ],
        UPGRADE_TIMEOUT,
    )?;

    let (bad, good) = (release("no-usr")?, release("0.0.1")?);
    let stopped =
        machinectl_fails(home, &["rollout", "start", &bad, "--wait"], UPGRADE_TIMEOUT)?.stdout;
    ensure!(
        stopped.contains(
            "0 of 2 machines done; stopped: cp1: the machine rolled back to version 0.0.0: the \
             new version failed to boot"
        ),
        "{stopped}"
    );
    machinectl(home, &["rollout", "abort"], 120)?;
    let refused = machinectl_fails(home, &["rollout", "start", &good], 300)?.stderr;
    ensure!(
        refused.contains("cp1: an earlier upgrade to version 0.0.1 was rolled back"),
        "{refused}"
    );

    let done = machinectl(
        home,
        &["rollout", "start", &good, "--retry", "--wait"],
        UPGRADE_TIMEOUT,
    )?;
    ensure!(
        done.ends_with("rollout of 0.0.1: 2 of 2 machines done; done\n"),
        "{done}"
    );
    let versions = machinectl(home, &["status", "-o", "json"], 120)?;
    ensure!(
        versions.matches("\"running\": \"0.0.1\"").count() == 2,
        "{versions}"
    );
    drop(cleanup);
    test_dir.done();
    Ok(())
}
