//! Compares request latency through a node's load balancer with direct requests to the API server
//! and with requests through a minimal TCP forwarder.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

use anyhow::ensure;
use qemu_tests::netns::Cluster;

use crate::client::{Client, HttpConnection};
use crate::settings::Settings;
use crate::table::Table;
use crate::{forwarder, inside};

/// The number of rounds. Each round sends enough requests of each kind over each route that the p99
/// does not depend on the two or three slowest.
const ROUNDS: usize = 10;
const KEEP_ALIVE_REQUESTS: usize = 3000;
const NEW_CONNECTION_REQUESTS: usize = 1000;

/// A path that the API server serves without contacting any other component.
const REQUEST_PATH: &str = "/version";

/// Where the load balancer listens on a node.
const LOAD_BALANCER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7445);

/// The number of routes to the API server: through the load balancer, direct, and through the
/// minimal forwarder.
const ROUTES: usize = 3;

/// The p99 latency of each route in one round, in milliseconds.
struct Round {
    keep_alive: [f64; ROUTES],
    new_connection: [f64; ROUTES],
}

/// Measures from the node itself, and alternates between the routes after each request.
pub fn compare(_: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let mut cluster = Cluster::with_virtual_ip("bench-balancer", &["cp1"])?;
    cluster.power_on(&["cp1"])?;
    cluster.enrol(&["cp1"])?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_joined(&["cp1"], 180)?;
    let at = cluster.node_argument("cp1")?;
    let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
    cluster.machinectl(&settled, 180)?;
    let client = Client::from_kubeconfig(&cluster.home().join("kubeconfig"))?;
    let node = cluster.node("cp1")?;
    let direct = SocketAddr::new(node.address.parse()?, 6443);
    let rounds = inside::run(|| node.enter(), || run_rounds(client, direct))?;
    let columns = |of: fn(&Round) -> [f64; ROUTES]| {
        [0, 1, 2].map(|route| {
            rounds
                .iter()
                .map(|round| of(round)[route])
                .collect::<Vec<_>>()
        })
    };
    for (kind, [ours, peer, bare]) in [
        ("kept", columns(|round| round.keep_alive)),
        ("new", columns(|round| round.new_connection)),
    ] {
        let figure = format!("load balancer, {kind} connection: p99 | direct");
        table.compare_overhead(&figure, "ms", &ours, &peer);
        let figure = format!("load balancer, {kind} connection: p99 | a bare forwarder");
        table.compare_overhead(&figure, "ms", &ours, &bare);
    }
    cluster.done();
    Ok(())
}

async fn run_rounds(client: Client, direct: SocketAddr) -> anyhow::Result<Vec<Round>> {
    let bare = forwarder::start(direct)?;
    let routes = [LOAD_BALANCER, direct, bare.address];
    let mut rounds = Vec::new();
    // The first round is a warm-up and is discarded.
    for round in 0..=ROUNDS {
        let found = Round {
            keep_alive: measure_keep_alive(&client, routes).await?,
            new_connection: measure_new_connections(&client, routes).await?,
        };
        eprintln!(
            "bench: round {round}: p99 in ms (load balancer, direct, bare forwarder): kept connection {:.3?}, new connection {:.3?}",
            found.keep_alive, found.new_connection
        );
        if round > 0 {
            rounds.push(found);
        }
    }
    Ok(rounds)
}

async fn measure_keep_alive(
    client: &Client,
    routes: [SocketAddr; ROUTES],
) -> anyhow::Result<[f64; ROUTES]> {
    let mut connections = [
        client.connect(routes[0]).await?,
        client.connect(routes[1]).await?,
        client.connect(routes[2]).await?,
    ];
    let mut took = [const { Vec::new() }; ROUTES];
    for iteration in 0..KEEP_ALIVE_REQUESTS {
        for route in route_order(iteration) {
            let started = Instant::now();
            get(&mut connections[route]).await?;
            took[route].push(started.elapsed().as_secs_f64() * 1000.0);
        }
    }
    Ok(took.map(p99))
}

async fn measure_new_connections(
    client: &Client,
    routes: [SocketAddr; ROUTES],
) -> anyhow::Result<[f64; ROUTES]> {
    let mut took = [const { Vec::new() }; ROUTES];
    for iteration in 0..NEW_CONNECTION_REQUESTS {
        for route in route_order(iteration) {
            let started = Instant::now();
            get(&mut client.connect(routes[route]).await?).await?;
            took[route].push(started.elapsed().as_secs_f64() * 1000.0);
        }
    }
    Ok(took.map(p99))
}

// Later requests benefit from warm caches, so each route follows each of the others equally often.
fn route_order(iteration: usize) -> [usize; ROUTES] {
    let mut routes = [0, 1, 2];
    routes.rotate_left(iteration % ROUTES);
    if (iteration / ROUTES) % 2 == 1 {
        routes.reverse();
    }
    routes
}

async fn get(connection: &mut HttpConnection) -> anyhow::Result<()> {
    let (code, _) = connection.get(REQUEST_PATH).await?;
    ensure!(code == 200, "unexpected HTTP status {code}");
    Ok(())
}

fn p99(mut of: Vec<f64>) -> f64 {
    of.sort_by(f64::total_cmp);
    let place = of.len() * 99 / 100;
    of.get(place).copied().unwrap_or(f64::NAN)
}
