//! A PostgreSQL database on three control planes keeps every acknowledged commit through an OS and
//! Kubernetes upgrade and a CA rotation. A separate branch of the scenario cuts the power of the primary.

use anyhow::ensure;
use qemu_tests::{RoutedCluster, RoutedNode, RoutedStage, Topology, release, until};
use serde_json::{Value, json};

use crate::network::{
    expect_outside_response, expect_policy_blocks, expect_response, start_server,
};
use crate::rollout::Observer;
use crate::writer::{self, write_during};
use crate::{database, manual};

const fn control_plane(name: &'static str, address: &'static str) -> RoutedNode {
    RoutedNode {
        name,
        role: "controlplane",
        address,
    }
}

const NODES: [RoutedNode; 3] = [
    control_plane("cp1", "192.0.2.11"),
    control_plane("cp2", "192.0.2.12"),
    control_plane("cp3", "192.0.2.13"),
];

static WITHOUT_ADDONS: Topology = Topology {
    nodes: &NODES,
    addons: &["busybox"],
    firmware: true,
};
static WITH_ADDONS: Topology = Topology {
    nodes: &NODES,
    addons: &[
        "busybox",
        "cloudnative-pg",
        "kube-network-policies",
        "metallb",
        "metrics-server",
    ],
    firmware: true,
};

