//! Measures how long local clusters of container machines take to form, to reboot and to upgrade.

use std::time::Instant;

use qemu_tests::{ContainerCluster, TestDir, ensure_pod_resolves_names, release};

use crate::settings::Settings;
use crate::table::Table;

/// Each figure, with its target in seconds.
const FIGURES: [(&str, f64); 4] = [
    ("containers: one node, until DNS works", 30.0),
    (
        "containers: three control planes and a worker, until DNS works",
        75.0,
    ),
    ("containers: drained reboots of three control planes", 180.0),
    ("containers: OS rollout to four machines", 600.0),
];

pub fn measure(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let rounds: Vec<_> = (0..settings.rounds)
        .map(|_| round())
        .collect::<Result<_, _>>()?;
    for (index, (figure, target)) in FIGURES.into_iter().enumerate() {
        let seconds: Vec<_> = rounds.iter().map(|round| round[index]).collect();
        table.check_median(figure, "s", &seconds, target);
    }
    Ok(())
}

/// Returns the seconds for each of [`FIGURES`].
fn round() -> anyhow::Result<[f64; 4]> {
    let test_dir = TestDir::new("bench-containers")?;
    let create = |args| {
        let (cluster, seconds) = timed(|| ContainerCluster::create(test_dir.path(), args))?;
        ensure_pod_resolves_names(cluster.home, &cluster.kubeconfig())?;
        anyhow::Ok((cluster, seconds))
    };
    let (cluster, one_node) = create(&[])?;
    drop(cluster);
    let (cluster, four_nodes) = create(&["--control-planes=3", "--workers=1"])?;
    let (_, reboots) = timed(|| cluster.machinectl(&["reboot", "-n", "cp1,cp2,cp3", "--wait"]))?;
    let release = release("0.0.1")?;
    let (_, rollout) = timed(|| cluster.machinectl(&["rollout", "start", &release, "--wait"]))?;
    drop(cluster);
    test_dir.done();
    Ok([one_node, four_nodes, reboots, rollout])
}

pub fn timed<T>(work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<(T, f64)> {
    let started = Instant::now();
    Ok((work()?, started.elapsed().as_secs_f64()))
}
