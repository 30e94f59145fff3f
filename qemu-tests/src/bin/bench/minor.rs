//! Benchmarks a Kubernetes minor version upgrade of five container machines under API requests,
//! against `kubeadm upgrade` with drains.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, ENDPOINT, Kubeadm};
use qemu_tests::put;
use serde_json::json;

use crate::client::Client;
use crate::effort::{Effort, Stopwatch};
use crate::join::{ALL, WORKERS, until_all_nodes_are_ready};
use crate::kubeadm::KubeadmCluster;
use crate::load::{Load, LoadStats};
use crate::settings::Settings;
use crate::table::Table;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Upgrades a new cluster of each kind in turn, for the configured number of rounds.
pub fn compare(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let mut rounds = Vec::new();
    for round in 1..=settings.rounds {
        let results = [measure_machined(settings)?, measure_kubeadm(settings)?];
        for (name, (effort, load)) in ["machined", "kubeadm"].iter().zip(&results) {
            let (failed, sent) = (load.failed, load.sent);
            eprintln!("bench: round {round}: {name}: {effort:.1?}, {failed} of {sent} failed");
        }
        rounds.push(results);
    }
    let columns = |of: fn(&(Effort, LoadStats)) -> f64| {
        [0, 1].map(|side| Vec::from_iter(rounds.iter().map(|round| of(&round[side]))))
    };
    let [ours, peer] = columns(|(effort, _)| effort.seconds);
    let figure = "minor version upgrade of five machines | kubeadm";
    table.compare(figure, "s", &ours, &peer, 0.7);
    let [ours, peer] = columns(|(effort, _)| effort.cpu_seconds);
    table.compare_without_target("the same: host CPU time", "s", &ours, &peer);
    let [ours, peer] = columns(|(_, load)| load.failed_requests());
    table.compare_worst("the same: requests failed", "", &ours, &peer, 0.0);
    Ok(())
}

fn measure_machined(settings: &Settings) -> anyhow::Result<(Effort, LoadStats)> {
    let (image, previous) = settings.previous_minor()?;
    let (old, new) = (version_in(&previous)?, version_in(&settings.kubernetes)?);
    let names = [&ALL[..], &WORKERS].concat();
    let mut cluster = Cluster::with_workers("bench-minor", &ALL, &WORKERS)?;
    cluster.use_image(&image);
    for name in &names {
        cluster.edit_config(name, &new, minor_of(&old))?;
    }
    cluster.power_on(&names)?;
    cluster.enrol(&names)?;
    cluster.bootstrap(ALL[0], 180)?;
    cluster.until_settled(&names)?;
    let versions = [old.as_str(), &new];
    let pause = "localhost/machined/embedded:1";
    let result = measure_upgrade(&mut cluster, versions, pause, |cluster| {
        let target = format!("--kubernetes={}", minor_of(&new));
        let args = ["rollout", "start", &target, "--wait"];
        cluster.machinectl(&args, 2400).map(drop)
    })?;
    cluster.done();
    Ok(result)
}

/// Follows Kubernetes' guide "Upgrading kubeadm clusters", one machine at a time.
fn measure_kubeadm(settings: &Settings) -> anyhow::Result<(Effort, LoadStats)> {
    let (image, previous) = settings.previous_minor()?;
    let (old, new) = (version_in(&previous)?, version_in(&settings.kubernetes)?);
    let names = [&ALL[..], &WORKERS].concat();
    let mut baseline = KubeadmCluster::prepare_with(&names, &image, &previous)?;
    let select_old_kubelet = format!(
        "printf '[Service]\\nEnvironment=KUBELET_PROGRAMS=/usr/lib/kubernetes/{}\\n' >{DROP_IN}
        systemctl daemon-reload",
        minor_of(&old)
    );
    for name in &names {
        baseline.machines.node(name)?.sh(&select_old_kubelet, 30)?;
    }
    baseline.create(&ALL, &WORKERS)?;
    let cluster = &mut baseline.machines;
    let pull = format!("kubeadm config images pull --kubernetes-version {new}");
    for name in &names {
        let node = cluster.node_ref(name)?;
        Kubeadm(node).copy_program(&settings.kubernetes)?;
        node.sh(&pull, 300)?;
    }
    let list = format!("kubeadm config images list --kubernetes-version {new} | grep /pause:");
    let pause = cluster.node(ALL[0])?.sh(&list, 30)?;
    let result = measure_upgrade(cluster, [&old, &new], pause.trim(), |cluster| {
        names
            .iter()
            .try_for_each(|name| upgrade_with_kubeadm(cluster, name, &new))
    })?;
    baseline.machines.done();
    Ok(result)
}

