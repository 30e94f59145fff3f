//! Benchmarks machined against a baseline such as kubeadm in a single run, and prints one table.
//! Run it with `just bench`; docs/bench.md explains the table.

mod agent;
mod agents;
mod balancer;
mod boots;
mod client;
mod config_batches;
mod configs;
mod containers;
mod diagnostics;
mod effort;
mod encryption;
mod endpoint;
mod forwarder;
mod gitops;
mod guest;
mod guide;
mod host;
mod inside;
mod join;
mod kubeadm;
mod learner;
mod load;
mod login;
mod minor;
mod ours;
mod peer;
mod pools;
mod reconcile;
mod rollout;
mod settings;
mod table;
mod traffic;
mod tunnel;
mod upgrade;
mod vitals;

use anyhow::Context;
use settings::Settings;
use table::Table;

/// A benchmark that needs no QEMU guest, because it runs on the host or on container machines.
type Part = fn(&Settings, &mut Table) -> anyhow::Result<()>;

fn main() -> anyhow::Result<()> {
    let settings = Settings::from_env(std::env::args().skip(1).collect())?;
    let mut table = Table::default();
    let outcome = measure(&settings, &mut table);
    // Print the results so far even if a benchmark failed.
    println!("{table}");
    outcome
}

fn measure(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    // Benchmarks that need an idle host run first, and size measurements run last.
    if settings.wants("ready") {
        ready(settings, table)?;
    }
    if settings.wants("boot") {
        boots::compare(settings, table)?;
    }
    if settings.wants("encryption") {
        encryption::compare(settings, table)?;
    }
    if settings.wants("upgrade") {
        upgrade::compare(settings, table)?;
    }
    if settings.wants("tunnel") {
        tunnel::compare(table)?;
    }
    let parts: [(&str, Part); 17] = [
        ("containers", containers::measure),
        ("configs", configs::measure),
        ("gitops", gitops::measure),
        ("pools", pools::measure),
        ("login", login::measure),
        ("join", join::compare),
        ("minor", minor::compare),
        ("learner", learner::measure),
        ("load", traffic::compare),
        ("endpoint", endpoint::compare),
        ("balancer", balancer::compare),
        ("agents", agents::measure),
        ("terraform", agents::terraform::compare),
        ("look", reconcile::compare),
        ("rollout", rollout::compare),
        ("batches", config_batches::compare),
        ("diagnostics", diagnostics::measure),
    ];
    for (name, part) in parts {
        if settings.wants(name) {
            part(settings, table).with_context(|| format!("part {name}"))?;
        }
    }
    if settings.wants("secrets") {
        host::secrets(settings, table)?;
    }
    if settings.wants("sizes") {
        host::binaries(settings, table)?;
        host::image(settings, table)?;
    }
    Ok(())
}

/// Measures the time to a Ready node with machined and with kubeadm alternately, and the idle
/// agent's resource use.
fn ready(settings: &Settings, table: &mut Table) -> anyhow::Result<()> {
    let peer = peer::Peer::prepare(settings)?;
    let (mut ours, mut peers) = (Vec::new(), Vec::new());
    for round in 1..=settings.rounds {
        eprintln!("bench: round {round} of {}: machined", settings.rounds);
        ours.push(ours::round(settings, round)?);
        eprintln!("bench: round {round} of {}: kubeadm", settings.rounds);
        peers.push(peer.round(settings, round)?);
    }
    peer.done();
    let each = |of: fn(&ours::MachinedRound) -> f64| ours.iter().map(of).collect::<Vec<_>>();
    let theirs = |of: fn(&peer::Round) -> f64| peers.iter().map(of).collect::<Vec<_>>();
    // A kubeadm node is usable once it is Ready and `kubeadm init` has finished.
    let usable = theirs(|round| round.ready.max(round.ended));
    table.compare(
        "config accepted to node Ready | kubeadm init ended, node Ready",
        "s",
        &each(|round| round.ready),
        &usable,
        0.38,
    );
    table.compare_without_target(
        "config accepted to node Ready | kubeadm init started to node Ready",
        "s",
        &each(|round| round.ready),
        &theirs(|round| round.ready),
    );
    table.compare_without_target(
        "config accepted to all settled | kubeadm init ended, node Ready",
        "s",
        &each(|round| round.settled),
        &usable,
    );
    table.compare(
        "memory in use with all pods running | with kubeadm",
        "MiB",
        &each(|round| round.memory),
        &theirs(|round| round.memory),
        0.78,
    );
    if let Some(agent) = ours.iter().find_map(|round| round.agent.as_ref()) {
        agent.add_rows(table);
    }
    Ok(())
}
