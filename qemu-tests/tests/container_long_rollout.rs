//! Tests a rollout to three control planes and two workers under API requests. The rollout leader
//! stays down, a gate and a PodDisruptionBudget hold the rollout, and the site loses power. A
//! worker that was off gets the release from a control plane that did not receive it from the
//! workstation.
//!
//! If the cluster has dedicated etcd machines, they are upgraded first, and the control planes
//! follow one at a time without the maintenance lock.

use anyhow::ensure;
use qemu_tests::netns::{Cluster, Load};
use qemu_tests::{put, release};

const CONTROL_PLANES: [&str; 3] = ["cp1", "cp2", "cp3"];
const ALL: [&str; 5] = ["cp1", "cp2", "cp3", "w1", "w2"];

/// A ConfigMap that keeps a gate closed, and a pod on w1 whose PodDisruptionBudget blocks eviction.
const OBJECTS: &str = "
apiVersion: v1
kind: ConfigMap
metadata: {name: storage}
data: {copies: missing}
---
apiVersion: v1
kind: Pod
metadata: {name: db-1, labels: {app: db}}
spec: {nodeName: w1, terminationGracePeriodSeconds: 0, containers: [{name: main, image: 'localhost/machined/embedded:1'}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db}
spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}
";

#[test]
fn rollout_finishes_despite_leader_loss_blocked_drains_and_power_cuts() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::with_workers("container-long-rollout", &CONTROL_PLANES, &["w1", "w2"])?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 400)?;
    let objects = cluster.home().join("objects.yaml");
    put(&objects, OBJECTS)?;
    cluster.until_kubectl(&format!("apply -f {}", objects.display()))?;
    cluster.until_kubectl("wait --for=condition=Ready pod/db-1")?;
    cluster.until_kubectl("cordon cp2")?;
    cluster.cut_power("w2")?;

    let first = release("0.0.1")?;
    let gate = "configmap/storage -n default .data.copies=whole";
    let options = [
        "--wait-for",
        gate,
        "--drain-timeout",
        "5s",
        "--budget-timeout",
        "20s",
        "--max-unavailable",
        "2",
    ];
    cluster.machinectl(
        &[&["rollout", "start", &first, "-n", "cp1"][..], &options].concat(),
        120,
    )?;
    cluster.until_rollout(
        "cp1 is next; held: configmap/storage: .data.copies is \"missing\"",
        180,
    )?;
    let other = cluster.machinectl_output(&["rollout", "start", &release("0.0.2")?], 120)?;
    ensure!(
        other.code == 3 && other.stderr.contains("the rollout of 0.0.1 is held"),
        "a second rollout was not rejected while the first was held"
    );
    cluster.machinectl(&["rollout", "pause", "-n", "cp3"], 60)?;
    cluster.until_kubectl(r#"patch configmap storage -p {"data":{"copies":"whole"}}"#)?;
    cluster.until(120, "all control planes to have the release", |this, _| {
        ensure!(
            CONTROL_PLANES
                .iter()
                .all(|name| has_cached_release(this, name)),
            "a control plane does not have the release"
        );
        Ok(())
    })?;
    cluster.until_rollout(
        "0 of 5 machines done, cp1 is next; paused: requested by admin",
        10,
    )?;

    upgrade_control_planes_under_load(&mut cluster)?;
    check_blocked_drain_and_site_power_cut(&mut cluster)?;

    cluster.power_on(&["w2"])?;
    cluster.until_rollout(
        "w2 is next; running: cp1: the machine is not responding",
        180,
    )?;
    cluster.until_rollout("prepared", 180)?;
    cluster.power_on(&["cp1"])?;
    cluster.complete_reboot("w2", 300)?;
    cluster.until_rollout("5 of 5 machines done; done", 180)?;
    let cordoned =
        cluster.until_kubectl("get nodes -o name --field-selector spec.unschedulable=true")?;
    ensure!(
        cordoned.trim() == "node/cp2",
        "only cp2 should be cordoned: {cordoned}"
    );
    cluster.until(120, "the cached release to be deleted", |this, _| {
        ensure!(
            !CONTROL_PLANES
                .iter()
                .any(|name| has_cached_release(this, name)),
            "a control plane still has the release"
        );
        Ok(())
    })?;
    cluster.done();
    Ok(())
}

