//! Measures how long an etcd learner that has caught up waits to be promoted to a voter. etcd
//! considers a learner caught up when it has 90% of the leader's log, and refuses to promote it
//! earlier.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::{Cluster, Net};
use serde_json::Value;

use crate::client::{Client, HttpConnection};
use crate::inside;
use crate::settings::Settings;
use crate::table::Table;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];
const PKI: &str = "/etc/kubernetes/pki/etcd";

/// The pause between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// In each round, two machines join the cluster one after the other.
pub fn measure(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let mut waited = Vec::new();
    for round in 1..=settings.rounds {
        let mut cluster = Cluster::new("bench-learner", &ALL)?;
        cluster.power_on(&ALL)?;
        cluster.enrol(&ALL[..1])?;
        cluster.bootstrap("cp1", 180)?;
        cluster.until_joined(&ALL[..1], 180)?;
        let client = client(&mut cluster)?;
        let leader = member_address(&mut cluster, "cp1")?;
        for (joined, name) in ALL.into_iter().enumerate().skip(1) {
            let learner = member_address(&mut cluster, name)?;
            cluster.enrol(&[name])?;
            let took = inside::run(Net::enter_operator_namespace, || {
                time_promotion(&client, leader, learner)
            })?;
            eprintln!("bench: round {round}: {name} became a voter {took:.2} s after it caught up");
            waited.push(took);
            cluster.until_joined(&ALL[..=joined], 180)?;
        }
        cluster.done();
    }
    let worst = waited.iter().copied().fold(f64::NAN, f64::max);
    table.check_limit("caught-up learner to voter: maximum", "s", worst, 2.0);
    table.note(format!("learner to voter: each run: {waited:.2?}"));
    Ok(())
}

fn member_address(cluster: &mut Cluster, name: &str) -> anyhow::Result<SocketAddr> {
    Ok(SocketAddr::new(cluster.node(name)?.address.parse()?, 2379))
}

fn client(cluster: &mut Cluster) -> anyhow::Result<Client> {
    let node = cluster.node("cp1")?;
    let read = |name: &str| {
        let path = node.path(PKI)?.join(name);
        std::fs::read(&path).with_context(|| format!("read {}", path.display()))
    };
    Client::new(
        "localhost",
        &read("ca.crt")?,
        &read("healthcheck-client.crt")?,
        &read("healthcheck-client.key")?,
    )
}

/// Returns the seconds between the first status that shows the learner caught up and the first that
/// shows it as a voter.
async fn time_promotion(
    client: &Client,
    leader: SocketAddr,
    learner: SocketAddr,
) -> anyhow::Result<f64> {
    let deadline = Deadline::new(180, "a learner to become a voter");
    let (mut to_leader, mut to_learner) = (None, None);
    let mut caught_up = None;
    loop {
        deadline.left()?;
        tokio::time::sleep(POLL_INTERVAL).await;
        // The learner does not respond until its etcd has started.
        let Some(own) = status(client, learner, &mut to_learner).await else {
            continue;
        };
        if caught_up.is_none() {
            let Some(all) = status(client, leader, &mut to_leader).await else {
                continue;
            };
            if own.index * 10 >= all.index * 9 {
                caught_up = Some(Instant::now());
            }
        }
        if !own.learner {
            let since = caught_up.context("the learner was promoted before it had caught up")?;
            return Ok(since.elapsed().as_secs_f64());
        }
    }
}

struct Status {
    index: u64,
    learner: bool,
}

async fn status(
    client: &Client,
    address: SocketAddr,
    connection: &mut Option<HttpConnection>,
) -> Option<Status> {
    let response =
        tokio::time::timeout(REQUEST_TIMEOUT, request_status(client, address, connection)).await;
    match response {
        Ok(Ok(status)) => Some(status),
        _ => {
            *connection = None;
            None
        }
    }
}

async fn request_status(
    client: &Client,
    address: SocketAddr,
    connection: &mut Option<HttpConnection>,
) -> anyhow::Result<Status> {
    let connection = match connection {
        Some(connection) => connection,
        None => connection.insert(client.connect(address).await?),
    };
    let (code, body) = connection
        .send("POST", "/v3/maintenance/status", "{}")
        .await?;
    ensure!(code == 200, "unexpected HTTP status {code}");
    let value: Value = serde_json::from_slice(&body)?;
    let index = value["raftIndex"]
        .as_str()
        .and_then(|text| text.parse().ok());
    Ok(Status {
        index: index.context("the status has no raftIndex")?,
        learner: value["isLearner"] == Value::Bool(true),
    })
}
