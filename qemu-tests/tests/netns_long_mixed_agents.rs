//! Tests rollouts between the current agent and an older agent that does not seal rollout records.
//! Both agent versions act as leader during each rollout.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::netns::{Backend, Cluster};
use qemu_tests::run;

const MOCK: Backend = Backend::Mock(env!("CARGO_BIN_EXE_node-double"));
const CONTROL_PLANES: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn rollouts_from_and_back_to_an_older_agent_both_finish() -> anyhow::Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("earlier-agent.sh");
    let built = run(&script, &[], &[], 1500)?;
    ensure!(built.code == 0, "{}", built.stderr);

    let mut cluster = Cluster::new("netns-mixed-agents", MOCK, &CONTROL_PLANES)?;
    let current = cluster.set_agent(built.stdout.trim().into());
    cluster.with_slots(&CONTROL_PLANES)?;
    cluster.power_on(&CONTROL_PLANES)?;
    cluster.enrol(&CONTROL_PLANES)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 400)?;

    let earlier = cluster.set_agent(current);
    roll_out(&mut cluster, "1.1.0", &[])?;
    let seal = "-n kube-system get configmap machined-rollout -o jsonpath={.data.seal}";
    ensure!(
        !cluster.until_kubectl(seal)?.trim().is_empty(),
        "the new agents did not seal the record"
    );
    cluster.set_agent(earlier);
    roll_out(&mut cluster, "1.0.0", &["--downgrade"])?;
    cluster.done();
    Ok(())
}

fn roll_out(cluster: &mut Cluster, version: &str, options: &[&str]) -> anyhow::Result<()> {
    let release = cluster.release(version, "owner")?;
    cluster.machinectl(&[&["rollout", "start", &release], options].concat(), 120)?;
    let done = format!("rollout of {version}: 3 of 3 machines done; done");
    cluster.until(900, &done, |cluster, deadline| {
        cluster.complete_pending_reboots()?;
        let status = cluster
            .machinectl_quietly(&["rollout", "status", "--request-timeout", "3s"], deadline)?;
        ensure!(
            status.stdout.contains(&done),
            "{}{}",
            status.stdout,
            status.stderr
        );
        Ok(())
    })
}