/// Whether a control plane keeps a release for the other machines.
fn has_cached_release(cluster: &Cluster, name: &str) -> bool {
    let manifest = "/var/lib/machined/rollout/manifest.json";
    let path = cluster.node_ref(name).and_then(|node| node.path(manifest));
    path.is_ok_and(|path| path.exists())
}

fn upgrade_control_planes_under_load(cluster: &mut Cluster) -> anyhow::Result<()> {
    let load = Load::start(cluster, 1800);
    cluster.machinectl(&["rollout", "resume", "-n", "cp2"], 60)?;
    cluster.wait_until_down_for_reboot("cp1", 180)?;
    let status = cluster.until_rollout("running: cp1: the machine is not responding", 180)?;
    ensure!(!status.contains("led by cp1"), "{status}");
    cluster.power_on(&["cp1"])?;
    cluster.complete_reboot("cp2", 300)?;
    cluster.complete_reboot("cp3", 300)?;
    cluster.until_rollout("3 of 5 machines done", 300)?;
    load.ensure_no_failures()
}

fn check_blocked_drain_and_site_power_cut(cluster: &mut Cluster) -> anyhow::Result<()> {
    let status = cluster.until_rollout("stopped: w1: the machine's upgrade was cancelled", 180)?;
    ensure!(
        status.contains("default/db-1") && status.contains("budget db"),
        "{status}"
    );
    cluster.until_kubectl("delete pdb db")?;
    cluster.machinectl(&["rollout", "resume", "--retry"], 60)?;
    cluster.wait_until_down_for_reboot("w1", 180)?;
    for name in CONTROL_PLANES {
        cluster.cut_power(name)?;
    }
    cluster.power_on(&["cp2", "cp3", "w1"])?;
    cluster.until_rollout("4 of 5 machines done; waiting", 300)?;
    Ok(())
}

#[test]
fn rollout_upgrades_etcd_machines_first_and_can_be_undone_after_an_abort() -> anyhow::Result<()> {
    let (etcd, control_planes) = (["etcd1", "etcd2", "etcd3"], ["cp1", "cp2"]);
    let all = [&etcd[..], &control_planes].concat();
    let mut cluster =
        Cluster::with_dedicated_etcd("container-long-rollout-apart", &etcd, &control_planes)?;
    cluster.power_on(&all)?;
    cluster.enrol(&all)?;
    cluster.machinectl(
        &["bootstrap", "-n", "etcd1", "--wait", "--timeout", "10h"],
        180,
    )?;
    cluster.bootstrap("cp1", 180)?;
    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 400)?;

    let (old, new) = (release("0.0.1")?, release("0.0.2")?);
    cluster.machinectl(&["rollout", "start", &new, "--canary", "1h"], 120)?;
    cluster.complete_reboot("etcd1", 180)?;
    cluster.until_rollout(
        "etcd2 is next; running: etcd1: the machine is healthy and must stay healthy for 1h",
        300,
    )?;
    cluster.machinectl(&["rollout", "abort"], 60)?;
    cluster.until_rollout("1 of 5 machines done; aborted: requested by admin", 60)?;
    let refused = cluster
        .machinectl_output(&["rollout", "start", &old], 120)?
        .stderr;
    ensure!(
        refused.contains("etcd1: the machine runs version 0.0.2, which is newer"),
        "{refused}"
    );

    let load = Load::start(&cluster, 1800);
    cluster.machinectl(&["rollout", "start", &old, "--downgrade"], 120)?;
    for (position, name) in all.iter().enumerate() {
        cluster.complete_reboot(name, 300)?;
        for later in &all[position + 1..] {
            let reboots = cluster.node_ref(later)?.count_reboots();
            ensure!(reboots == 0, "{later} rebooted before {name}");
        }
    }
    cluster.until_rollout("rollout of 0.0.1: 5 of 5 machines done; done", 300)?;
    load.ensure_no_failures()?;
    cluster.done();
    Ok(())
}
