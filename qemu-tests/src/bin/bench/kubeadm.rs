//! The baseline for the join benchmark: real kubeadm builds a three-node cluster on the same kind
//! of machines, one node at a time as its guide describes.

use std::path::Path;
use std::time::Duration;

use qemu_tests::netns::{AgentlessCluster, ENDPOINT, Kubeadm, Net};
use qemu_tests::{Deadline, run_quietly};
use serde_json::json;

use crate::effort::{Effort, Stopwatch};
use crate::join::ALL;
use crate::settings::Settings;

/// Measures from the start of `kubeadm init` until the last join has finished and all nodes are
/// Ready.
pub fn round(settings: &Settings) -> anyhow::Result<Effort> {
    let (bare, took) = cluster(settings)?;
    bare.done();
    Ok(took)
}

/// Like [`round`], but also returns the running machines.
pub fn cluster(settings: &Settings) -> anyhow::Result<(AgentlessCluster, Effort)> {
    let bare = AgentlessCluster::new("bench-kubeadm", &settings.double, &ALL)?;
    let machines = bare.nodes.iter().map(|node| Kubeadm::install(node, &[]));
    let machines = machines.collect::<Result<Vec<_>, _>>()?;
    let endpoint = format!("{ENDPOINT}:6443");
    let stopwatch = Stopwatch::start()?;
    for (kubeadm, node) in machines.into_iter().zip(&bare.nodes) {
        if node.name == ALL[0] {
            let args = "--upload-certs --skip-phases=preflight,addon/coredns";
            let config = json!({ "controlPlaneEndpoint": endpoint });
            kubeadm.init(args, config)?;
        } else {
            kubeadm.join(&endpoint, "controlplane")?;
        }
        let took = stopwatch.elapsed()?.seconds;
        eprintln!("bench: kubeadm finished on {} after {took:.1} s", node.name);
    }
    until_ready(&bare)?;
    let took = stopwatch.elapsed()?;
    Ok((bare, took))
}

fn until_ready(bare: &AgentlessCluster) -> anyhow::Result<()> {
    let deadline = Deadline::new(180, "kubeadm's nodes to be Ready");
    let kubeconfig = bare.nodes[0].path("/etc/kubernetes/admin.conf")?;
    let [nsenter, seat] = Net::operator_prefix();
    let args = [
        &seat,
        "kubectl",
        "get",
        "nodes",
        "-o",
        "jsonpath={.items[*].status.conditions[?(@.type==\"Ready\")].status}",
    ];
    let env = [("KUBECONFIG", kubeconfig.as_path())];
    loop {
        let output = run_quietly(Path::new(&nsenter), &args, &env, &deadline)?;
        let ready = output
            .stdout
            .split_whitespace()
            .filter(|word| *word == "True");
        if ready.count() == ALL.len() {
            return Ok(());
        }
        deadline.left()?;
        std::thread::sleep(Duration::from_millis(250));
    }
}
