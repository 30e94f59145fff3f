//! Tests one rollout that upgrades three control planes and two workers from Kubernetes 1.35 and
//! etcd 3.6 to 1.37 and 3.7, under API requests and with a Deployment that has a
//! PodDisruptionBudget.
//!
//! Preflight checks must report the use of features that the newer versions have removed, and an
//! API server that fails to start must be rolled back to its previous minor version.

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, Load};
use qemu_tests::put;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const SERVING: [&str; 3] = ["cp1", "cp2", "cp3"];
const ALL: [&str; 5] = ["cp1", "cp2", "cp3", "w1", "w2"];

/// Enables an API that only 1.35 has, and a feature gate that 1.37 has removed.
const REMOVED: &str = "extraArgs: {runtime-config: scheduling.k8s.io/v1alpha1=true, feature-gates: 'GenericWorkload=true,APIServerTracing=true'}, ";

/// An object of the removed API, and a node without the agent whose kubelet is too old for 1.37.
const IN_THE_WAY: &str = "
apiVersion: scheduling.k8s.io/v1alpha1
kind: Workload
metadata: {name: training}
spec: {podGroups: [{name: all, policy: {basic: {}}}]}
---
apiVersion: v1
kind: Node
metadata: {name: stock}
status: {nodeInfo: {kubeletVersion: v1.33.2}}
";

const WEB: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector: {matchLabels: {played: web}}
  template:
    metadata: {labels: {played: web}}
    spec: {containers: [{name: main, image: none}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 2, selector: {matchLabels: {played: web}}}
";

fn apply(cluster: &mut Cluster, objects: &str) -> anyhow::Result<String> {
    let file = cluster.home().join("objects.yaml");
    put(&file, objects)?;
    cluster.until_kubectl(&format!("apply -f {}", file.display()))?;
    Ok(file.display().to_string())
}

fn refused(cluster: &Cluster, args: &[&str], words: &[&str]) -> anyhow::Result<()> {
    let ran = cluster.machinectl_ends(args, 120)?;
    let missing: Vec<_> = words
        .iter()
        .filter(|words| !ran.stderr.contains(**words))
        .collect();
    ensure!(
        ran.code != 0 && missing.is_empty(),
        "expected a failure that contains {missing:?}: {}",
        ran.stderr
    );
    Ok(())
}

fn made(
    story: &str,
    serving: &[&str],
    working: &[&str],
    more: &str,
) -> anyhow::Result<(Cluster, String)> {
    let all = [serving, working].concat();
    let mut cluster = Cluster::with_workers(story, DOUBLE, serving, working)?;
    cluster.with_slots(&all)?;
    let release = cluster.with_old_minors(&all)?;
    cluster.say("cluster", more)?;
    cluster.power_on(&all)?;
    cluster.enrol(&all)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 400)?;
    Ok((cluster, release))
}

/// Returns the lowest and the highest minor version of the API servers, and the highest minor
/// version of the kubelets.
fn minors(cluster: &mut Cluster) -> anyhow::Result<(u16, u16, u16)> {
    let minor = |version: &str| version.split('.').nth(1)?.parse::<u16>().ok();
    // Read the kubelets first: the API server versions that are read later can only be newer.
    let kubelets = cluster
        .until_kubectl("get nodes -o jsonpath={.items[*].status.nodeInfo.kubeletVersion}")?;
    let kubelet = kubelets
        .split(' ')
        .filter_map(minor)
        .max()
        .context("no node reports a kubelet version")?;
    let mut servers = Vec::new();
    for name in SERVING {
        let server = format!("--server=https://{}:6443", cluster.node(name)?.address);
        let deadline = qemu_tests::Deadline::new(60, "an API server's version");
        let ran = cluster.kubectl(
            &[&server, "--request-timeout=1s", "get", "--raw", "/version"],
            &deadline,
        )?;
        let said = serde_json::from_str::<serde_json::Value>(&ran.stdout).ok();
        servers.extend(said.and_then(|said| minor(said["gitVersion"].as_str()?)));
    }
    let (lowest, highest) = servers
        .iter()
        .min()
        .zip(servers.iter().max())
        .context("no API server responds")?;
    Ok((*lowest, *highest, kubelet))
}

