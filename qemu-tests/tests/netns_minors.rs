//! Tests one rollout that upgrades three control planes and two workers from Kubernetes 1.35 and
//! etcd 3.6 to 1.37 and 3.7, under API requests and with a Deployment that has a
//! PodDisruptionBudget.
//!
//! Preflight checks must report the use of features that the newer versions have removed, and an
//! API server that fails to start must be rolled back to its previous minor version.

use anyhow::{Context, ensure};
use qemu_tests::netns::{Backend, Cluster, Load};
use qemu_tests::put;

const MOCK: Backend = Backend::Mock(env!("CARGO_BIN_EXE_node-double"));
const CONTROL_PLANES: [&str; 3] = ["cp1", "cp2", "cp3"];
const ALL: [&str; 5] = ["cp1", "cp2", "cp3", "w1", "w2"];

/// Enables an API that only 1.35 has, and a feature gate that 1.37 has removed.
const REMOVED_FEATURES: &str = "extraArgs: {runtime-config: scheduling.k8s.io/v1alpha1=true, \
                                feature-gates: 'GenericWorkload=true,APIServerTracing=true'}, ";

/// An object of the removed API, and a node without the agent whose kubelet is too old for 1.37.
const BLOCKING_OBJECTS: &str = "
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

/// A Deployment with one replica on each worker, and a PodDisruptionBudget with `minAvailable: 1`.
///
/// The rollout cordons both workers at once, so a replacement pod stays Pending until a worker has
/// rebooted. The anti-affinity rule ensures that the first eviction completes one worker's drain.
/// If both replicas ran on the same worker, the budget would block that worker's second eviction.
const WEB: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {played: web}}
  template:
    metadata: {labels: {played: web}}
    spec:
      containers: [{name: main, image: none}]
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {played: web}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 1, selector: {matchLabels: {played: web}}}
";

fn apply(cluster: &mut Cluster, objects: &str) -> anyhow::Result<String> {
    let file = cluster.home().join("objects.yaml");
    put(&file, objects)?;
    cluster.until_kubectl(&format!("apply -f {}", file.display()))?;
    Ok(file.display().to_string())
}

fn expect_refusal(cluster: &Cluster, args: &[&str], expected: &[&str]) -> anyhow::Result<()> {
    let result = cluster.machinectl_output(args, 120)?;
    let missing: Vec<_> = expected
        .iter()
        .filter(|expected| !result.stderr.contains(**expected))
        .collect();
    ensure!(
        result.code != 0 && missing.is_empty(),
        "expected a failure that contains {missing:?}: {}",
        result.stderr
    );
    Ok(())
}

fn create_cluster(
    name: &str,
    control_planes: &[&str],
    workers: &[&str],
    settings: &str,
) -> anyhow::Result<(Cluster, String)> {
    let all = [control_planes, workers].concat();
    let mut cluster = Cluster::with_workers(name, MOCK, control_planes, workers)?;
    cluster.with_slots(&all)?;
    let release = cluster.with_old_minors(&all, &["v1.36", "v1.35"], &["v3.6"])?;
    cluster.add_to_configs("cluster", settings)?;
    cluster.power_on(&all)?;
    cluster.enrol(&all)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 400)?;
    Ok((cluster, release))
}

/// Returns the lowest and the highest minor version of the API servers, and the highest minor
/// version of the kubelets.
fn minor_versions(cluster: &mut Cluster) -> anyhow::Result<(u16, u16, u16)> {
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
    for name in CONTROL_PLANES {
        let server = format!("--server=https://{}:6443", cluster.node(name)?.address);
        let deadline = qemu_tests::Deadline::new(60, "an API server's version");
        let result = cluster.kubectl(
            &[&server, "--request-timeout=1s", "get", "--raw", "/version"],
            &deadline,
        )?;
        let output = serde_json::from_str::<serde_json::Value>(&result.stdout).ok();
        servers.extend(output.and_then(|output| minor(output["gitVersion"].as_str()?)));
    }
    let (lowest, highest) = servers
        .iter()
        .min()
        .zip(servers.iter().max())
        .context("no API server responds")?;
    Ok((*lowest, *highest, kubelet))
}

