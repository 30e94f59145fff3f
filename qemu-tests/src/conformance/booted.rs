//! Runs conformance tests on the cluster that the suite requires: two schedulable VMs, and a
//! registry with the suite's images.

use super::results::Results;
use super::run::{Target, parallelism_from_env, run};
use super::suite::{Suite, Test};
use crate::{
    Image, Machine, REGISTRY, Registry, Spec, TestDir, TwoNodes, emulated, kubectl, machinectl,
    ready_kubeconfig, wait_until_settled,
};

/// Boots a control plane and a worker from their images, and runs the tests on them. `test_name`
/// names the working directory.
pub fn on_booted(
    test_name: &str,
    [image, worker_image]: [&Image; 2],
    suite: &Suite,
    tests: &[Test],
    results: &Results,
) -> anyhow::Result<()> {
    let (parallelism, shop) = (parallelism_from_env()?, TestDir::new(test_name)?);
    let home = shop.path();
    let programs = suite.folder.display().to_string();
    let script = if image.architecture() == worker_image.architecture() {
        "conformance.sh"
    } else {
        "conformance-mixed.sh"
    };
    let registry = Registry::filled_by(home, script, &[&programs])?;
    let TwoNodes {
        documents,
        control_plane,
        worker,
    } = TwoNodes::generate(home, &machine_settings())?;
    let boot = |image: &Image, spec: Spec| {
        let spec = Spec {
            registry: Some(registry.port),
            ..spec
        };
        Machine::boot(image, &shop, &spec)
    };
    let machines = [boot(image, control_plane)?, boot(worker_image, worker)?];
    let enrol = |name: &str, machine: &Machine| {
        machine.console("machined: maintenance", 300)?;
        let node = format!("{name}={}", machine.api);
        let config = documents.join(format!("{name}.yaml")).display().to_string();
        machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
        machine.console(&format!("{name} is serving the machine API"), 120)?;
        anyhow::Ok(node)
    };
    let cp1 = enrol("cp1", &machines[0])?;
    machinectl(home, &["bootstrap", "-n", &cp1], 60)?;
    let w1 = enrol("w1", &machines[1])?;
    wait_until_settled(home, &cp1)?;
    wait_until_settled(home, &w1)?;
    let kubeconfig = ready_kubeconfig(home, &machines[0], &cp1)?;
    let ready = ["wait", "--for=condition=Ready", "node/w1", "--timeout=-1s"];
    kubectl(&kubeconfig, &ready, 330)?;
    let target = Target {
        name: "booted",
        kubeconfig,
        command_prefix: Vec::new(),
        runs_pods: true,
        parallelism,
    };
    run(suite, tests, &target, results)?;
    drop((machines, registry));
    shop.done();
    Ok(())
}

/// Returns the settings of both machines: a registry mirror for all images, and kubelet options.
fn machine_settings() -> String {
    // Tests wait four minutes of host time for a volume to change, and one minute on a busy
    // emulated kubelet takes longer than that. The garbage collector tests fill half of the nodes'
    // pod capacity and allow only 90 s for collection.
    let kubelet = if emulated() {
        "  kubelet: {extraConfig: {syncFrequency: 10s, maxPods: 30}}\n"
    } else {
        ""
    };
    format!(
        "{kubelet}  containerd:
    registryMirrors: {{\"*\": {{endpoints: [\"{REGISTRY}\"]}}}}
"
    )
}
