//! Compares request latency through a node's load balancer with direct requests to the API server
//! and with requests through a minimal TCP forwarder.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

use anyhow::ensure;
use qemu_tests::netns::Cluster;

use crate::client::{Client, Line};
use crate::settings::Settings;
use crate::table::Table;
use crate::{forwarder, inside};

/// The number of rounds. Each round sends enough requests of each kind over each route that the p99
/// does not depend on the two or three slowest.
const ROUNDS: usize = 10;
const KEPT: usize = 3000;
const NEW: usize = 1000;

/// A path that the API server serves without contacting any other component.
const WHAT: &str = "/version";

/// Where the load balancer listens on a node.
const LOCAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7445);

/// The number of routes to the API server: through the load balancer, direct, and through the
/// minimal forwarder.
const WAYS: usize = 3;

/// The p99 latency of each route in one round, in milliseconds.
struct Round {
    kept: [f64; WAYS],
    new: [f64; WAYS],
}

/// Measures from the node itself, and alternates between the routes after each request.
pub fn compare(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let mut cluster = Cluster::sharing("bench-balancer", &settings.double, &["cp1"])?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_together(&["cp1"], 180)?;
    let at = cluster.at("cp1")?;
    let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
    cluster.machinectl(&settled, 180)?;
    let client = Client::of_kubeconfig(&cluster.home().join("kubeconfig"))?;
    let node = cluster.node("cp1")?;
    let direct = SocketAddr::new(node.address.parse()?, 6443);
    let rounds = inside::run(|| node.enter(), || all(client, direct))?;
    let columns = |of: fn(&Round) -> [f64; WAYS]| {
        [0, 1, 2].map(|way| {
            rounds
                .iter()
                .map(|round| of(round)[way])
                .collect::<Vec<_>>()
        })
    };
    for (kind, [ours, peer, bare]) in [
        ("kept", columns(|round| round.kept)),
        ("new", columns(|round| round.new)),
    ] {
        let figure = format!("load balancer, {kind} connection: p99 | direct");
        table.more(&figure, "ms", &ours, &peer, 0.2);
        let figure = format!("load balancer, {kind} connection: p99 | a bare forwarder");
        table.more(&figure, "ms", &ours, &bare, 0.2);
    }
    cluster.done();
    Ok(())
}

async fn all(client: Client, direct: SocketAddr) -> anyhow::Result<Vec<Round>> {
    let bare = forwarder::start(direct)?;
    let ways = [LOCAL, direct, bare.at];
    let mut rounds = Vec::new();
    // The first round is a warm-up and is discarded.
    for round in 0..=ROUNDS {
        let found = Round {
            kept: kept(&client, ways).await?,
            new: new(&client, ways).await?,
        };
        eprintln!(
            "bench: round {round}: p99 in ms (load balancer, direct, bare forwarder): kept connection {:.3?}, new connection {:.3?}",
            found.kept, found.new
        );
        if round > 0 {
            rounds.push(found);
        }
    }
    Ok(rounds)
}

async fn kept(client: &Client, ways: [SocketAddr; WAYS]) -> anyhow::Result<[f64; WAYS]> {
    let mut lines = [
        client.connect(ways[0]).await?,
        client.connect(ways[1]).await?,
        client.connect(ways[2]).await?,
    ];
    let mut took = [const { Vec::new() }; WAYS];
    for turn in 0..KEPT {
        for way in order(turn) {
            let begun = Instant::now();
            get(&mut lines[way]).await?;
            took[way].push(begun.elapsed().as_secs_f64() * 1000.0);
        }
    }
    Ok(took.map(p99))
}

async fn new(client: &Client, ways: [SocketAddr; WAYS]) -> anyhow::Result<[f64; WAYS]> {
    let mut took = [const { Vec::new() }; WAYS];
    for turn in 0..NEW {
        for way in order(turn) {
            let begun = Instant::now();
            get(&mut client.connect(ways[way]).await?).await?;
            took[way].push(begun.elapsed().as_secs_f64() * 1000.0);
        }
    }
    Ok(took.map(p99))
}

// Later requests benefit from warm caches, so each route follows each of the others equally often.
fn order(turn: usize) -> [usize; WAYS] {
    let mut ways = [0, 1, 2];
    ways.rotate_left(turn % WAYS);
    if (turn / WAYS) % 2 == 1 {
        ways.reverse();
    }
    ways
}

async fn get(line: &mut Line) -> anyhow::Result<()> {
    let (code, _) = line.get(WHAT).await?;
    ensure!(code == 200, "unexpected HTTP status {code}");
    Ok(())
}

fn p99(mut of: Vec<f64>) -> f64 {
    of.sort_by(f64::total_cmp);
    let place = of.len() * 99 / 100;
    of.get(place).copied().unwrap_or(f64::NAN)
}
