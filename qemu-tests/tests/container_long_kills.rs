//! Three control planes join in parallel while agents and etcd members are killed and machines lose
//! power, repeatedly and at random. The faults may only delay the cluster.
//!
//! `NETNS_RUNS` sets the number of runs, and `NETNS_SEED` the seed of the first run. The default
//! of both is 1. Each further run uses the next seed.

use std::time::Duration;

use anyhow::Context;
use qemu_tests::Deadline;
use qemu_tests::Random;
use qemu_tests::netns::Cluster;

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];

/// The number of faults injected in each run.
const FAULTS_PER_RUN: u32 = 12;

/// The longest pause between two faults, in milliseconds.
const MAX_PAUSE_MS: u64 = 5000;

#[test]
fn joins_survive_kills_and_power_cuts() -> anyhow::Result<()> {
    let number = |name: &str| {
        let text = std::env::var(name).ok();
        text.map(|text| {
            text.parse::<u64>()
                .with_context(|| format!("{name}={text}"))
        })
        .transpose()
    };
    let runs = number("NETNS_RUNS")?.unwrap_or(1);
    let first_seed = number("NETNS_SEED")?.unwrap_or(1);
    for seed in first_seed..first_seed + runs {
        eprintln!("NETNS_SEED={seed}");
        run(seed).with_context(|| format!("replay with: NETNS_SEED={seed} just e2e kills 1"))?;
    }
    Ok(())
}

fn run(seed: u64) -> anyhow::Result<()> {
    let mut random = Random(seed);
    let mut cluster = Cluster::new("container-kills", &ALL)?;
    cluster.power_on(&ALL)?;
    cluster.enrol(&ALL)?;
    let at = cluster.node_argument("cp1")?;
    cluster.machinectl(&["bootstrap", "-n", &at], 60)?;
    for _ in 0..FAULTS_PER_RUN {
        // The faults hit at any point of the join, which takes 10 to 30 seconds without them.
        std::thread::sleep(Duration::from_millis(random.below(MAX_PAUSE_MS)));
        let name = ALL[usize::try_from(random.below(3))?];
        match random.below(5) {
            0 | 1 => {
                cluster.cut_power(name)?;
                cluster.power_on(&[name])?;
            }
            // This has no effect if etcd is not running yet.
            2 => cluster.node(name)?.kill("etcd")?,
            _ => cluster.node(name)?.kill("machined.service")?,
        }
    }
    cluster.until(180, "an administrator's kubeconfig", |this, _| {
        this.fetch_kubeconfig("cp1")
    })?;
    cluster.until_joined(&ALL, 300)?;
    cluster.until_settled(&ALL)?;
    check_same_members(&mut cluster)?;
    cluster.done();
    Ok(())
}

/// Checks that all machines report the same etcd members.
fn check_same_members(cluster: &mut Cluster) -> anyhow::Result<()> {
    let deadline = Deadline::new(30, "each machine's etcd member list");
    let mut member_lists = Vec::new();
    for name in ALL {
        let members = cluster.members(&[name], &deadline)?;
        let ids = members.into_iter().map(|m| (m.name, m.id));
        let mut ids: Vec<_> = ids.collect();
        ids.sort();
        member_lists.push(ids);
    }
    anyhow::ensure!(
        member_lists[0] == member_lists[1] && member_lists[1] == member_lists[2],
        "{member_lists:?}"
    );
    Ok(())
}
