//! A CloudNativePG database with one instance on each node.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use qemu_tests::{ContainerCluster, manual_example, until};
use serde_json::{Value, json};

use crate::{NODES, writer};

const QUERY: &str = "get clusters.postgresql.cnpg.io db --request-timeout=10s -o jsonpath=";

/// Installs the operator from upstream's manifest, and creates a database with one instance on a local
/// volume of each node.
pub(crate) fn create(cluster: &ContainerCluster) -> anyhow::Result<()> {
    cluster.apply_objects(&std::fs::read_to_string(
        cluster.home.join("cloudnative-pg.yaml"),
    )?)?;
    let standby = manual_example("name: cnpg-controller-manager")?;
    cluster.kube(&[
        "-n",
        "cnpg-system",
        "patch",
        "deployment/cnpg-controller-manager",
        "--patch",
        &standby,
    ])?;
    for node in NODES {
        cluster.shell(node, "mkdir -p /var/lib/database")?;
        let volume = include_str!("volume.yaml").replace("NODE", node);
        cluster.apply_objects(&volume.replace("CLAIM", &instance_on(node)))?;
    }
    let mut database: Value = serde_saphyr::from_str(&manual_example("postgresql.cnpg.io/v1")?)?;
    database["spec"]["postgresql"]["pg_hba"] = json!(["host app app all trust"]);
    database["spec"]["managed"]["services"]["additional"] = json!([{
        "selectorType": "rw",
        "serviceTemplate": {
            "metadata": {"name": "db-outside", "annotations": {"metallb.io/loadBalancerIPs": writer::ADDRESS}},
            "spec": {"type": "LoadBalancer"},
        },
    }]);
    cluster.apply_objects(&database.to_string())
}

/// Waits until the operator reports that all three instances are ready.
pub(crate) fn wait_until_healthy(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let query = format!("{QUERY}{{.status.readyInstances}},{{.status.phase}}");
    cluster
        .until_prints(&query, "3,Cluster in healthy state")
        .map(drop)
}

/// The database's primary instance.
#[derive(Debug)]
pub(crate) struct Primary {
    pub(crate) node: String,
    /// The time of the instance's promotion.
    pub(crate) since: jiff::Timestamp,
}

/// Returns the name of a node's instance. [`create`] gives the volume on `cpN` to `db-N`.
pub(crate) fn instance_on(node: &str) -> String {
    node.replace("cp", "db-")
}

/// Reads the primary from the database's status.
pub(crate) fn primary(cluster: &ContainerCluster) -> anyhow::Result<Primary> {
    let query = format!("{QUERY}{{.status.currentPrimary}},{{.status.currentPrimaryTimestamp}}");
    let fields = cluster.kube(&query.split(' ').collect::<Vec<_>>())?;
    let (instance, since) = fields
        .split_once(',')
        .context("the database has no primary")?;
    Ok(Primary {
        node: instance.replace("db-", "cp"),
        since: since.parse()?,
    })
}

/// Makes the operator move the primary without the OS, by cordoning the primary's node.
pub(crate) fn switch_over(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let node = primary(cluster)?.node;
    cluster.kube(&["cordon", &node])?;
    until(300, "a switchover", || Ok(primary(cluster)?.node != node))?;
    cluster.kube(&["uncordon", &node])?;
    wait_until_healthy(cluster)
}

/// Keeps PostgreSQL stopped in these instances, and lets PostgreSQL run in all others.
pub(crate) fn fence(cluster: &ContainerCluster, instances: &[String]) -> anyhow::Result<()> {
    let command = format!(
        "annotate --overwrite clusters.postgresql.cnpg.io db cnpg.io/fencedInstances={}",
        json!(instances)
    );
    cluster.until_prints(&command, "annotated").map(drop)
}

/// Checks that all three instances have these rows.
pub(crate) fn expect_rows(cluster: &ContainerCluster, rows: &BTreeSet<i64>) -> anyhow::Result<()> {
    ensure!(!rows.is_empty(), "no row has been acknowledged");
    let ids = rows
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",");
    let select = format!(
        "SELECT count(*) FROM unnest('{{{ids}}}'::bigint[]) id WHERE id NOT IN (SELECT id FROM rows)"
    );
    for pod in NODES.map(instance_on) {
        until(
            300,
            &format!("{pod} to have {} acknowledged rows", rows.len()),
            || {
                let query = [
                    "exec", &pod, "-c", "postgres", "--", "psql", "app", "-Atc", &select,
                ];
                let (kubeconfig, deadline) =
                    (cluster.kubeconfig(), qemu_tests::Deadline::new(60, "psql"));
                let output = qemu_tests::run_quietly(
                    "kubectl".as_ref(),
                    &query,
                    &[("KUBECONFIG", &kubeconfig)],
                    &deadline,
                )?;
                ensure!(output.stdout.trim() == "0", "{pod} lacks rows: {output:?}");
                Ok(true)
            },
        )?;
    }
    Ok(())
}
