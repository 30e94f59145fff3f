//! Measures how long machined takes to produce a Ready node.

use std::path::Path;

use qemu_tests::{Machine, Spec, TestDir, machinectl};

use crate::agent::{self, IdleAgentStats, PROBE, UNIT};
use crate::guest::{node_ready, unit};
use crate::settings::Settings;
use crate::vitals;

/// The results of one round.
pub struct MachinedRound {
    /// Seconds of guest time until the node is Ready. Timing starts before the config is sent, so
    /// it includes enrolment.
    pub ready: f64,
    /// Seconds from the same start until the machine is settled, which includes applying the
    /// cluster's and kube-proxy's objects.
    pub settled: f64,
    /// Memory in use once all pods are running, in MiB.
    pub memory: f64,
    /// The idle agent's resource use afterwards. Only the first round measures it.
    pub agent: Option<IdleAgentStats>,
}

/// Boots a machine, applies its config and bootstraps a cluster on it.
pub fn round(settings: &Settings, round: usize) -> anyhow::Result<MachinedRound> {
    let shop = TestDir::new(&format!("bench-ours-{round}"))?;
    let home = shop.path();
    let at = |name: &str| home.join(name).display().to_string();
    let (cluster, bundle, kubeconfig) = (at("bench"), at("cp1.enrolment"), at("kubeconfig"));
    let (secrets, config) = (at("bench/secrets.yaml"), at("bench/cp1.yaml"));
    let mut args = vec!["gen", "config", "--name", "bench", "-o", &cluster];
    args.extend(["--endpoint", "10.0.2.15:6443", "--control-planes", "cp1"]);
    args.extend(["--cert-sans", "127.0.0.1", "--node-subnets", "10.0.2.0/24"]);
    machinectl(home, &args, 30)?;
    let args = ["gen", "enrolment", "cp1", "--secrets", &secrets, "-o"];
    machinectl(home, &[&args[..], &[bundle.as_str()]].concat(), 30)?;

    let probe = unit("bench-probe.service", UNIT);
    let spec = Spec {
        name: "cp1".to_owned(),
        credentials: vec![
            ("machined.enrolment".to_owned(), std::fs::read(&bundle)?),
            ("bench.probe".to_owned(), PROBE.as_bytes().to_vec()),
            probe.credential,
        ],
        append: probe.append,
        ..Spec::default()
    };
    let machine = Machine::boot(&settings.image()?, &shop, &vitals::with_probe(spec))?;
    machine.console("machined: maintenance", 120)?;
    let node = format!("cp1={}", machine.api);

    let log = home.join("cp1.serial.log");
    let start = vitals::uptime(&log)?;
    machinectl(home, &["apply-config", "-n", &node, "-f", &config], 60)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        60,
    )?;
    machinectl(home, &["bootstrap", "-n", &node], 60)?;
    let args = ["kubeconfig", "-n", &node, "--server", &machine.kube, "-o"];
    machinectl(home, &[&args[..], &[kubeconfig.as_str()]].concat(), 60)?;
    node_ready(&machine, Path::new(&kubeconfig), &log)?;
    let ready = vitals::uptime(&log)? - start;
    eprintln!("bench: machined: node Ready after {ready:.1} s");
    let wait = ["status", "-n", &node, "--wait", "--timeout", "10m"];
    machinectl(home, &wait, 600)?;
    let settled = vitals::uptime(&log)? - start;
    eprintln!("bench: machined: settled after {settled:.1} s");

    let memory = vitals::memory_in_use(&machine, Path::new(&kubeconfig), &log)?;
    let agent = (round == 1)
        .then(|| agent::measure_idle(home, &node))
        .transpose()?;
    machine.cut_power();
    shop.done();
    Ok(MachinedRound {
        ready,
        settled,
        memory,
        agent,
    })
}