const fn stage(
    name: &'static str,
    after: &'static RoutedStage,
    steps: fn(&mut RoutedCluster<'_>) -> anyhow::Result<()>,
) -> RoutedStage {
    RoutedStage {
        name,
        topology: &WITH_ADDONS,
        after: Some(after),
        steps,
    }
}

static CREATED: RoutedStage = RoutedStage {
    name: "database-1",
    topology: &WITHOUT_ADDONS,
    after: None,
    steps: create_cluster,
};
static INSTALLED: RoutedStage = stage("database-2", &CREATED, install_addons);
// Without KVM, one reboot takes half an hour, so no stage has two.
static FIRST_OS: RoutedStage = stage("database-4", &INSTALLED, start_upgrade);
static SECOND_OS: RoutedStage = stage("database-5", &FIRST_OS, |cluster| {
    database::fence(cluster, &[])?;
    follow_rollout(cluster, 1, 2, 1)
});
static THIRD_OS: RoutedStage = stage("database-6", &SECOND_OS, |cluster| {
    follow_rollout(cluster, 1, 3, 1)?;
    database::expect_all_rows(cluster, &NODES)
});
static CONTROLLERS: RoutedStage = stage("database-7", &THIRD_OS, |cluster| {
    follow_rollout(cluster, 3, 3, 0)
});
static FIRST_KUBELET: RoutedStage = stage("database-8", &CONTROLLERS, |cluster| {
    follow_rollout(cluster, 4, 1, 1)
});
static SECOND_KUBELET: RoutedStage = stage("database-9", &FIRST_KUBELET, |cluster| {
    follow_rollout(cluster, 4, 2, 1)
});
static UPGRADED: RoutedStage = stage("database-10", &SECOND_KUBELET, finish_upgrade);

#[test]
fn stage_01_three_control_planes_form_a_cluster() -> anyhow::Result<()> {
    CREATED.run_and_save()
}

#[test]
fn stage_02_recipes_give_a_database_with_an_outside_address() -> anyhow::Result<()> {
    INSTALLED.run_and_save()
}

#[test]
fn stage_03_power_cut_of_the_primary_loses_no_commit() -> anyhow::Result<()> {
    stage("database-3", &INSTALLED, cut_power_of_primary).run()
}

#[test]
fn stage_04_apply_upgrades_one_machine_and_the_gate_holds_the_next() -> anyhow::Result<()> {
    FIRST_OS.run_and_save()
}

#[test]
fn stage_05_os_upgrade_continues_when_the_gate_opens() -> anyhow::Result<()> {
    SECOND_OS.run_and_save()
}

#[test]
fn stage_06_os_upgrade_loses_no_commit() -> anyhow::Result<()> {
    THIRD_OS.run_and_save()
}

#[test]
fn stage_07_api_servers_and_controllers_are_upgraded() -> anyhow::Result<()> {
    CONTROLLERS.run_and_save()
}

#[test]
fn stage_08_first_kubelet_is_upgraded() -> anyhow::Result<()> {
    FIRST_KUBELET.run_and_save()
}

#[test]
fn stage_09_second_kubelet_is_upgraded() -> anyhow::Result<()> {
    SECOND_KUBELET.run_and_save()
}

#[test]
fn stage_10_kubernetes_upgrade_loses_no_commit() -> anyhow::Result<()> {
    UPGRADED.run_and_save()
}

#[test]
fn stage_11_addons_work_after_all_cas_are_rotated() -> anyhow::Result<()> {
    stage("database-11", &UPGRADED, rotate).run()
}

fn create_cluster(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let base = json!({
        // metrics-server's recipe would otherwise restart the kubelets in the next stage.
        "machine": {"kubelet": {"extraConfig": {"serverTLSBootstrap": true}}},
        "cluster": {
            "virtualIP": {"address": "192.0.2.10"},
            "kubernetesVersion": "v1.36",
            "allowSchedulingOnControlPlanes": true,
        },
    });
    let emulation = json!(manual::emulation_settings("ha-machine-config")?);
    cluster.write_cluster_file(&format!("config: [{base}, {emulation}]\n"))?;
    for node in NODES {
        cluster.add_machine(node.name)?;
    }
    cluster.apply_cluster_file(&["--bootstrap"])?;
    expect_kubelet_version(cluster, "v1.36.")
}

fn expect_kubelet_version(cluster: &RoutedCluster<'_>, version: &str) -> anyhow::Result<()> {
    let nodes = cluster.until_prints("get nodes", version)?;
    ensure!(nodes.matches(version).count() == NODES.len(), "{nodes}");
    Ok(())
}

fn install_addons(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    database::install_operator(cluster)?;
    for chart in ["metallb", "metrics-server", "kube-network-policies"] {
        manual::add_chart(cluster, chart)?;
    }
    cluster.apply_cluster_file(&[])?;
    database::create(cluster, &NODES)?;
    cluster.until_prints("-n metallb-system get deployment", "1/1")?;
    cluster.apply_objects(manual::example("kind: IPAddressPool")?)?;
    cluster.with_cluster_file(&["diff", "--exit-code"])?;
    expect_node_metrics(cluster)?;
    database::wait_until_healthy(cluster)?;
    writer::create_table(cluster)?;
    write_during(cluster, "installation", |_| Ok(()))?;
    database::expect_all_rows(cluster, &NODES)
}

fn expect_node_metrics(cluster: &RoutedCluster<'_>) -> anyhow::Result<()> {
    until(1200, "metrics of all nodes", || {
        Ok(cluster.kubectl("top nodes")?.matches("Mi ").count() == NODES.len())
    })
}

fn start_upgrade(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    let mut recipe: Value = serde_saphyr::from_str(manual::example("waitFor:")?)?;
    for (option, value) in manual::emulation_settings("rollout")? {
        recipe["rollout"][option] = value;
    }
    let release = release("0.0.1")?;
    cluster.edit_cluster_file(|file| {
        file["rollout"] = recipe["rollout"].take();
        file["release"] = json!({"version": "0.0.1", "file": release});
        file["config"][0]["cluster"]["kubernetesVersion"] = "v1.37".into();
    })?;
    write_during(cluster, "OS upgrade of the first machine", |cluster| {
        let mut observer = Observer::new(cluster)?;
        // The rollout takes several stages, so `apply` disconnects now and runs again at the end.
        let applied = format!(
            "{:?}",
            cluster.apply_cluster_file(&["--rollout-timeout=1s"])
        );
        ensure!(
            applied.contains("the rollout continues in the cluster"),
            "{applied}"
        );
        observer.until(cluster, "the first reboot", |seen| {
            !seen.rebooted.is_empty()
        })?;
        // Otherwise the instance might recover before the machine has passed its health checks.
        database::fence(cluster, &[database::instance_on(&observer.rebooted[0])])?;
        observer.until(cluster, "the gate to hold the rollout", |seen| {
            let names_database = seen.status["message"].to_string().contains("/db");
            seen.rebooted.len() > 1
                || (seen.has_completed(1, 1) && seen.status["state"] == "held" && names_database)
        })?;
        observer.poll(cluster)?;
        ensure!(
            observer.rebooted.len() == 1 && observer.status["state"] == "held",
            "the gate did not hold: {}",
            observer.status
        );
        Ok(())
    })
}

/// Follows the rollout until `machines` machines have completed a step, and checks how many have rebooted meanwhile.
fn follow_rollout(
    cluster: &mut RoutedCluster<'_>,
    step: u64,
    machines: u64,
    reboots: usize,
) -> anyhow::Result<()> {
    let description = format!("step {step} of the rollout on {machines} machines");
    let mut observer = Observer::new(cluster)?;
    write_during(cluster, &description, |cluster| {
        observer.until(cluster, &description, |seen| {
            seen.has_completed(step, machines)
        })
    })?;
    ensure!(
        observer.rebooted.len() == reboots,
        "expected {reboots} reboots, but saw {:?}",
        observer.rebooted
    );
    Ok(())
}

fn finish_upgrade(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    follow_rollout(cluster, 4, 3, 1)?;
    cluster.apply_cluster_file(&[])?;
    cluster.with_cluster_file(&["diff", "--exit-code"])?;
    expect_kubelet_version(cluster, "v1.37.")?;
    database::expect_all_rows(cluster, &NODES)
}

fn rotate(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    database::wait_until_healthy(cluster)?;
    write_during(cluster, "CA rotation", |cluster| {
        cluster
            .machinectl(&[
                "rotate",
                "start",
                &cluster.path(""),
                "--now",
                "--wait",
                "--timeout=3h",
            ])
            .map(drop)
    })?;
    let refusal = format!(
        "{:?}",
        cluster.kubectl("get --raw /api --insecure-skip-tls-verify")
    );
    ensure!(
        refusal.contains("must be logged in"),
        "the old kubeconfig is not refused: {refusal}"
    );
    cluster.write_kubeconfig()?;
    start_server(cluster, "client", "cp1", false)?;
    start_server(cluster, "new", "cp2", false)?;
    expect_response(cluster, "client", "new", "new")?;
    expect_load_balancer(cluster, "new")?;
    expect_policy_blocks(cluster, "client", "new")?;
    expect_node_metrics(cluster)?;
    database::expect_all_rows(cluster, &NODES)
}

fn expect_load_balancer(cluster: &RoutedCluster<'_>, server: &str) -> anyhow::Result<()> {
    cluster.until_prints(
        &format!(r#"patch service {server} -p {{"spec":{{"type":"LoadBalancer"}}}}"#),
        "patched",
    )?;
    let query = format!("get service {server} -o jsonpath={{.status.loadBalancer.ingress[0].ip}}");
    expect_outside_response(&cluster.until_prints(&query, "192.0.2.24")?, server)
}

fn cut_power_of_primary(cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
    database::wait_until_healthy(cluster)?;
    let node = database::wait_for_primary(cluster)?.node;
    write_during(cluster, "power cut of the primary", |cluster| {
        // The writer continues meanwhile, so that the power cut interrupts a stream of commits.
        std::thread::sleep(std::time::Duration::from_secs(60));
        cluster.cut_power(&node)?;
        until(1800, "a failover", || {
            Ok(database::primary(cluster)?.node != node)
        })
    })?;
    let survivors: Vec<_> = NODES
        .into_iter()
        .filter(|other| other.name != node)
        .collect();
    database::expect_all_rows(cluster, &survivors)?;
    write_during(cluster, "return of the former primary", |cluster| {
        cluster.power_on(&node)?;
        database::wait_until_healthy(cluster)
    })?;
    database::expect_all_rows(cluster, &NODES)
}
