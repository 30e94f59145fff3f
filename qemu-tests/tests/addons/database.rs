//! A CloudNativePG database with one instance on each node.

use anyhow::{Context, ensure};
use qemu_tests::{RoutedCluster, RoutedNode, emulated, kubectl, until};
use serde_json::{Value, json};

use crate::{manual, writer};

const QUERY: &str = "get clusters.postgresql.cnpg.io db --request-timeout=60s -o jsonpath=";
const PRIMARY_FIELDS: &str = "{.status.currentPrimary},{.status.currentPrimaryTimestamp}";

/// Installs the operator from upstream's manifest.
pub(crate) fn install_operator(cluster: &RoutedCluster<'_>) -> anyhow::Result<()> {
    let mut operator = std::fs::read_to_string(cluster.home().join("cloudnative-pg.yaml"))?;
    if emulated() {
        operator = operator
            .replace("            cpu: 100m\n", "")
            .replace("- --leader-elect\n", "- --leader-elect=false\n")
            .replace("- name: OPERATOR_NAMESPACE\n", "- {name: STANDBY_TCP_USER_TIMEOUT, value: '60000'}\n        - name: OPERATOR_NAMESPACE\n")
            .replace("failureThreshold: 6\n", "failureThreshold: 60\n")
            .replace(
                "            scheme: HTTPS\n",
                "            scheme: HTTPS\n          timeoutSeconds: 30\n",
            );
    }
    cluster.apply_objects(&operator)
}

/// Creates a database with one instance on a local volume of each node. The first node gets the primary.
pub(crate) fn create(cluster: &mut RoutedCluster<'_>, nodes: &[RoutedNode]) -> anyhow::Result<()> {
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
    for (field, value) in manual::emulation_settings("database")? {
        database["spec"][field] = value;
    }
    database["spec"]["postgresql"]["parameters"] = manual::emulation_settings("postgresql")?.into();
    // Without a password and TLS, a connection costs an emulated machine little time.
    database["spec"]["postgresql"]["pg_hba"] = json!(["host app app all trust"]);
    database["spec"]["managed"]["services"]["additional"] = json!([{
        "selectorType": "rw",
        "serviceTemplate": {
            "metadata": {"name": "db-outside", "annotations": {"metallb.io/loadBalancerIPs": writer::ADDRESS}},
            "spec": {"type": "LoadBalancer"},
        },
    }]);
    cluster.until_prints("-n cnpg-system get deployment", "1/1")?;
    cluster.apply_objects(&database.to_string())
}

/// Waits until the operator reports that all three instances are ready.
pub(crate) fn wait_until_healthy(cluster: &RoutedCluster<'_>) -> anyhow::Result<()> {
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
pub(crate) fn primary(cluster: &RoutedCluster<'_>) -> anyhow::Result<Primary> {
    parse_primary(&cluster.kubectl(&format!("{QUERY}{PRIMARY_FIELDS}"))?)
}

/// Like [`primary`], but retries while the Kubernetes API is unavailable.
pub(crate) fn wait_for_primary(cluster: &RoutedCluster<'_>) -> anyhow::Result<Primary> {
    parse_primary(&cluster.until_prints(&format!("{QUERY}{PRIMARY_FIELDS}"), "db-")?)
}

fn parse_primary(fields: &str) -> anyhow::Result<Primary> {
    let (instance, since) = fields
        .split_once(',')
        .context("the database has no primary")?;
    Ok(Primary {
        node: instance.replace("db-", "cp"),
        since: since.parse()?,
    })
}

/// Keeps PostgreSQL stopped in these instances, and lets PostgreSQL run in all others.
pub(crate) fn fence(cluster: &RoutedCluster<'_>, instances: &[String]) -> anyhow::Result<()> {
    let command = format!(
        "annotate --overwrite clusters.postgresql.cnpg.io db cnpg.io/fencedInstances={}",
        json!(instances)
    );
    cluster.until_prints(&command, "annotated").map(drop)
}

/// Checks that the instances on these nodes have every row that was acknowledged in any stage so far.
pub(crate) fn expect_all_rows(
    cluster: &RoutedCluster<'_>,
    nodes: &[RoutedNode],
) -> anyhow::Result<()> {
    let rows = writer::acknowledged_rows(cluster)?;
    ensure!(!rows.is_empty(), "no row has been acknowledged");
    for node in nodes {
        let pod = &instance_on(node.name);
        until(
            1800,
            &format!("{pod} to have {} acknowledged rows", rows.len()),
            || {
                let select = "SELECT json_agg(id) FROM rows";
                let query = [
                    "exec", pod, "-c", "postgres", "--", "psql", "app", "-Atc", select,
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