/// While this file exists, a machine without the agent runs the previous minor version's kubelet.
const DROP_IN: &str = "/etc/systemd/system/kubelet.service.d/previous.conf";

fn upgrade_with_kubeadm(cluster: &mut Cluster, name: &str, version: &str) -> anyhow::Result<()> {
    let command = if name == ALL[0] {
        format!("apply {version} --yes")
    } else {
        "node".to_owned()
    };
    // A rollout of Kubernetes does not upgrade etcd either. The preflight checks would wait a minute
    // for a Job, because the substitute pause image never exits.
    let options = "--etcd-upgrade=false --skip-phases=preflight";
    let upgrade = format!("kubeadm upgrade {command} {options}");
    cluster.node(name)?.sh(&upgrade, 900)?;
    cluster.until_kubectl(&format!("drain {name} --ignore-daemonsets"))?;
    let restart = format!("rm {DROP_IN}; systemctl daemon-reload; systemctl restart kubelet");
    cluster.node(name)?.sh(&restart, 120)?;
    let upgraded = format!("jsonpath={{.status.nodeInfo.kubeletVersion}}={version}");
    cluster.until_kubectl(&format!("wait node/{name} --for={upgraded}"))?;
    cluster.until_kubectl(&format!("uncordon {name}")).map(drop)
}

/// Times `upgrade` under requests, with a Deployment of `image` that has a PodDisruptionBudget.
fn measure_upgrade(
    cluster: &mut Cluster,
    [old, new]: [&str; 2],
    image: &str,
    upgrade: impl FnOnce(&mut Cluster) -> anyhow::Result<()>,
) -> anyhow::Result<(Effort, LoadStats)> {
    deploy_workload(cluster, image)?;
    until_version_runs(cluster, old)?;
    let client = Client::from_kubeconfig(&cluster.home().join("kubeconfig"))?;
    let endpoint = SocketAddr::new(ENDPOINT.parse()?, 6443);
    let load = Load::start(&client, endpoint, REQUEST_TIMEOUT);
    let stopwatch = Stopwatch::start()?;
    upgrade(cluster)?;
    until_version_runs(cluster, new)?;
    Ok((stopwatch.elapsed()?, load.finish()?))
}

fn deploy_workload(cluster: &mut Cluster, image: &str) -> anyhow::Result<()> {
    let (labels, metadata) = (json!({ "app": "web" }), json!({ "name": "web" }));
    let selector = json!({ "matchLabels": labels });
    let pod = json!({ "containers": [{ "name": "main", "image": image }] });
    let objects = json!({ "apiVersion": "v1", "kind": "List", "items": [
        { "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {
            "replicas": 2, "selector": selector,
            "template": { "metadata": { "labels": labels }, "spec": pod },
        }},
        { "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": metadata,
          "spec": { "minAvailable": 1, "selector": selector } },
    ]});
    let file = cluster.home().join("workload.json");
    put(&file, &objects.to_string())?;
    let apply = format!("apply -f {}", file.display());
    cluster.until_kubectl(&apply).map(drop)
}

/// Waits until all API servers and kubelets run `version`, and the Nodes and the workload are ready.
fn until_version_runs(cluster: &mut Cluster, version: &str) -> anyhow::Result<()> {
    let kubelet = format!("jsonpath={{.status.nodeInfo.kubeletVersion}}={version}");
    cluster.until_kubectl(&format!("wait nodes --all --for={kubelet}"))?;
    cluster.until_kubectl("wait deployment/web --for=jsonpath={.status.readyReplicas}=2")?;
    for name in ALL {
        let server = format!("--server=https://{}:6443", cluster.node(name)?.address);
        cluster.until_kubectl(&format!("{server} get --raw /readyz"))?;
        let found = cluster.until_kubectl(&format!("{server} get --raw /version"))?;
        ensure!(found.contains(version), "{name} runs {found}");
    }
    until_all_nodes_are_ready(cluster)
}

/// Returns the version of the Kubernetes binaries in a directory, such as `v1.37.4`.
fn version_in(programs: &Path) -> anyhow::Result<String> {
    let output = qemu_tests::run(&programs.join("kubeadm"), &["version", "-oshort"], &[], 30)?;
    let version = output.stdout.split_whitespace().next();
    Ok(version.context("kubeadm printed no version")?.to_owned())
}

fn minor_of(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _)| minor)
}