fn web_is_ready(cluster: &mut Cluster) -> anyhow::Result<usize> {
    let pods: serde_json::Value =
        serde_json::from_str(&cluster.until_kubectl("get pods -l played=web -o json")?)?;
    let pods = pods["items"].as_array().into_iter().flatten();
    Ok(pods
        .filter(|pod| {
            pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
        })
        .count())
}

#[test]
fn two_minors_of_kubernetes_and_one_of_etcd_are_crossed_by_one_order() -> anyhow::Result<()> {
    let (mut cluster, release) = made("netns-minors", &SERVING, &ALL[3..], "")?;
    apply(&mut cluster, WEB)?;
    cluster.until_kubectl("wait --for=jsonpath={.status.readyReplicas}=3 deployment/web")?;
    ensure!(
        minors(&mut cluster)? == (35, 35, 35),
        "the cluster did not start on Kubernetes 1.35"
    );

    let load = Load::begin(&cluster, 3000);
    let order = [
        "rollout",
        "start",
        &release,
        "--kubernetes",
        "v1.37",
        "--etcd",
        "3.7",
        "--max-unavailable",
        "2",
    ];
    cluster.machinectl(&order, 120)?;
    let (mut last, mut fewest, deadline) = (
        String::new(),
        3,
        qemu_tests::Deadline::new(2700, "the rollout to finish"),
    );
    while !last.ends_with("; done") {
        deadline.left().with_context(|| last.clone())?;
        cluster.turns_on_what_restarts()?;
        let (lowest, highest, kubelet) = minors(&mut cluster)?;
        ensure!(
            highest - lowest <= 1 && kubelet <= lowest,
            "API servers {lowest} to {highest}, kubelet {kubelet}"
        );
        fewest = fewest.min(web_is_ready(&mut cluster)?);
        let said = cluster
            .ask(&["rollout", "status", "--request-timeout", "3s"], &deadline)?
            .stdout;
        if let Some(line) = said
            .lines()
            .find(|line| line.starts_with("rollout of"))
            .filter(|line| *line != last)
        {
            eprintln!("{line}");
            ensure!(!line.contains("; stopped"), "{said}");
            last = line.to_owned();
        }
    }
    load.none_was_lost()?;
    ensure!(fewest == 2, "the Deployment's lowest number of running pods was {fewest}, not 2");
    ensure!(
        last.contains("step 7 of 7, kubelet v1.37: 5 of 5 machines done"),
        "{last}"
    );
    ensure!(
        minors(&mut cluster)? == (37, 37, 37),
        "the cluster did not end on Kubernetes 1.37"
    );
    let etcd = cluster.machinectl(&["etcd", "status", "-o", "json", "-n", "cp1"], 60)?;
    ensure!(etcd.matches("\"3.7.").count() == 3, "{etcd}");
    let told = cluster.until_kubectl("get configmap kubeadm-config -n kube-system -o yaml")?;
    ensure!(told.contains("kubernetesVersion: v1.37."), "{told}");
    refused(
        &cluster,
        &["rollback", "-n", "cp2"],
        &["was upgraded to a new minor version since OS version 1.0.0 ran on this machine"],
    )?;
    refused(
        &cluster,
        &["rollout", "start", "--kubernetes", "v1.36"],
        &["minor versions cannot be downgraded"],
    )?;
    cluster.done();
    Ok(())
}

