//! Tests a rollout to a control plane and a worker, in which the only possible rollout leader has
//! to reboot itself.

use anyhow::ensure;
use qemu_tests::netns::Cluster;

const ALL: [&str; 2] = ["cp1", "w1"];

#[test]
fn rollout_finishes_although_the_only_control_plane_reboots() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_workers("container-rollout", &["cp1"], &["w1"])?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 180)?;

    let (untrusted, release) = (
        cluster.release("1.0.1", "stranger")?,
        qemu_tests::release("0.0.1")?,
    );
    for (args, code, expected) in [
        (&["status"][..], 1, "has never had a rollout"),
        (
            &["status", "-n", "w1"],
            2,
            "none of the selected machines is a control plane",
        ),
        (&["start", &untrusted], 3, "cp1, w1: "),
        (
            &["start", &release, "--wait-for", "volumes .a=b"],
            3,
            "no such resource",
        ),
        (
            &["start", &release, "--dry-run"],
            0,
            "version 0.0.1 passed the rollout's preflight checks",
        ),
        (
            &[
                "start",
                &release,
                "--dry-run",
                "--wait-for",
                "nodes .status.phaze=Running",
            ],
            0,
            "is closed: nodes/cp1 has no .status.phaze",
        ),
        (
            &[
                "start",
                &release,
                "--dry-run",
                "--wait-for",
                "pods -l job=backup --none .status.phase=Running",
            ],
            0,
            "is open: objects checked: 0",
        ),
        (
            &[
                "start",
                &release,
                "--downgrade",
                "--wait-for",
                "pods --none -l job=backup",
            ],
            3,
            "cannot be used with --downgrade",
        ),
        (
            &[
                "start",
                &release,
                "--dry-run",
                "--hours",
                "Sun 2am-4am +0100",
            ],
            0,
            "maintenance window",
        ),
    ] {
        let result = cluster.machinectl_output(&[&["rollout"], args].concat(), 60)?;
        ensure!(
            result.code == code && format!("{}{}", result.stdout, result.stderr).contains(expected),
            "{args:?}"
        );
        ensure!(
            !cluster
                .node("cp1")?
                .path("/var/lib/machined/rollout/manifest.json")?
                .exists(),
            "{args:?} left a cached release behind"
        );
    }

    cluster.machinectl(&["rollout", "start", &release], 60)?;
    cluster.complete_reboot("cp1", 180)?;
    // The worker's three attempts to boot the new version end before its agent starts.
    cluster.complete_reboot("w1", 400)?;
    for _ in 0..3 {
        cluster.cut_power("w1")?;
        cluster.power_on(&["w1"])?;
    }
    let status = cluster.until_rollout(
        "1 of 2 machines done; stopped: w1: the machine rolled back",
        120,
    )?;
    ensure!(
        status.contains("the new version failed to boot"),
        "{status}"
    );
    let status = cluster.machinectl(&["status"], 60)?;
    ensure!(
        status.contains("next: skip the failed workers with machinectl rollout resume"),
        "{status}"
    );

    cluster.machinectl(&["rollout", "resume", "--retry"], 60)?;
    cluster.complete_reboot("w1", 180)?;
    let done = cluster.machinectl(&["rollout", "status", "--wait"], 180)?;
    ensure!(
        done.ends_with("rollout of 0.0.1: 2 of 2 machines done; done\n"),
        "{done}"
    );
    check_forged_record_is_ignored(&mut cluster)?;
    cluster.done();
    Ok(())
}

/// Reopens the finished rollout by editing its ConfigMap, as an add-on with write access could. The
/// agents must not execute it.
fn check_forged_record_is_ignored(cluster: &mut Cluster) -> anyhow::Result<()> {
    let get = r"-n kube-system get configmap machined-rollout -o jsonpath={.data.rollout\.json}";
    let forged = cluster.until_kubectl(get)?;
    let forged = forged.replace(r#""phase":"done""#, r#""phase":"running""#);
    let patch = serde_json::json!({ "data": { "rollout.json": forged } });
    let file = cluster.home().join("forged.json");
    qemu_tests::put(&file, &patch.to_string())?;
    cluster.until_kubectl(&format!(
        "-n kube-system patch configmap machined-rollout --type=merge --patch-file={}",
        file.display()
    ))?;
    cluster.until_rollout("has no valid seal", 120)?;
    // A leader writes the record before it calls any machine.
    ensure!(
        cluster.until_kubectl(get)? == forged,
        "a leader wrote to the forged record"
    );
    Ok(())
}
