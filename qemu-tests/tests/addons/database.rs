//! A CloudNativePG database, and a client outside the cluster that records each acknowledged commit.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use qemu_tests::{Deadline, RoutedCluster, RoutedNode, emulated, kubectl, put, run_quietly, until};
use serde_json::{Value, json};

use crate::manual;

/// The primary's address, from the MetalLB pool in the manual.
const ADDRESS: &str = "192.0.2.245";

/// The file with the acknowledged rows of all stages so far.
const ACKNOWLEDGED: &str = "acknowledged-rows.json";

/// Installs the operator, and a database with one instance on a local volume of each node. The
/// first node gets the primary.
pub(crate) fn install(cluster: &mut RoutedCluster<'_>, nodes: &[RoutedNode]) -> anyhow::Result<()> {
    let mut operator = std::fs::read_to_string(cluster.home().join("cloudnative-pg.yaml"))?;
    if emulated() {
        operator = operator
            .replace("            cpu: 100m\n", "")
            .replace("- --leader-elect\n", "- --leader-elect=false\n")
            .replace("failureThreshold: 6\n", "failureThreshold: 60\n")
            .replace(
                "            scheme: HTTPS\n",
                "            scheme: HTTPS\n          timeoutSeconds: 30\n",
            );
    }
    cluster.apply_objects(&operator)?;
    for (number, RoutedNode { name, .. }) in (1..).zip(nodes) {
        cluster
            .machine(name)?
            .sh("mkdir -p /var/lib/database", 60)?;
        cluster.apply_objects(
            &include_str!("volume.yaml")
                .replace("NODE", name)
                .replace("CLAIM", &format!("db-{number}")),
        )?;
    }
    let mut database: Value = serde_saphyr::from_str(manual::example("postgresql.cnpg.io/v1")?)?;
    database["spec"]["instances"] = nodes.len().into();
    for (field, value) in manual::emulation_settings("database")? {
        database["spec"][field] = value;
    }
    // Without a password and TLS, a connection costs an emulated machine little time.
    database["spec"]["postgresql"]["pg_hba"] = json!(["host app app all trust"]);
    database["spec"]["managed"]["services"]["additional"] = json!([{
        "selectorType": "rw",
        "serviceTemplate": {
            "metadata": {"name": "db-outside", "annotations": {"metallb.io/loadBalancerIPs": ADDRESS}},
            "spec": {"type": "LoadBalancer"},
        },
    }]);
    cluster.until_prints("-n cnpg-system get deployment", "1/1")?;
    cluster.apply_objects(&database.to_string())?;
    wait_until_healthy(cluster)?;
    until(600, "the table to be created", || {
        execute("CREATE TABLE IF NOT EXISTS rows (id bigint PRIMARY KEY)")
    })?;
    put(&cluster.home().join(ACKNOWLEDGED), "[]")
}

fn wait_until_healthy(cluster: &RoutedCluster<'_>) -> anyhow::Result<()> {
    until(1800, "the database to be healthy", || {
        let phase =
            cluster.kubectl("get clusters.postgresql.cnpg.io db -o jsonpath={.status.phase}")?;
        Ok(phase == "Cluster in healthy state")
    })
}

/// Returns the node of the primary instance.
pub(crate) fn primary_node(cluster: &RoutedCluster<'_>) -> anyhow::Result<String> {
    let pod = cluster
        .kubectl("get clusters.postgresql.cnpg.io db -o jsonpath={.status.currentPrimary}")?;
    cluster.kubectl(&format!("get pod {pod} -o jsonpath={{.spec.nodeName}}"))
}

/// Runs a statement on a new connection, and returns whether the database acknowledged the commit.
fn execute(statement: &str) -> anyhow::Result<bool> {
    let url = format!("postgresql://app@{ADDRESS}/app?sslmode=disable&connect_timeout=20");
    let args = ["60", "psql", "--no-psqlrc", &url, "--command", statement];
    let output = run_quietly(
        Path::new("timeout"),
        &args,
        &[],
        &Deadline::quiet(120, "psql"),
    )?;
    // PostgreSQL warns if a commit has stopped waiting for the synchronous replica.
    Ok(output.code == 0 && output.stderr.is_empty())
}

/// Inserts a row every two seconds during `work`, and then until an insert succeeds. Reports the
/// longest time between commits, and checks that every instance has every acknowledged row.
pub(crate) fn write_during<'a>(
    cluster: &mut RoutedCluster<'a>,
    step: &str,
    work: impl FnOnce(&mut RoutedCluster<'a>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let file = cluster.home().join(ACKNOWLEDGED);
    let rows = serde_json::from_slice(&std::fs::read(&file)?)?;
    let mut writer = Writer {
        rows,
        last_commit: Instant::now(),
        longest_gap: Duration::ZERO,
    };
    until(600, "a commit before the step", || writer.insert())?;
    writer.longest_gap = Duration::ZERO;
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                writer.insert()?;
                std::thread::sleep(Duration::from_secs(2));
            }
            anyhow::Ok(())
        });
        let worked = work(cluster).and_then(|()| wait_until_healthy(cluster));
        done.store(true, Ordering::Relaxed);
        worked.and(writing.join().map_err(|_| anyhow!("the writer panicked"))?)
    })?;
    until(900, "a commit after the step", || writer.insert())?;
    let (count, seconds) = (writer.rows.len(), writer.longest_gap.as_secs());
    eprintln!("{step}: longest write outage {seconds} s, {count} acknowledged rows so far");
    put(&file, &serde_json::to_string(&writer.rows)?)?;
    expect_on_every_instance(cluster, &writer.rows)
}

struct Writer {
    rows: BTreeSet<i64>,
    last_commit: Instant,
    longest_gap: Duration,
}

impl Writer {
    fn insert(&mut self) -> anyhow::Result<bool> {
        // A number is never used again, because an insert that was not acknowledged may have been committed.
        let id = jiff::Timestamp::now().as_microsecond();
        let acknowledged = execute(&format!("INSERT INTO rows VALUES ({id})"))?;
        if acknowledged {
            self.rows.insert(id);
            self.longest_gap = self.longest_gap.max(self.last_commit.elapsed());
            self.last_commit = Instant::now();
        }
        Ok(acknowledged)
    }
}

fn expect_on_every_instance(
    cluster: &RoutedCluster<'_>,
    rows: &BTreeSet<i64>,
) -> anyhow::Result<()> {
    let pods = cluster.until_prints(
        "get clusters.postgresql.cnpg.io db -o jsonpath={.status.instanceNames[*]}",
        " db-",
    )?;
    for pod in pods.split(' ') {
        until(
            600,
            &format!("{pod} to have every acknowledged row"),
            || {
                let query = [
                    "exec",
                    pod,
                    "-c",
                    "postgres",
                    "--",
                    "psql",
                    "app",
                    "-Atc",
                    "SELECT json_agg(id) FROM rows",
                ];
                let stored = serde_json::from_str(&kubectl(&cluster.kubeconfig(), &query, 120)?)?;
                let missing: Vec<_> = rows.difference(&stored).collect();
                ensure!(missing.is_empty(), "{pod} lacks the rows {missing:?}");
                Ok(true)
            },
        )?;
    }
    Ok(())
}