#[test]
fn what_a_minor_has_removed_is_named_and_an_api_server_that_does_not_start_goes_back()
-> anyhow::Result<()> {
    let more =
        format!("  apiServer: {{{REMOVED}timeoutForControlPlane: 1m}}\n  etcd: {{runAs: unit}}\n");
    let (mut cluster, release) = made("netns-minors-refused", &["cp1"], &["w1"], &more)?;
    let objects = apply(&mut cluster, IN_THE_WAY)?;
    refused(
        &cluster,
        &["rollout", "start", "--kubernetes", "v1.36"],
        &["cp1: the installed OS includes Kubernetes v1.35, but not v1.36"],
    )?;
    refused(
        &cluster,
        &["rollout", "start", &cluster.release("1.2.0", "owner")?],
        &["bundles Kubernetes v1.37, but this machine runs v1.35"],
    )?;
    let named = [
        "no feature gate APIServerTracing",
        "runtime-config refers to scheduling.k8s.io/v1alpha1",
        "cannot read workloads in scheduling.k8s.io/v1alpha1: delete default/training",
        "node stock runs kubelet v1.33",
    ];
    refused(
        &cluster,
        &["rollout", "start", &release, "--kubernetes", "v1.37"],
        &named,
    )?;
    cluster.until_kubectl(&format!("delete -f {objects}"))?;
    for name in ["cp1", "w1"] {
        cluster.machinectl(
            &[
                "apply-config",
                "-n",
                name,
                "-f",
                &cluster.change(name, REMOVED, "")?,
            ],
            120,
        )?;
    }

    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 400)?;
    cluster.machinectl(&["rollout", "start", &release], 120)?;
    cluster.rebooted("cp1", 300)?;
    cluster.rebooted("w1", 300)?;
    cluster.until_rollout(
        "newer minor versions; upgrade to them with: machinectl rollout start --etcd 3.7 --kubernetes v1.37",
        180,
    )?;
    let runs = |cluster: &mut Cluster| -> anyhow::Result<String> {
        Ok(cluster.until_kubectl("get --raw /version")?
            + &cluster.machinectl(&["etcd", "status", "-o", "json", "-n", "cp1"], 60)?)
    };
    let said = runs(&mut cluster)?;
    ensure!(
        said.contains("\"v1.35.") && said.contains("\"3.6."),
        "the OS upgrade changed a minor version: {said}"
    );
    let ahead = cluster.change(
        "cp1",
        "kubernetesVersion: v1.35",
        "kubernetesVersion: v1.36",
    )?;
    refused(
        &cluster,
        &["apply-config", "-n", "cp1", "-f", &ahead],
        &["rollout start --kubernetes v1.36"],
    )?;

    cluster.breaks("cp1", "/usr/lib/kubernetes/v1.36/kube-apiserver")?;
    cluster.cut_power("w1")?;
    cluster.machinectl(
        &["rollout", "start", "--kubernetes", "1.36", "--etcd", "3.7"],
        120,
    )?;
    cluster.until_rollout(
        "stopped: cp1: the minor version upgrade was rolled back to v1.35: kube-apiserver v1.36.",
        600,
    )?;
    let copies = cluster.machinectl(&["etcd", "backups", "-n", "cp1"], 60)?;
    ensure!(copies.contains("-cp1"), "{copies}");
    cluster.breaks("cp1", "")?;
    cluster.machinectl(&["rollout", "resume", "--retry"], 60)?;
    cluster.rebooted("cp1", 600)?;
    cluster.until_rollout("kubelet v1.36: 1 of 2 machines done; waiting", 180)?;
    cluster.power_on(&["w1"])?;
    cluster.rebooted("w1", 300)?;
    cluster.until_rollout("set cluster.kubernetesVersion to v1.36", 180)?;
    let said = runs(&mut cluster)?;
    ensure!(
        said.contains("\"v1.36.") && said.contains("\"3.7."),
        "{said}"
    );
    cluster.machinectl(&["apply-config", "-n", "cp1", "-f", &ahead], 120)?;
    cluster.done();
    Ok(())
}
