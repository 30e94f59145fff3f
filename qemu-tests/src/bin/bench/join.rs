//! Benchmarks forming a cluster of container machines: three control planes at once against one, and
//! five machines against kubeadm.

use anyhow::ensure;
use qemu_tests::netns::Cluster;
use serde_json::json;

use crate::effort::{Effort, Stopwatch};
use crate::kubeadm::KubeadmCluster;
use crate::settings::Settings;
use crate::table::Table;

pub const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];
pub const WORKERS: [&str; 2] = ["w1", "w2"];

/// Runs each variant in turn for the configured number of rounds.
pub fn compare(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let mut rounds = Vec::new();
    for round in 1..=settings.rounds {
        let efforts = [
            measure_machined(&ALL[..1], &[])?,
            measure_machined(&ALL, &[])?,
            measure_machined(&ALL, &WORKERS)?,
            measure_kubeadm(settings)?,
        ];
        eprintln!("bench: round {round}: one, three, five and kubeadm: {efforts:.1?}");
        rounds.push(efforts);
    }
    let column = |variant: usize, of: fn(&Effort) -> f64| -> Vec<_> {
        rounds.iter().map(|round| of(&round[variant])).collect()
    };
    for (figure, ours, baseline, target) in [
        (
            "three control planes at once: 3 voters and 3 Ready | one",
            1,
            0,
            2.5,
        ),
        (
            "five machines, until a pod resolves a name | kubeadm",
            2,
            3,
            0.3,
        ),
    ] {
        let [ours_seconds, baseline_seconds] =
            [ours, baseline].map(|variant| column(variant, |effort| effort.seconds));
        table.compare(figure, "s", &ours_seconds, &baseline_seconds, target);
        let [ours, baseline] =
            [ours, baseline].map(|variant| column(variant, |effort| effort.cpu_seconds));
        table.compare_without_target("the same: host CPU time", "s", &ours, &baseline);
    }
    Ok(())
}

/// Measures from just before the configs are sent until all control planes are etcd voters and Ready.
/// If the cluster has workers, the measurement also waits for a pod's DNS lookup.
fn measure_machined(control_planes: &[&str], workers: &[&str]) -> anyhow::Result<Effort> {
    let mut cluster = if workers.is_empty() {
        Cluster::new("bench-join", control_planes)?
    } else {
        Cluster::with_workers("bench-join", control_planes, workers)?
    };
    let names = [control_planes, workers].concat();
    cluster.power_on(&names)?;
    for name in &names {
        cluster.node(name)?.console("machined: maintenance", 60)?;
    }
    let stopwatch = Stopwatch::start()?;
    cluster.enrol(&names)?;
    if workers.is_empty() {
        cluster.bootstrap(names[0], 180)?;
        cluster.until_joined(control_planes, 180)?;
    } else {
        cluster.machinectl(&["bootstrap", "-n", &cluster.node_argument(names[0])?], 60)?;
        cluster.fetch_kubeconfig(names[0])?;
        until_pod_resolves_name(&mut cluster, "localhost/machined/embedded:1")?;
    }
    let took = stopwatch.elapsed()?;
    cluster.done();
    Ok(took)
}

fn measure_kubeadm(settings: &Settings) -> anyhow::Result<Effort> {
    let mut cluster = KubeadmCluster::prepare(settings, &[&ALL[..], &WORKERS].concat())?;
    let stopwatch = Stopwatch::start()?;
    cluster.create(&ALL, &WORKERS)?;
    until_pod_resolves_name(&mut cluster.machines, "registry.k8s.io/tools:1")?;
    let took = stopwatch.elapsed()?;
    cluster.machines.done();
    Ok(took)
}

/// Waits until a new pod has resolved a Service's name, and all Nodes and API servers are ready.
fn until_pod_resolves_name(cluster: &mut Cluster, image: &str) -> anyhow::Result<()> {
    let lookup = "until getent hosts kubernetes.default.svc.cluster.local.; do sleep 0.2; done";
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "lookup" },
        "spec": {
            "restartPolicy": "Never",
            "dnsConfig": { "options": [{ "name": "timeout", "value": "1" }] },
            "containers": [{
                "name": "main", "image": image, "imagePullPolicy": "IfNotPresent",
                "command": ["/usr/bin/sh", "-c", lookup],
                "volumeMounts": [{ "name": "usr", "mountPath": "/usr", "readOnly": true }],
            }],
            "volumes": [{ "name": "usr", "hostPath": { "path": "/usr" } }],
        },
    });
    let file = cluster.home().join("pod.json");
    qemu_tests::put(&file, &pod.to_string())?;
    cluster.until_kubectl(&format!("apply --validate=false -f {}", file.display()))?;
    cluster.until_kubectl("wait --for=jsonpath={.status.phase}=Succeeded pod/lookup")?;
    for name in ALL {
        let address = cluster.node(name)?.address.clone();
        cluster.until_kubectl(&format!(
            "--server=https://{address}:6443 get --raw /readyz"
        ))?;
    }
    until_all_nodes_are_ready(cluster)
}

/// Waits until the control planes and the workers are Ready.
pub fn until_all_nodes_are_ready(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.until(180, "all Nodes to be Ready", |cluster, deadline| {
        let ready = cluster.ready_nodes(deadline)?;
        ensure!(ready.len() == ALL.len() + WORKERS.len(), "{ready:?}");
        Ok(())
    })
}
