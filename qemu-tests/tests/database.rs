//! A PostgreSQL database on three container control planes keeps every acknowledged commit through a
//! power cut, an OS upgrade, a Kubernetes upgrade and a rotation of all CAs. The add-ons are installed
//! with the manual's recipes.

#[path = "database/postgres.rs"]
mod postgres;
#[path = "database/rollout.rs"]
mod rollout;
#[path = "database/writer.rs"]
mod writer;

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::{
    ContainerCluster, Registry, TestDir, chart_recipe, enter_routed_network, manual_example, put,
    release, until,
};
use serde_json::{Value, json};

use crate::rollout::Observer;
use crate::writer::Writer;

const NODES: [&str; 3] = ["cp1", "cp2", "cp3"];
const CHARTS: [&str; 2] = ["metallb", "metrics-server"];

#[test]
fn database_loses_no_commit_in_a_power_cut_upgrades_and_a_rotation() -> anyhow::Result<()> {
    enter_routed_network(&[])?;
    let test_dir = TestDir::new("database")?;
    let (home, everywhere) = (test_dir.path(), (Ipv4Addr::UNSPECIFIED, 5000).into());
    let addons = [&CHARTS[..], &["cloudnative-pg"]].concat();
    let _registry = Registry::with_cluster_addons_at(everywhere, home, &addons)?;
    run_scenario(&ContainerCluster::create(
        home,
        &["--control-planes=3", "--uplink"],
    )?)?;
    test_dir.done();
    Ok(())
}

type Step = fn(&ContainerCluster) -> anyhow::Result<()>;

fn run_scenario(cluster: &ContainerCluster) -> anyhow::Result<()> {
    install_addons(cluster)?;
    let mut writer = Writer::create_table(cluster)?;
    let steps: [(&str, Step); 5] = [
        ("CloudNativePG's own switchover", postgres::switch_over),
        ("power cut of the primary", cut_power_of_primary),
        ("OS upgrade", upgrade_os),
        ("Kubernetes upgrade", upgrade_kubernetes),
        ("rotation of all CAs", rotate),
    ];
    let mut report = String::new();
    for (name, step) in steps {
        postgres::wait_until_healthy(cluster)?;
        let summary = writer
            .write_during(cluster, || step(cluster))
            .context(name)?;
        postgres::expect_rows(cluster, &writer.rows)?;
        report += &format!("result: {name}: {summary}\n");
        eprint!("{report}");
    }
    cluster.machinectl(&["diff", "--exit-code", "-f", &cluster.file()])?;
    Ok(())
}

fn edit_cluster_file(
    cluster: &ContainerCluster,
    edit: impl FnOnce(&mut Value),
) -> anyhow::Result<()> {
    let mut file = serde_saphyr::from_str(&std::fs::read_to_string(cluster.file())?)?;
    edit(&mut file);
    put(cluster.file().as_ref(), &serde_saphyr::to_string(&file)?)
}

fn apply(cluster: &ContainerCluster) -> anyhow::Result<()> {
    cluster
        .machinectl(&["apply", "--yes", "-f", &cluster.file()])
        .map(drop)
}

fn install_addons(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let [metallb, metrics] = CHARTS.map(|name| chart_recipe(cluster.home, name));
    let (metallb, metrics) = (metallb?, metrics?);
    let mirrors = json!({"registryMirrors": {"*": {"endpoints": ["http://192.0.2.1:5000"]}}});
    edit_cluster_file(cluster, |file| {
        let mirrors = json!({"machine": {"containerd": mirrors}});
        file["config"] = json!([
            file["config"],
            mirrors,
            metallb["config"],
            metrics["config"]
        ]);
        for (name, recipe) in CHARTS.into_iter().zip([&metallb, &metrics]) {
            file["charts"][name] = recipe["charts"][name].clone();
        }
    })?;
    apply(cluster)?;
    let pool = manual_example("kind: IPAddressPool")?;
    cluster.apply_objects(&pool.replace("192.0.2.", "198.51.100."))?;
    postgres::create(cluster)?;
    expect_node_metrics(cluster)?;
    postgres::wait_until_healthy(cluster)
}

