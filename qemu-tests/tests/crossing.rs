//! Tests minor version upgrades on container machines, from Kubernetes 1.35 and etcd 3.6 to 1.37 and
//! 3.7. The release 0.0.1 has all of these versions.
//!
//! Preflight checks must report the use of features that the newer versions have removed, and an
//! API server that fails to start must be rolled back to its previous minor version.

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, Load};
use qemu_tests::{put, release};

const CONTROL_PLANES: [&str; 3] = ["cp1", "cp2", "cp3"];
const ALL: [&str; 5] = ["cp1", "cp2", "cp3", "w1", "w2"];

const ROLLBACK_REFUSAL: &str =
    "was upgraded to a new minor version since OS version 0.0.0 ran on this machine";

/// Replaces the API server of Kubernetes 1.36 with a program that fails.
const BREAK_API_SERVER: &str = "cp -a /usr/lib/kubernetes/v1.36 /var/broken
    cp --remove-destination /usr/bin/false /var/broken/kube-apiserver
    mount --bind /var/broken /usr/lib/kubernetes/v1.36";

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
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: main, image: 'localhost/machined/embedded:1'}]
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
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

/// Creates powered-off machines whose configs have Kubernetes 1.35.
fn define_cluster(
    name: &str,
    control_planes: &[&str],
    workers: &[&str],
) -> anyhow::Result<Cluster> {
    let cluster = Cluster::with_workers(name, control_planes, workers)?;
    let newest = format!(
        "kubernetesVersion: {}",
        std::env::var("KUBERNETES_VERSION")?
    );
    for name in control_planes.iter().chain(workers) {
        cluster.edit_config(name, &newest, "kubernetesVersion: v1.35")?;
    }
    Ok(cluster)
}

fn start(cluster: &mut Cluster, names: &[&str]) -> anyhow::Result<()> {
    cluster.power_on(names)?;
    cluster.enrol(names)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_settled(names)
}

/// Checks that pods see the binaries of the machine's minor version, by the version that they log.
fn check_pods_run(cluster: &mut Cluster, version: &str) -> anyhow::Result<()> {
    for (selector, count) in [
        ("component=kube-controller-manager", CONTROL_PLANES.len()),
        ("component=kube-scheduler", CONTROL_PLANES.len()),
        ("k8s-app=kube-proxy", ALL.len()),
    ] {
        cluster.until(180, &format!("{selector} to run {version}"), |this, _| {
            let pods =
                this.until_kubectl(&format!("-n kube-system get pods -l {selector} -o name"))?;
            ensure!(pods.lines().count() == count, "the pods are {pods}");
            for pod in pods.lines() {
                let log = this.until_kubectl(&format!("-n kube-system logs {pod}"))?;
                ensure!(log.contains(version), "{pod} has not logged {version}");
            }
            Ok(())
        })?;
    }
    Ok(())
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
        serde_json::from_str(&cluster.until_kubectl("get pods -l app=web -o json")?)?;
    let pods = pods["items"].as_array().into_iter().flatten();
    Ok(pods
        .filter(|pod| {
            pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
        })
        .count())
}

#[test]
fn crossing_ha_upgrades_the_os_etcd_and_kubernetes_in_one_rollout() -> anyhow::Result<()> {
    let options = [&release("0.0.1")?, "--etcd", "3.7"];
    upgrade_ha_cluster("crossing-ha", &options, "step 7 of 7")
}

/// The machines start on the release's image, whose new etcd members use etcd 3.7.
#[test]
fn raising_ha_upgrades_only_kubernetes() -> anyhow::Result<()> {
    upgrade_ha_cluster("raising-ha", &[], "step 5 of 5")
}

