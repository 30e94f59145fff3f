//! Benchmarks forming a cluster from configs: three control planes at once, compared with one
//! control plane and with kubeadm.

use qemu_tests::netns::Cluster;

use crate::effort::{Effort, Stopwatch};
use crate::kubeadm;
use crate::settings::Settings;
use crate::table::Table;

pub const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

/// Runs each variant in turn for the configured number of rounds.
pub fn compare(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let (mut one, mut three, mut peer) = (Vec::new(), Vec::new(), Vec::new());
    for round in 1..=settings.rounds {
        one.push(measure_machined(settings, &ALL[..1])?);
        three.push(measure_machined(settings, &ALL)?);
        peer.push(kubeadm::round(settings)?);
        eprintln!("bench: round {round}: one {one:.1?}, three {three:.1?}, kubeadm {peer:.1?}");
    }
    let [one, three, peer] = [one, three, peer].map(Column::of);
    let figure = "three control planes at once: 3 voters and 3 Ready | one";
    table.compare(figure, "s", &three.seconds, &one.seconds, 2.2);
    let figure = "the same: host CPU time";
    table.compare_without_target(figure, "s", &three.cpu_seconds, &one.cpu_seconds);
    let figure = "the same: host CPU utilization";
    table.compare_without_target(figure, "", &three.busy, &one.busy);
    let figure = "three control planes at once | kubeadm init and two joins, 3 Ready";
    table.compare_without_target(figure, "s", &three.seconds, &peer.seconds);
    let figure = "the same: host CPU time";
    table.compare_without_target(figure, "s", &three.cpu_seconds, &peer.cpu_seconds);
    Ok(())
}

/// The measurements of all rounds, grouped by metric.
struct Column {
    seconds: Vec<f64>,
    cpu_seconds: Vec<f64>,
    busy: Vec<f64>,
}

impl Column {
    fn of(efforts: Vec<Effort>) -> Self {
        let each = |of: fn(&Effort) -> f64| efforts.iter().map(of).collect();
        Self {
            seconds: each(|effort| effort.seconds),
            cpu_seconds: each(|effort| effort.cpu_seconds),
            busy: each(|effort| effort.busy),
        }
    }
}

/// Measures from just before the configs are sent until all machines are etcd voters and Ready
/// nodes.
fn measure_machined(settings: &Settings, names: &[&str]) -> anyhow::Result<Effort> {
    let mut cluster = Cluster::new("bench-join", settings.backend(), names)?;
    cluster.power_on(names)?;
    for name in names {
        cluster.node(name)?.console("machined: maintenance", 60)?;
    }
    let stopwatch = Stopwatch::start()?;
    cluster.enrol(names)?;
    cluster.bootstrap(names[0], 180)?;
    cluster.until_joined(names, 180)?;
    let took = stopwatch.elapsed()?;
    cluster.done();
    Ok(took)
}
