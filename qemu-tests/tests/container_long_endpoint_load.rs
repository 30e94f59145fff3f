//! Tests that load alone does not move the virtual IP. A failover breaks every connection to it.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::netns::Cluster;
use qemu_tests::put;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

const BURSTS: usize = 6;
const BURST: Duration = Duration::from_secs(20);
/// Long enough for the readiness check to return to its shortest timeout.
const PAUSE: Duration = Duration::from_secs(15);

/// The number of clients that list all `ConfigMap`s, 5 MB in total, again and again.
const CLIENTS: usize = 8;
/// The number of threads per CPU that only compute.
const BUSY_THREADS_PER_CPU: usize = 4;

#[test]
fn virtual_ip_stays_put_under_bursts_of_cpu_and_api_load() -> anyhow::Result<()> {
    let mut cluster = Cluster::with_virtual_ip("container-endpoint-load", &ALL)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 400)?;
    create_config_maps(&mut cluster)?;
    std::thread::sleep(PAUSE);

    let before = takeovers(&mut cluster)?;
    ensure!(before > 0, "keepalived's logs show no takeover at all");
    for burst in 1..=BURSTS {
        std::thread::sleep(PAUSE);
        let lists = overload(&cluster)?;
        eprintln!("burst {burst}: {lists} lists succeeded");
        ensure!(lists >= CLIENTS, "the clients caused no load");
        ensure!(
            takeovers(&mut cluster)? == before,
            "the virtual IP moved in burst {burst}"
        );
    }
    cluster.done();
    Ok(())
}

fn create_config_maps(cluster: &mut Cluster) -> anyhow::Result<()> {
    let text = "x".repeat(25_000);
    let config_map = |number| {
        format!(
            "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: load-{number}}}\ndata: {{text: {text}}}\n"
        )
    };
    let path = cluster.home().join("config-maps.yaml");
    put(&path, &(0..200).map(config_map).collect::<String>())?;
    let apply = format!("apply --server-side -f {}", path.display());
    cluster.until_kubectl(&apply).map(drop)
}

/// Returns how often any machine has taken the virtual IP.
fn takeovers(cluster: &mut Cluster) -> anyhow::Result<usize> {
    let mut count = 0;
    for name in ALL {
        let log = cluster.node(name)?.journal("keepalived")?;
        count += log.matches("Entering MASTER STATE").count();
    }
    Ok(count)
}

/// Saturates the CPUs and the API server behind the virtual IP for one burst. Returns the number of
/// successful requests.
fn overload(cluster: &Cluster) -> anyhow::Result<usize> {
    let end = Instant::now() + BURST;
    let busy_threads = BUSY_THREADS_PER_CPU * std::thread::available_parallelism()?.get();
    std::thread::scope(|scope| {
        for _ in 0..busy_threads {
            scope.spawn(|| while Instant::now() < end {});
        }
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            let mut list = cluster.operator_command("kubectl")?;
            list.env("KUBECONFIG", cluster.home().join("kubeconfig"))
                .args([
                    "--request-timeout=60s",
                    "get",
                    "--raw",
                    "/api/v1/configmaps",
                ])
                .stdout(Stdio::null());
            clients.push(scope.spawn(move || repeat_until(&mut list, end)));
        }
        let counts = clients.into_iter().map(|client| client.join().ok());
        counts
            .map(|count| count.context("a client thread panicked")?)
            .sum()
    })
}

fn repeat_until(command: &mut Command, end: Instant) -> anyhow::Result<usize> {
    let mut successes = 0;
    while Instant::now() < end {
        successes += usize::from(command.status()?.success());
    }
    Ok(successes)
}
