//! Tests three control planes and a worker as containers: reboots under requests, a replaced
//! machine, and an OS rollout.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use qemu_tests::{ContainerCluster, TestDir, ensure_pod_resolves_names, release};

const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

#[test]
fn ha_cluster_reboots_and_upgrades_without_a_failed_api_request() -> anyhow::Result<()> {
    let test_dir = TestDir::new("container-ha")?;
    let cluster =
        ContainerCluster::create(test_dir.path(), &["--control-planes=3", "--workers=1"])?;
    ensure_pod_resolves_names(cluster.home, &cluster.kubeconfig())?;
    cluster.machinectl(&["diff", "-f", &cluster.file()])?;

    without_failed_requests(&cluster, || {
        cluster.machinectl(&["reboot", "-n", "cp1,cp2,cp3", "--wait"])
    })?;
    for machine in ["cp1", "cp2", "cp3"] {
        ensure!(
            cluster
                .console(machine)?
                .matches("the machine is rebooting")
                .count()
                == 1
        );
    }

    cluster.machinectl(&["cluster", "stop", "local", "cp2"])?;
    cluster.machinectl(&["cluster", "start", "local", "cp2", "--wipe"])?;
    cluster.machinectl(&["status", "--wait"])?;

    let release = release("0.0.1")?;
    without_failed_requests(&cluster, || {
        cluster.machinectl(&["rollout", "start", &release, "--wait"])
    })?;
    let versions = cluster.machinectl(&["status", "-o", "json"])?;
    ensure!(
        versions.matches("\"running\": \"0.0.1\"").count() == 4,
        "{versions}"
    );

    cluster.destroy_without_leftovers()?;
    test_dir.done();
    Ok(())
}

/// Runs `work` while requests that each read from etcd go through the virtual IP.
fn without_failed_requests(
    cluster: &ContainerCluster,
    work: impl FnOnce() -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    let (request, done) = (cluster.api_client()?, AtomicBool::new(false));
    let results = std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut results = Vec::new();
            while !done.load(Ordering::SeqCst) {
                let result = request("/api/v1/namespaces/default", &[]);
                results
                    .push(result.map_err(|error| format!("{}: {error}", jiff::Timestamp::now())));
                std::thread::sleep(REQUEST_INTERVAL);
            }
            results
        });
        let worked = work();
        done.store(true, Ordering::SeqCst);
        worked.and(client.join().map_err(|_| anyhow!("the client panicked")))
    })?;
    let failures: Vec<_> = results
        .iter()
        .filter_map(|result| result.as_ref().err())
        .collect();
    eprintln!("{} of {} requests failed", failures.len(), results.len());
    ensure!(results.len() >= 50 && failures.is_empty(), "{failures:#?}");
    Ok(())
}
