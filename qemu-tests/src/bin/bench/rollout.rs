//! Measures how the rollout leader's CPU time and Kubernetes API traffic grow with the cluster. The
//! leader is a real control plane, and the workers are simulated agents with fake Node objects.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::{Cluster, Net};
use serde_json::{Value, json};

use crate::agents::simulated::upgraded_agents;
use crate::client::Client;
use crate::reconcile::{agent_pid, cpu_time_ms, fake_node, set_node_count, wait_for_stable_nodes};
use crate::settings::Settings;
use crate::table::Table;
use crate::{agents, inside};

const SIZES: [usize; 2] = [100, 1000];

/// All simulated agents listen at the operator's address.
pub(crate) const AGENT_ADDRESS: SocketAddr = SocketAddr::new(
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    machined_proto::PORT,
);

/// A connection's counters disappear when it closes, so they are sampled at this interval.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// The leader's CPU time and API traffic during a whole rollout.
struct Usage {
    cpu_ms: f64,
    api_kilobytes: f64,
}

pub fn compare(_: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let names: Vec<_> = (1..SIZES[1]).map(|number| format!("w{number}")).collect();
    // The default pod subnet fits only 256 nodes.
    let args = [
        "--pod-subnet",
        "10.128.0.0/14",
        "--workers",
        &names.join(","),
    ];
    let mut cluster = Cluster::with_gen_config_args("bench-rollout", &["cp1"], &args)?;
    agents::start_simulated_agents(cluster.config_dir(), &names, AGENT_ADDRESS)?;
    cluster.trust_release_key()?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_joined(&["cp1"], 180)?;
    // The leader is upgraded beforehand, so that the measured rollouts change only the workers.
    cluster.machinectl(
        &["upgrade", &qemu_tests::release("0.0.1")?, "-n", "cp1"],
        600,
    )?;
    let release = cluster.release("0.0.1", "owner")?;
    let few = measure(&mut cluster, &release, SIZES[0])?;
    let many = measure(&mut cluster, &release, SIZES[1])?;
    let row = |figure| format!("a whole rollout's {figure} with 1000 machines | with 100");
    table.compare(
        &row("API traffic"),
        "kB",
        &[many.api_kilobytes],
        &[few.api_kilobytes],
        12.0,
    );
    table.compare_without_target(&row("CPU time"), "ms", &[many.cpu_ms], &[few.cpu_ms]);
    cluster.done();
    Ok(())
}

/// Starts a rollout of the version that the control plane already runs, and measures the leader until
/// all workers are upgraded.
fn measure(cluster: &mut Cluster, release: &str, machines: usize) -> anyhow::Result<Usage> {
    let client = Client::from_kubeconfig(&cluster.home().join("kubeconfig"))?;
    let api = SocketAddr::new(cluster.node("cp1")?.address.parse()?, 6443);
    inside::run(Net::enter_operator_namespace, || async {
        set_node_count(&client, api, machines, simulated_worker).await?;
        wait_for_stable_nodes(&client, api).await
    })?;
    upgraded_agents().clear();

    let (agent, network) = (agent_pid(cluster)?, cluster.node("cp1")?.network_prefix()?);
    let (cpu_before, before) = (cpu_time_ms(agent)?, api_connections(&network, agent)?);
    let mut after = before.clone();
    // A percentage would let the larger rollout finish its upgrades in as few passes as the smaller.
    cluster.machinectl(
        &[
            "rollout",
            "start",
            release,
            "-n",
            "cp1",
            "--max-unavailable=20",
        ],
        300,
    )?;
    // `rollout status` reads the record, so the progress comes from the simulated agents.
    let deadline = Deadline::new(3000, "the rollout to upgrade all workers");
    for sample in 0.. {
        after.extend(api_connections(&network, agent)?);
        let upgraded = upgraded_agents().len();
        if upgraded == machines - 1 {
            break;
        }
        if sample % 30 == 0 {
            eprintln!(
                "bench: {machines} machines: {upgraded} upgraded; staging comes first, at 48 a minute"
            );
        }
        deadline.left()?;
        std::thread::sleep(SAMPLE_INTERVAL);
    }
    // The leader's next pass ends the rollout.
    std::thread::sleep(5 * SAMPLE_INTERVAL);
    cluster.until_rollout(
        &format!("{machines} of {machines} machines done; done"),
        120,
    )?;
    after.extend(api_connections(&network, agent)?);
    let api_kilobytes = (after.values().sum::<f64>() - before.values().sum::<f64>()) / 1000.0;
    ensure!(api_kilobytes > 0.0, "ss shows no API traffic of the agent");
    eprintln!("bench: {machines} machines: {api_kilobytes:.0} kB of API traffic");
    Ok(Usage {
        cpu_ms: cpu_time_ms(agent)? - cpu_before,
        api_kilobytes,
    })
}

/// Returns a Node whose agent is one of the simulated agents.
pub(crate) fn simulated_worker(index: usize) -> Value {
    let mut node = fake_node(index);
    node["metadata"]["name"] = json!(format!("w{index}"));
    node["status"]["addresses"][0]["address"] = json!(AGENT_ADDRESS.ip().to_string());
    node["status"]["nodeInfo"] = json!({ "osImage": "machined" });
    node
}

/// Returns the bytes that each of a process's connections to an API server has carried, by the
/// connection's local address.
fn api_connections(network: &[String; 2], pid: u32) -> anyhow::Result<BTreeMap<String, f64>> {
    let output = Command::new(&network[0])
        .arg(&network[1])
        .args(["ss", "-HOtinp", "dport = :6443"])
        .output()
        .context("run ss")?;
    ensure!(
        output.status.success(),
        "ss: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let (text, owner) = (String::from_utf8(output.stdout)?, format!("pid={pid},"));
    let connection = |line: &str| {
        let counters = line.split_whitespace().filter_map(|word| {
            let (name, bytes) = word.split_once(':')?;
            let is_traffic = ["bytes_sent", "bytes_received"].contains(&name);
            bytes.parse::<f64>().ok().filter(|_| is_traffic)
        });
        Some((line.split_whitespace().nth(3)?.to_owned(), counters.sum()))
    };
    Ok(text
        .lines()
        .filter(|line| line.contains(&owner))
        .filter_map(connection)
        .collect())
}