fn expect_node_metrics(cluster: &ContainerCluster) -> anyhow::Result<()> {
    until(300, "metrics of all nodes", || {
        Ok(cluster.kube(&["top", "nodes"])?.matches("Mi ").count() == NODES.len())
    })
}

fn cut_power_of_primary(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let node = postgres::primary(cluster)?.node;
    // The power cut must interrupt a stream of commits.
    std::thread::sleep(Duration::from_secs(5));
    cluster.machinectl(&["cluster", "stop", "local", &node])?;
    until(600, "a failover", || {
        Ok(postgres::primary(cluster)?.node != node)
    })?;
    cluster.machinectl(&["cluster", "start", "local", &node])?;
    cluster.machinectl(&["status", "--wait"])?;
    postgres::wait_until_healthy(cluster)
}

/// Starts the rollout that the cluster file asks for, and disconnects.
fn start_rollout(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let output = cluster.failure_of(&[
        "apply",
        "--yes",
        "--rollout-timeout=1s",
        "-f",
        &cluster.file(),
    ])?;
    ensure!(
        output.contains("the rollout continues in the cluster"),
        "{output}"
    );
    Ok(())
}

fn upgrade_os(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let recipe: Value = serde_saphyr::from_str(&manual_example("waitFor:")?)?;
    let release = release("0.0.1")?;
    edit_cluster_file(cluster, |file| {
        file["rollout"] = recipe["rollout"].clone();
        file["release"] = json!({"version": "0.0.1", "file": release});
    })?;
    let mut observer = Observer::new(cluster)?;
    start_rollout(cluster)?;
    observer.until("the first reboot", |seen| !seen.rebooted.is_empty())?;
    // Otherwise the instance might recover before the machine has passed its health checks.
    postgres::fence(cluster, &[postgres::instance_on(&observer.rebooted[0])])?;
    observer.until("the gate to hold the rollout", |seen| {
        let names_database = seen.status["message"].to_string().contains("db");
        seen.rebooted.len() > 1 || (seen.status["state"] == "held" && names_database)
    })?;
    ensure!(
        observer.rebooted.len() == 1,
        "the gate did not hold: {}",
        observer.status
    );
    postgres::fence(cluster, &[])?;
    observer.until_each_machine_has_rebooted_once()
}

fn upgrade_kubernetes(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let count = |version| {
        anyhow::Ok(
            cluster
                .until_prints("get nodes", "cp1")?
                .matches(version)
                .count(),
        )
    };
    ensure!(count("v1.36.")? == NODES.len());
    edit_cluster_file(cluster, |file| {
        file["config"][0]["cluster"]["kubernetesVersion"] = "v1.37".into()
    })?;
    let observer = Observer::new(cluster)?;
    start_rollout(cluster)?;
    observer.until_each_machine_has_rebooted_once()?;
    apply(cluster)?;
    ensure!(count("v1.37.")? == NODES.len());
    Ok(())
}

fn rotate(cluster: &ContainerCluster) -> anyhow::Result<()> {
    let (folder, old_contexts) = (
        cluster.folder().display().to_string(),
        cluster.home.join("old"),
    );
    std::fs::create_dir(&old_contexts)?;
    std::fs::copy(
        cluster.home.join("contexts.yaml"),
        old_contexts.join("contexts.yaml"),
    )?;
    qemu_tests::machinectl(&old_contexts, &["status"], 60)?;
    cluster.machinectl(&["rotate", "start", &folder, "--now", "--wait"])?;

    qemu_tests::machinectl_fails(&old_contexts, &["status"], 60)?;
    let refusal = cluster.kube(&["get", "--raw", "/api", "--insecure-skip-tls-verify"]);
    let refusal = format!("{refusal:?}");
    ensure!(
        refusal.contains("must be logged in"),
        "the old kubeconfig is not refused: {refusal}"
    );
    cluster.renew_kubeconfig("cp1")?;
    // The manual asks for this restart, because metrics-server verifies kubelet's serving certificates.
    cluster.until_prints(
        "rollout restart -n kube-system deployment/metrics-server",
        "restarted",
    )?;
    cluster.kube(&["create", "service", "loadbalancer", "new", "--tcp=80"])?;
    cluster.until_prints("get service new", "198.51.100.24")?;
    expect_node_metrics(cluster)
}
