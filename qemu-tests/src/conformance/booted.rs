//! Runs conformance tests on the cluster that the suite requires: two schedulable VMs, and a
//! registry with the suite's images.

use std::path::Path;

use anyhow::{Context, ensure};

use super::results::Results;
use super::run::{Target, run};
use super::suite::{Suite, Test};
use crate::{
    Image, Lan, Machine, REGISTRY, Registry, Spec, TestDir, emulated, gen_config_to_boot,
    gen_enrolment, kubectl, machinectl, put, ready_kubeconfig, wait_until_settled,
};

/// Boots a control plane and a worker, and runs the tests on them. `test_name` names the working
/// directory.
pub fn on_booted(
    test_name: &str,
    image: &Image,
    suite: &Suite,
    tests: &[Test],
    results: &Results,
) -> anyhow::Result<()> {
    let (parallelism, shop) = (parallelism_from_env()?, TestDir::new(test_name)?);
    let home = shop.path();
    let programs = suite.folder.display().to_string();
    let registry = Registry::filled_by(home, "conformance.sh", &[&programs])?;
    let words = "--name demo --endpoint 10.5.0.11:6443 --control-planes cp1 --workers w1 \
                 --cert-sans 127.0.0.1 --node-subnets 10.5.0.0/24 \
                 --allow-scheduling-on-control-planes";
    let words: Vec<_> = words.split_whitespace().collect();
    let documents = gen_config_to_boot(home, "demo", &words)?;
    let lan = Lan::new()?;
    let boot = |name: &str, address: &str| {
        let anchor = gen_enrolment(home, &documents, name)?;
        let spec = Spec {
            name: name.to_owned(),
            credentials: vec![("machined.enrolment".to_owned(), anchor)],
            lan: Some(lan.clone()),
            registry: Some(registry.port),
            ..Spec::default()
        };
        configure_network(&documents.join(format!("{name}.yaml")), &spec, address)?;
        Machine::boot(image, &shop, &spec)
    };
    let machines = [boot("cp1", "10.5.0.11")?, boot("w1", "10.5.0.12")?];
    let enrol = |name: &str, machine: &Machine| {
        machine.console("machined: maintenance", 120)?;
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

fn parallelism_from_env() -> anyhow::Result<usize> {
    let Ok(value) = std::env::var("CONFORMANCE_AT_ONCE") else {
        return Ok(6);
    };
    let number = value
        .parse()
        .ok()
        .filter(|number| (1..=64).contains(number));
    number.with_context(|| {
        format!("CONFORMANCE_AT_ONCE is {value}, but must be a number from 1 to 64")
    })
}

/// Adds the network between the two machines to a config, and a registry mirror for all images.
/// QEMU is configured so that the default route leads nowhere. The route is still needed: without
/// it, the API server cannot connect to a Service address, and so cannot reach webhooks.
fn configure_network(config: &Path, spec: &Spec, address: &str) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(config)?;
    // Tests wait four minutes of host time for a volume to change, and one minute on a busy
    // emulated kubelet takes longer than that. The garbage collector tests fill half of the nodes'
    // pod capacity and allow only 90 s for collection.
    let kubelet = if emulated() {
        "  kubelet: {extraConfig: {syncFrequency: 10s, maxPods: 30}}\n"
    } else {
        ""
    };
    let machine = format!(
        "machine:
{kubelet}  network:
    interfaces:
      - {{hardwareAddress: \"{}\", addresses: [{address}/24]}}
      - {{name: \"en*\", dhcp: true, routes: [{{to: default, via: 10.0.2.2}}]}}
  containerd:
    registryMirrors: {{\"*\": {{endpoints: [\"{REGISTRY}\"]}}}}
",
        spec.mac()
    );
    let wired = text.replacen("machine:\n", &machine, 1);
    ensure!(
        wired != text,
        "the generated config does not have the expected layout"
    );
    put(config, &wired)
}