fn running_web_pods(cluster: &mut Cluster) -> anyhow::Result<usize> {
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
fn one_rollout_upgrades_kubernetes_by_two_minor_versions_and_etcd_by_one() -> anyhow::Result<()> {
    let (mut cluster, release) = create_cluster("netns-minors", &CONTROL_PLANES, &ALL[3..], "")?;
    apply(&mut cluster, WEB)?;
    cluster.until_kubectl("wait --for=jsonpath={.status.readyReplicas}=2 deployment/web")?;
    ensure!(
        minor_versions(&mut cluster)? == (35, 35, 35),
        "the cluster did not start on Kubernetes 1.35"
    );

    let load = Load::start(&cluster, 3000);
    let args = [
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
    cluster.machinectl(&args, 120)?;
    let (mut last, mut fewest, deadline) = (
        String::new(),
        2,
        qemu_tests::Deadline::new(2700, "the rollout to finish"),
    );
    while !last.ends_with("; done") {
        deadline.left().with_context(|| last.clone())?;
        cluster.complete_pending_reboots()?;
        let (lowest, highest, kubelet) = minor_versions(&mut cluster)?;
        ensure!(
            highest - lowest <= 1 && kubelet <= lowest,
            "API servers {lowest} to {highest}, kubelet {kubelet}"
        );
        fewest = fewest.min(running_web_pods(&mut cluster)?);
        let output = cluster
            .machinectl_quietly(&["rollout", "status", "--request-timeout", "3s"], &deadline)?
            .stdout;
        if let Some(line) = output
            .lines()
            .find(|line| line.starts_with("rollout of"))
            .filter(|line| *line != last)
        {
            eprintln!("{line}");
            ensure!(!line.contains("; stopped"), "{output}");
            last = line.to_owned();
        }
    }
    load.ensure_no_failures()?;
    ensure!(
        fewest == 1,
        "the Deployment's lowest number of running pods was {fewest}, not 1"
    );
    ensure!(
        last.contains("step 7 of 7, kubelet v1.37: 5 of 5 machines done"),
        "{last}"
    );
    ensure!(
        minor_versions(&mut cluster)? == (37, 37, 37),
        "the cluster did not end on Kubernetes 1.37"
    );
    let etcd = cluster.machinectl(&["etcd", "status", "-o", "json", "-n", "cp1"], 60)?;
    ensure!(etcd.matches("\"3.7.").count() == 3, "{etcd}");
    let kubeadm_config =
        cluster.until_kubectl("get configmap kubeadm-config -n kube-system -o yaml")?;
    ensure!(
        kubeadm_config.contains("kubernetesVersion: v1.37."),
        "{kubeadm_config}"
    );
    expect_refusal(
        &cluster,
        &["rollback", "-n", "cp2"],
        &["was upgraded to a new minor version since OS version 1.0.0 ran on this machine"],
    )?;
    expect_refusal(
        &cluster,
        &["rollout", "start", "--kubernetes", "v1.36"],
        &["minor versions cannot be downgraded"],
    )?;
    cluster.done();
    Ok(())
}

#[test]
fn minor_upgrade_reports_removed_apis_and_rolls_back_a_failing_api_server() -> anyhow::Result<()> {
    let settings = format!(
        "  apiServer: {{{REMOVED_FEATURES}timeoutForControlPlane: 1m}}\n  etcd: {{runAs: unit}}\n"
    );
    let (mut cluster, release) =
        create_cluster("netns-minors-refused", &["cp1"], &["w1"], &settings)?;
    let objects = apply(&mut cluster, BLOCKING_OBJECTS)?;
    expect_refusal(
        &cluster,
        &["rollout", "start", "--kubernetes", "v1.36"],
        &["cp1: the installed OS includes Kubernetes v1.35, but not v1.36"],
    )?;
    expect_refusal(
        &cluster,
        &["rollout", "start", &cluster.release("1.2.0", "owner")?],
        &["bundles Kubernetes v1.37, but this machine runs v1.35"],
    )?;
    let problems = [
        "no feature gate APIServerTracing",
        "runtime-config refers to scheduling.k8s.io/v1alpha1",
        "cannot read workloads in scheduling.k8s.io/v1alpha1: delete default/training",
        "node stock runs kubelet v1.33",
    ];
    expect_refusal(
        &cluster,
        &["rollout", "start", &release, "--kubernetes", "v1.37"],
        &problems,
    )?;
    cluster.until_kubectl(&format!("delete -f {objects}"))?;
    for name in ["cp1", "w1"] {
        cluster.machinectl(
            &[
                "apply-config",
                "-n",
                name,
                "-f",
                &cluster.edit_config(name, REMOVED_FEATURES, "")?,
            ],
            120,
        )?;
    }

    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 400)?;
    cluster.machinectl(&["rollout", "start", &release], 120)?;
    cluster.complete_reboot("cp1", 300)?;
    cluster.complete_reboot("w1", 300)?;
    cluster.until_rollout(
        "newer minor versions; upgrade to them with: machinectl rollout start --etcd 3.7 \
         --kubernetes v1.37",
        180,
    )?;
    let versions = |cluster: &mut Cluster| -> anyhow::Result<String> {
        Ok(cluster.until_kubectl("get --raw /version")?
            + &cluster.machinectl(&["etcd", "status", "-o", "json", "-n", "cp1"], 60)?)
    };
    let output = versions(&mut cluster)?;
    ensure!(
        output.contains("\"v1.35.") && output.contains("\"3.6."),
        "the OS upgrade changed a minor version: {output}"
    );
    let ahead = cluster.edit_config(
        "cp1",
        "kubernetesVersion: v1.35",
        "kubernetesVersion: v1.36",
    )?;
    expect_refusal(
        &cluster,
        &["apply-config", "-n", "cp1", "-f", &ahead],
        &["rollout start --kubernetes v1.36"],
    )?;

    cluster.set_failing_binary("cp1", "/usr/lib/kubernetes/v1.36/kube-apiserver")?;
    cluster.cut_power("w1")?;
    cluster.machinectl(
        &["rollout", "start", "--kubernetes", "1.36", "--etcd", "3.7"],
        120,
    )?;
    cluster.until_rollout(
        "stopped: cp1: the minor version upgrade was rolled back to v1.35: kube-apiserver v1.36.",
        600,
    )?;
    let backups = cluster.machinectl(&["etcd", "backups", "-n", "cp1"], 60)?;
    ensure!(backups.contains("-cp1"), "{backups}");
    cluster.set_failing_binary("cp1", "")?;
    cluster.machinectl(&["rollout", "resume", "--retry"], 60)?;
    cluster.complete_reboot("cp1", 600)?;
    cluster.until_rollout("kubelet v1.36: 1 of 2 machines done; waiting", 180)?;
    cluster.power_on(&["w1"])?;
    cluster.complete_reboot("w1", 300)?;
    cluster.until_rollout("set cluster.kubernetesVersion to v1.36", 180)?;
    let output = versions(&mut cluster)?;
    ensure!(
        output.contains("\"v1.36.") && output.contains("\"3.7."),
        "{output}"
    );
    cluster.machinectl(&["apply-config", "-n", "cp1", "-f", &ahead], 120)?;
    cluster.done();
    Ok(())
}

#[test]
fn one_edit_of_the_cluster_file_takes_a_release_with_a_minor_version() -> anyhow::Result<()> {
    let all = ["cp1", "w1"];
    let mut cluster = Cluster::with_workers("netns-minors-file", MOCK, &all[..1], &all[1..])?;
    cluster.with_slots(&all)?;
    let release = cluster.with_old_minors(&all, &["v1.36"], &[])?;
    let repo = cluster.repository_from_configs()?;
    cluster.power_on(&all)?;
    repo.expect("apply --bootstrap --yes", 0, 400)?;

    repo.edit("kubernetesVersion: v1.36", "kubernetesVersion: v1.37")?;
    repo.edit(
        "\nconfig:\n",
        &format!("\nrelease: {{version: 1.1.0, file: '{release}'}}\nconfig:\n"),
    )?;
    let output = repo.run_while("apply --yes", 1200, |_| {
        cluster.complete_pending_reboots().map(|()| true)
    })?;
    ensure!(output.code == 0, "apply exited with {}", output.code);
    let diff = repo.diff()?;
    ensure!(diff["differs"] == false, "{diff}");
    // Each config has changed once, after the rollout.
    for machine in diff["machines"]
        .as_array()
        .context("diff lists no machines")?
    {
        let state = format!(
            "{} {} {}",
            machine["version"], machine["kubernetes"], machine["generation"]
        );
        ensure!(state == r#""1.1.0" "v1.37" 2"#, "{machine}");
    }
    cluster.done();
    Ok(())
}

#[test]
fn worker_reboots_once_for_a_release_and_a_minor_version_and_rolls_both_back() -> anyhow::Result<()>
{
    let all = ["cp1", "w1"];
    let mut cluster = Cluster::with_workers("netns-minors-once", MOCK, &all[..1], &all[1..])?;
    cluster.with_slots(&all)?;
    let release = cluster.with_old_minors(&all, &["v1.36"], &[])?;
    cluster.power_on(&all)?;
    cluster.enrol(&all)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.machinectl(&["status", "--wait", "--timeout", "10h"], 400)?;
    let kubelet = |cluster: &mut Cluster, minor: &str| {
        cluster.machinectl(&["status", "-n", "w1", "--wait", "--timeout", "10h"], 300)?;
        let found =
            cluster.until_kubectl("get node w1 -o jsonpath={.status.nodeInfo.kubeletVersion}")?;
        ensure!(
            found.starts_with(minor),
            "w1 runs kubelet {found}, not {minor}"
        );
        Ok(())
    };

    cluster.set_other_version_boots("w1", false)?;
    cluster.machinectl(
        &["rollout", "start", &release, "--kubernetes", "v1.37"],
        120,
    )?;
    cluster.complete_reboot("cp1", 300)?;
    cluster.until_rollout(
        "reboots after the control planes, into version 1.1.0 with kubelet v1.37",
        180,
    )?;
    cluster.complete_reboot("cp1", 900)?;
    cluster.complete_reboot("w1", 300)?;
    cluster.until_rollout("stopped: w1: the machine rolled back to version 1.0.0", 180)?;
    kubelet(&mut cluster, "v1.36.")?;

    cluster.set_other_version_boots("w1", true)?;
    cluster.machinectl(&["rollout", "resume", "--retry"], 60)?;
    cluster.complete_reboot("w1", 300)?;
    // A second reboot would leave the worker off, and the rollout unfinished.
    cluster.until_rollout("kubelet v1.37: 2 of 2 machines done; done", 180)?;
    kubelet(&mut cluster, "v1.37.")?;
    expect_refusal(
        &cluster,
        &["rollback", "-n", "w1"],
        &["was upgraded to a new minor version since OS version 1.0.0 ran on this machine"],
    )?;
    cluster.done();
    Ok(())
}
