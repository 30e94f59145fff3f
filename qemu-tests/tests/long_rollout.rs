//! Tests a rollout on a booted cluster, with real A/B slots and a real boot loader. A release that
//! fails to boot stops the rollout, and that version is not tried again without `--retry`.

use anyhow::ensure;
use qemu_tests::{Afterwards, Image, UPGRADED, Workshop, machinectl, machinectl_fails, release};

#[test]
fn a_rollout_stops_at_a_release_that_does_not_start_and_goes_through_with_a_good_one()
-> anyhow::Result<()> {
    let (image, shop) = (Image::from_env()?, Workshop::new("rollout")?);
    let (home, image) = (shop.path(), image.folder().display().to_string());
    let destroyed = Afterwards::machinectl(home, &["cluster", "destroy", "roll"])?;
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
        UPGRADED,
    )?;

    let (bad, good) = (release("no-usr")?, release("0.0.1")?);
    let stopped = machinectl_fails(home, &["rollout", "start", &bad, "--wait"], UPGRADED)?.stdout;
    ensure!(
        stopped.contains("0 of 2 machines done; stopped: cp1: the machine rolled back to version 0.0.0: the new version failed to boot"),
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
        UPGRADED,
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
    drop(destroyed);
    shop.done();
    Ok(())
}