/// Upgrades three control planes and two workers to Kubernetes 1.37, under API requests and with a
/// Deployment that has a PodDisruptionBudget.
fn upgrade_ha_cluster(name: &str, options: &[&str], last_step: &str) -> anyhow::Result<()> {
    let mut cluster = define_cluster(name, &CONTROL_PLANES, &ALL[3..])?;
    start(&mut cluster, &ALL)?;
    check_pods_run(&mut cluster, "v1.35.")?;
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
        "--kubernetes=v1.37",
        "--max-unavailable=2",
    ];
    cluster.machinectl(&[&args, options].concat(), 120)?;
    let (mut last, mut fewest, deadline) = (
        String::new(),
        2,
        qemu_tests::Deadline::new(2700, "the rollout to finish"),
    );
    while !last.ends_with("; done") {
        deadline.left().with_context(|| last.clone())?;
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
        last.contains(&format!("{last_step}, kubelet v1.37: 5 of 5 machines done")),
        "{last}"
    );
    ensure!(
        minor_versions(&mut cluster)? == (37, 37, 37),
        "the cluster did not end on Kubernetes 1.37"
    );
    check_pods_run(&mut cluster, "v1.37.")?;
    let etcd = cluster.machinectl(&["etcd", "status", "-o", "json", "-n", "cp1"], 60)?;
    ensure!(etcd.matches("\"3.7.").count() == 3, "{etcd}");
    let kubeadm_config =
        cluster.until_kubectl("get configmap kubeadm-config -n kube-system -o yaml")?;
    ensure!(
        kubeadm_config.contains("kubernetesVersion: v1.37."),
        "{kubeadm_config}"
    );
    if !options.is_empty() {
        expect_refusal(&cluster, &["rollback", "-n", "cp2"], &[ROLLBACK_REFUSAL])?;
    }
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
    let mut cluster = define_cluster("crossing-refused", &["cp1"], &["w1"])?;
    cluster.add_to_configs("cluster", &settings)?;
    cluster.trust_release_key()?;
    start(&mut cluster, &["cp1", "w1"])?;
    let release = release("0.0.1")?;
    let objects = apply(&mut cluster, BLOCKING_OBJECTS)?;
    expect_refusal(
        &cluster,
        &["rollout", "start", "--kubernetes", "v1.36"],
        &["cp1: the installed OS includes Kubernetes v1.35, but not v1.36"],
    )?;
    expect_refusal(
        &cluster,
        &["rollout", "start", &cluster.release("0.0.2", "owner")?],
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

    cluster.cut_power("w1")?;
    cluster.machinectl(
        &["rollout", "start", "--kubernetes", "1.36", "--etcd", "3.7"],
        120,
    )?;
    // The preflight checks have used the real program, and the rollout starts with etcd.
    cluster.node("cp1")?.sh(BREAK_API_SERVER, 60)?;
    cluster.until_rollout(
        "stopped: cp1: the minor version upgrade was rolled back to v1.35: kube-apiserver v1.36.",
        600,
    )?;
    let backups = cluster.machinectl(&["etcd", "backups", "-n", "cp1"], 60)?;
    ensure!(backups.contains("-cp1"), "{backups}");
    cluster
        .node("cp1")?
        .sh("umount --lazy /usr/lib/kubernetes/v1.36", 30)?;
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
    let mut cluster = define_cluster("crossing-file", &all[..1], &all[1..])?;
    let release = release("0.0.1")?;
    let repo = cluster.repository_from_configs()?;
    cluster.power_on(&all)?;
    repo.expect("apply --bootstrap --yes", 0, 400)?;

    repo.edit("kubernetesVersion: v1.35", "kubernetesVersion: v1.36")?;
    repo.edit(
        "\nconfig:\n",
        &format!("\nrelease: {{version: 0.0.1, file: '{release}'}}\nconfig:\n"),
    )?;
    repo.expect("apply --yes", 0, 1200)?;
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
        ensure!(state == r#""0.0.1" "v1.36" 2"#, "{machine}");
    }
    cluster.done();
    Ok(())
}

#[test]
fn worker_reboots_once_for_a_release_and_a_minor_version_and_rolls_both_back() -> anyhow::Result<()>
{
    let all = ["cp1", "w1"];
    let mut cluster = define_cluster("crossing-once", &all[..1], &all[1..])?;
    start(&mut cluster, &all)?;
    let release = release("0.0.1")?;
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

    cluster.machinectl(
        &["rollout", "start", &release, "--kubernetes", "v1.36"],
        120,
    )?;
    cluster.complete_reboot("cp1", 300)?;
    cluster.until_rollout(
        "reboots after the control planes, into version 0.0.1 with kubelet v1.36",
        180,
    )?;
    cluster.complete_reboot("cp1", 900)?;
    // The worker's three attempts to boot the new version end before its agent starts.
    cluster.complete_reboot("w1", 300)?;
    for _ in 0..3 {
        cluster.cut_power("w1")?;
        cluster.power_on(&["w1"])?;
    }
    cluster.until_rollout("stopped: w1: the machine rolled back to version 0.0.0", 180)?;
    kubelet(&mut cluster, "v1.35.")?;

    let reboots = cluster.node("w1")?.count_reboots();
    cluster.machinectl(&["rollout", "resume", "--retry"], 60)?;
    cluster.complete_reboot("w1", 300)?;
    cluster.until_rollout("kubelet v1.36: 2 of 2 machines done; done", 180)?;
    kubelet(&mut cluster, "v1.36.")?;
    let reboots = cluster.node("w1")?.count_reboots() - reboots;
    ensure!(reboots == 1, "w1 rebooted {reboots} times");
    expect_refusal(&cluster, &["rollback", "-n", "w1"], &[ROLLBACK_REFUSAL])?;
    cluster.done();
    Ok(())
}
