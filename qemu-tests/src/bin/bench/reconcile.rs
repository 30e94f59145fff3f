//! Measures the CPU time of one reconcile pass of the agent in a small and a large cluster. All
//! nodes but one are fake Node objects of realistic size.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::{Cluster, Net};
use serde_json::{Value, json};

use crate::client::Client;
use crate::inside;
use crate::settings::Settings;
use crate::table::Table;

/// The number of nodes in the small cluster.
const FEW_NODES: usize = 3;
const MANY_NODES: usize = 300;

const RUNS: usize = 3;

/// How many times the agent is woken in one measurement.
const WAKES: usize = 100;
/// The time allowed for each reconcile pass.
const WAKE_INTERVAL: Duration = Duration::from_millis(250);

/// The controllers are considered done with new nodes once no node has changed for this long. It
/// exceeds the 40 s after which a node without heartbeats is marked unreachable. At its limit of 20
/// requests per second, the controller manager needs over half a minute to update 300 nodes, and an
/// agent that is notified of each update would do extra work that distorts the measurement.
const QUIET_PERIOD: Duration = Duration::from_secs(50);

const NODES: &str = "/api/v1/nodes";

/// The label selector for the fake nodes.
const FAKE_NODE_SELECTOR: &str = "labelSelector=bench%3Dlook";

/// Measures the small and the large cluster alternately.
pub fn compare(_: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let mut cluster = Cluster::new("bench-look", &["cp1"])?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_joined(&["cp1"], 180)?;
    let client = Client::from_kubeconfig(&cluster.home().join("kubeconfig"))?;
    let api = SocketAddr::new(cluster.node("cp1")?.address.parse()?, 6443);
    let mut found = [const { Vec::new() }; 2];
    for time in 1..=RUNS {
        for (column, count) in [FEW_NODES, MANY_NODES].into_iter().enumerate() {
            inside::run(Net::enter_operator_namespace, || async {
                set_node_count(&client, api, count, fake_node).await?;
                wait_for_stable_nodes(&client, api).await
            })?;
            let cost = measure_pass(&mut cluster)?;
            eprintln!(
                "bench: run {time}: a reconcile pass with {count} nodes took {cost:.2} ms of CPU time"
            );
            found[column].push(cost);
        }
    }
    let [few, many] = found;
    table.compare(
        "CPU time of a reconcile pass with 300 nodes | with 3",
        "ms",
        &many,
        &few,
        1.2,
    );
    cluster.done();
    Ok(())
}

/// Replaces the fake nodes so that the cluster has `count` nodes.
pub(crate) async fn set_node_count(
    client: &Client,
    api: SocketAddr,
    count: usize,
    node: fn(usize) -> Value,
) -> anyhow::Result<()> {
    let mut connection = client.connect(api).await?;
    let ours = format!("{NODES}?{FAKE_NODE_SELECTOR}");
    let (code, _) = connection.send("DELETE", &ours, "").await?;
    ensure!(code == 200, "deleting nodes: {code}");
    for index in 1..count {
        let (code, body) = connection
            .send("POST", NODES, &node(index).to_string())
            .await?;
        let why = String::from_utf8_lossy(&body);
        ensure!(code == 201, "creating a node: {code}: {why}");
    }
    Ok(())
}

/// Waits until the fake nodes stop changing.
pub(crate) async fn wait_for_stable_nodes(client: &Client, api: SocketAddr) -> anyhow::Result<()> {
    let deadline = Deadline::new(400, "the controllers to stop updating the nodes");
    let mut connection = client.connect(api).await?;
    let (mut last, mut since) = (Vec::new(), Instant::now());
    while since.elapsed() < QUIET_PERIOD {
        deadline.left()?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let (code, body) = connection
            .get(&format!("{NODES}?{FAKE_NODE_SELECTOR}"))
            .await?;
        ensure!(code == 200, "listing nodes: {code}");
        let list: Value = serde_json::from_slice(&body)?;
        let versions = list["items"].as_array().into_iter().flatten();
        let versions: Vec<_> = versions
            .map(|node| node["metadata"]["resourceVersion"].to_string())
            .collect();
        if versions != last {
            (last, since) = (versions, Instant::now());
        }
    }
    Ok(())
}

pub(crate) fn fake_node(index: usize) -> Value {
    let images: Vec<_> = (0..40)
        .map(|image| {
            json!({
                "names": [format!("registry.example/some/image-{image}:v{index}")],
                "sizeBytes": 10_000_000 + image,
            })
        })
        .collect();
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": { "name": format!("bare{index}"), "labels": { "bench": "look" } },
        "status": {
            "addresses": [{
                "type": "InternalIP",
                "address": format!("192.0.2.{}", 20 + index % 200),
            }],
            "images": images,
        },
    })
}

/// Returns the CPU time of one reconcile pass, in milliseconds.
fn measure_pass(cluster: &mut Cluster) -> anyhow::Result<f64> {
    let at = cluster.node_argument("cp1")?;
    let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
    cluster.machinectl(&settled, 180)?;
    let agent = agent_pid(cluster)?;
    let (passes, before) = (reconcile_count(cluster, &at)?, cpu_time_ms(agent)?);
    for _ in 0..WAKES {
        cluster.node_ref("cp1")?.wake_agent()?;
        std::thread::sleep(WAKE_INTERVAL);
    }
    let after = cpu_time_ms(agent)?;
    let new_passes = self::reconcile_count(cluster, &at)? - passes;
    ensure!(
        new_passes >= 10.0,
        "the agent ran only {new_passes} reconcile passes"
    );
    Ok((after - before) / new_passes)
}

fn reconcile_count(cluster: &Cluster, at: &str) -> anyhow::Result<f64> {
    let text = cluster.machinectl(&["status", "-n", at, "-o", "json"], 60)?;
    let value: Value = serde_json::from_str(&text)?;
    let passes = find_reconcile_count(&value)
        .with_context(|| format!("the status has no `looks` field: {text}"))?;
    Ok(passes)
}

fn find_reconcile_count(value: &Value) -> Option<f64> {
    match value {
        Value::Object(map) => match map.get("looks").and_then(Value::as_f64) {
            Some(passes) => Some(passes),
            None => map.values().find_map(find_reconcile_count),
        },
        Value::Array(list) => list.iter().find_map(find_reconcile_count),
        _ => None,
    }
}

/// Returns the host's PID of the agent on `cp1`.
pub(crate) fn agent_pid(cluster: &Cluster) -> anyhow::Result<u32> {
    let pid = cluster.node_ref("cp1")?.pid_of("machined")?;
    pid.context("no agent is running")
}

/// Returns the CPU time that the process has used, including threads that have exited, in
/// milliseconds.
pub(crate) fn cpu_time_ms(pid: u32) -> anyhow::Result<f64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = text.rsplit(')').next().context("no fields")?;
    let ticks = fields.split_whitespace().skip(11).take(2);
    let ticks: Vec<f64> = ticks.map(str::parse).collect::<Result<_, _>>()?;
    // These values are in hundredths of a second, regardless of the kernel's tick rate.
    Ok(ticks.iter().sum::<f64>() * 10.0)
}
