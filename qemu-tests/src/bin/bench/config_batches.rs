//! Measures how the time of a config rollout grows with the number of workers. The leader is a real
//! control plane, and the workers are simulated agents with fake Node objects.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::ensure;
use qemu_tests::netns::{Cluster, Net};
use qemu_tests::put;

use crate::agents::{self, config_trial};
use crate::client::Client;
use crate::containers::timed;
use crate::inside;
use crate::reconcile::set_node_count;
use crate::rollout::{AGENT_ADDRESS, simulated_worker};
use crate::settings::Settings;
use crate::table::Table;

const WORKERS: [usize; 2] = [4, 100];

/// The port at which `machinectl` reaches the agents, each at its own loopback address. The machine
/// API's port is already in use at other addresses of the operator's namespace.
const OPERATOR_PORT: u16 = 50_001;

pub fn compare(_: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let names: Vec<_> = (1..=WORKERS[1])
        .map(|number| format!("w{number}"))
        .collect();
    let args = ["--workers", &names.join(",")];
    let mut cluster = Cluster::with_gen_config_args("bench-batches", &["cp1"], &args)?;
    for address in [AGENT_ADDRESS, (Ipv4Addr::UNSPECIFIED, OPERATOR_PORT).into()] {
        agents::start_simulated_agents(cluster.config_dir(), &names, address)?;
    }
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_joined(&["cp1"], 180)?;
    let few = measure(&mut cluster, &names[..WORKERS[0]])?;
    let many = measure(&mut cluster, &names)?;
    table.compare(
        "a kubelet setting on 100 simulated workers | on 4",
        "s",
        &[many],
        &[few],
        2.0,
    );
    cluster.done();
    Ok(())
}

/// Returns the time in which `apply` gives these workers a kubelet setting, with `maxUnavailable: 25%`.
fn measure(cluster: &mut Cluster, workers: &[String]) -> anyhow::Result<f64> {
    let client = Client::from_kubeconfig(&cluster.home().join("kubeconfig"))?;
    let api = SocketAddr::new(cluster.node("cp1")?.address.parse()?, 6443);
    inside::run(Net::enter_operator_namespace, || {
        set_node_count(&client, api, workers.len() + 1, simulated_worker)
    })?;

    let (source, folder) = (
        cluster.config_dir().to_owned(),
        cluster.home().join(workers.len().to_string()),
    );
    std::fs::create_dir(&folder)?;
    std::fs::copy(source.join("cp1.yaml"), folder.join("cp1.yaml"))?;
    let mut nodes = vec![cluster.node_argument("cp1")?];
    for (index, name) in workers.iter().enumerate() {
        let config = std::fs::read_to_string(source.join(format!("{name}.yaml")))?;
        let changed = config.replacen(
            "\nmachine:\n",
            "\nmachine:\n  kubelet: {extraConfig: {maxPods: 99}}\n",
            1,
        );
        put(&folder.join(format!("{name}.yaml")), &changed)?;
        config_trial::store(name, config);
        nodes.push(format!("{name}={}:{OPERATOR_PORT}", agents::address(index)));
    }
    let (file, secrets) = (folder.join("cluster.yaml"), source.join("secrets.yaml"));
    let [from, path, secrets] = [&folder, &file, &secrets].map(|path| path.display().to_string());
    let generate = [
        "gen",
        "cluster",
        "--from",
        &from,
        "--secrets",
        &secrets,
        "-o",
        &path,
        "-n",
        &nodes.join(","),
    ];
    cluster.machinectl(&generate, 120)?;
    put(
        &file,
        &std::fs::read_to_string(&file)?.replacen(
            "\nrollout:\n",
            "\nrollout:\n  maxUnavailable: 25%\n",
            1,
        ),
    )?;

    let (_, seconds) = timed(|| cluster.machinectl(&["apply", "--yes", "-f", &path], 1200))?;
    let confirmed = config_trial::take_confirmed_count();
    ensure!(
        confirmed == workers.len(),
        "only {confirmed} workers have a confirmed config"
    );
    Ok(seconds)
}
