//! Benchmarks a three-node cluster under load: objects are written, watched and read through all
//! API servers at once. Compares machined's cluster with kubeadm's on the same kind of machines
//! with the same binaries.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::{Cluster, Net};
use serde_json::json;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::inside;
use crate::join::ALL;
use crate::kubeadm::KubeadmCluster;
use crate::settings::Settings;
use crate::table::Table;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The number of 1 kB objects that are written and then read.
const OBJECTS: usize = 3000;
/// The number of concurrent clients. Each sends one request at a time.
const CLIENTS: usize = 12;
/// The number of watches on all objects.
const WATCHES: usize = 30;

/// How long the watches may lag behind the last write.
const MAX_WATCH_LAG: Duration = Duration::from_secs(300);

/// An object's name appears within this many bytes of the start of its watch event.
const NAME_SEARCH_BYTES: usize = 200;

/// How long a new cluster stays idle before the load starts. Startup cost is measured separately.
const WARM_UP: Duration = Duration::from_secs(60);

/// The name and unit of each metric, and its maximum ratio to the peer's value.
const FIGURES: [(&str, &str, f64); 5] = [
    ("load: 3000 objects written", "s", 1.0),
    ("load: a write, p99", "ms", 1.0),
    ("load: 3000 objects read", "s", 1.1),
    ("load: a read, p99", "ms", 1.1),
    ("load: etcd WAL fsync, mean", "ms", 1.1),
];

/// Measures both clusters alternately for the configured number of rounds.
pub fn compare(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let (mut ours, mut peer) = (Vec::new(), Vec::new());
    for round in 1..=settings.rounds {
        let cluster = Cluster::bootstrapped("bench-load", &ALL)?;
        ours.push(measure_under_load(cluster)?);
        let mut baseline = KubeadmCluster::prepare(settings, &ALL)?;
        baseline.create(&ALL, &[])?;
        peer.push(measure_under_load(baseline.machines)?);
        eprintln!("bench: round {round}: {ours:.1?} against {peer:.1?}");
    }
    for (index, (figure, unit, target)) in FIGURES.into_iter().enumerate() {
        let column = |of: &[[f64; 5]]| of.iter().map(|one| one[index]).collect::<Vec<_>>();
        table.compare(figure, unit, &column(&ours), &column(&peer), target);
    }
    Ok(())
}

fn measure_under_load(cluster: Cluster) -> anyhow::Result<[f64; 5]> {
    let pki = cluster.node_ref(ALL[0])?.path("/etc/kubernetes/pki/etcd")?;
    std::thread::sleep(WARM_UP);
    let api = Client::from_kubeconfig(&cluster.home().join("kubeconfig"))?;
    let read = |name: &str| std::fs::read(pki.join(name)).with_context(|| name.to_owned());
    let etcd = Client::new(
        "localhost",
        &read("ca.crt")?,
        &read("healthcheck-client.crt")?,
        &read("healthcheck-client.key")?,
    )?;
    let figures = inside::run(Net::enter_operator_namespace, || async move {
        let before = wal_fsync_totals(&etcd).await?;
        let mut watches = JoinSet::new();
        for index in 0..WATCHES {
            let api = api.clone();
            watches.spawn(async move { watch(&api, index).await });
        }
        let [written, write] = access_all_objects(&api, true).await?;
        let deadline = tokio::time::timeout(MAX_WATCH_LAG, watches.join_all()).await;
        let ended = deadline.context("the watches lag more than five minutes behind the writes")?;
        ended.into_iter().collect::<anyhow::Result<()>>()?;
        let after = wal_fsync_totals(&etcd).await?;
        let [took, read] = access_all_objects(&api, false).await?;
        let sync = 1000.0 * (after[0] - before[0]) / (after[1] - before[1]);
        Ok([written, write, took, read, sync])
    })?;
    cluster.done();
    Ok(figures)
}

/// Writes or reads each object once. Returns the total time in seconds and the p99 latency in
/// milliseconds.
async fn access_all_objects(api: &Client, write: bool) -> anyhow::Result<[f64; 2]> {
    let started = Instant::now();
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let api = api.clone();
        clients.spawn(async move {
            let mut connection = api.connect(server(client)).await?;
            let mut took = Vec::new();
            for index in (client..OBJECTS).step_by(CLIENTS) {
                let (name, at) = (format!("load-{index}"), Instant::now());
                let (code, _) = if write {
                    connection
                        .send("POST", CONFIG_MAPS, &config_map(&name))
                        .await?
                } else {
                    connection.get(&format!("{CONFIG_MAPS}/{name}")).await?
                };
                ensure!(code < 300, "{name}: {code}");
                took.push(at.elapsed().as_secs_f64() * 1000.0);
            }
            Ok(took)
        });
    }
    let took = clients.join_all().await.into_iter();
    let took: Vec<Vec<f64>> = took.collect::<anyhow::Result<_>>()?;
    let seconds = started.elapsed().as_secs_f64();
    let mut took = took.concat();
    took.sort_by(f64::total_cmp);
    let last = took.get(took.len() * 99 / 100).context("no requests")?;
    Ok([seconds, *last])
}

/// Watches until every object has been received.
async fn watch(api: &Client, index: usize) -> anyhow::Result<()> {
    let mut connection = api.connect(server(index)).await?;
    let (path, mut seen) = (format!("{CONFIG_MAPS}?watch=true"), 0);
    let deadline = Deadline::new(300, "a watch to see all objects");
    connection
        .follow(&path, |event| {
            let head = event.get(..NAME_SEARCH_BYTES).unwrap_or(event);
            seen += usize::from(head.windows(5).any(|word| word == b"load-"));
            deadline.left()?;
            Ok(seen < OBJECTS)
        })
        .await
}

/// Returns the total duration and the count of the first etcd member's WAL fsyncs.
async fn wal_fsync_totals(etcd: &Client) -> anyhow::Result<[f64; 2]> {
    let at = SocketAddr::new(server(0).ip(), 2379);
    let (code, body) = etcd.connect(at).await?.get("/metrics").await?;
    ensure!(code == 200, "etcd's metrics: {code}");
    let text = String::from_utf8_lossy(&body).into_owned();
    let value = |name: &str| {
        let name = format!("etcd_disk_wal_fsync_duration_seconds_{name} ");
        let value = text
            .lines()
            .find_map(|connection| connection.strip_prefix(&name));
        let value = value.with_context(|| format!("etcd has no metric {name}"))?;
        Ok::<f64, anyhow::Error>(value.trim().parse()?)
    };
    Ok([value("sum")?, value("count")?])
}

fn server(index: usize) -> SocketAddr {
    let last = 11 + u8::try_from(index % ALL.len()).unwrap_or_default();
    SocketAddr::from(([192, 0, 2, last], 6443))
}

fn config_map(name: &str) -> String {
    let map = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": name },
        "data": { "text": "x".repeat(1000) },
    });
    map.to_string()
}
