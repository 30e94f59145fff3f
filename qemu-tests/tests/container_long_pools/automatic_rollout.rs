//! Tests the rollout that the control planes start for members that lack their template.

use std::fs::File;
use std::io::Write;

use anyhow::ensure;
use qemu_tests::{Background, ContainerCluster, TestDir, machinectl_command, put, until};

use crate::{boot_members, json};

/// More bytes than a pipe can hold.
const PIPE_FILLER: usize = 2 << 20;

#[test]
fn apply_waits_for_a_pool_rollout_that_starts_after_its_survey() -> anyhow::Result<()> {
    let test_dir = TestDir::new("pools-automatic")?;
    let cluster = ContainerCluster::create(test_dir.path(), &["--workers=1"])?;
    let (file, user_data) = (cluster.file(), cluster.add_pool("maxMachines: 4")?);
    boot_members(&cluster, &["vm1"], &user_data)?;

    // The control plane starts its rollout a minute after it has received the template.
    put(
        &cluster.folder().join("burst.yaml"),
        "machine: {kubelet: {extraConfig: {maxPods: 77}}}",
    )?;
    cluster.edit_file(
        "  machine:\n",
        "  machine:\n    kubelet: {nodeLabels: {tier: web}}\n",
    )?;
    cluster.machinectl(&["apply", "--yes", "-f", &file, "-n", "cp1"])?;

    // A full pipe blocks apply when it prints its plan, which is after the survey.
    let (reader, writer) = std::io::pipe()?;
    let mut filler = writer.try_clone()?;
    std::thread::spawn(move || filler.write_all(&vec![0; PIPE_FILLER]));
    let log = test_dir.path().join("apply.log");
    let mut apply = Background(
        machinectl_command(test_dir.path())?
            .args(["apply", "--yes", "-f", &file])
            .stdout(writer)
            .stderr(File::create(&log)?)
            .spawn()?,
    );
    until(300, "the automatic rollout to start", || {
        Ok(json(&cluster, ["rollout", "status"])?["by"] == "pools")
    })?;
    drop(reader);

    until(900, "apply to exit", || Ok(apply.0.try_wait()?.is_some()))?;
    let output = std::fs::read_to_string(log)?;
    ensure!(apply.0.wait()?.success(), "{output}");
    ensure!(
        output.contains("waiting for the rollout that the control planes have started"),
        "apply did not meet the automatic rollout:\n{output}"
    );
    cluster.machinectl(&["diff", "--exit-code", "-f", &file])?;
    drop(cluster);
    test_dir.done();
    Ok(())
}
