//! Tests a network partition of the etcd leader. The two sides must never both accept writes, and
//! after the partition heals every member must have the accepted writes.

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::{Cluster, Voice};

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];
const KEY: &str = "/story/partition";

/// How many writes are sent to the partitioned member after the others have elected a leader.
const TRIES: u32 = 3;

#[test]
fn a_leader_that_is_cut_off_takes_no_writes() -> anyhow::Result<()> {
    let mut cluster = Cluster::together("netns-partition", DOUBLE, &ALL)?;
    let mut found = None;
    // An election can happen between any two requests.
    cluster.until(60, "an etcd leader that accepts writes", |this, deadline| {
        let members = this.members(&ALL, deadline)?;
        let leader = members.iter().find(|m| m.leader).context("etcd has no leader")?;
        ensure!(put(this, &leader.name, "before", deadline)?, "refused");
        let status = Voice(this.node(&leader.name)?).status(deadline)?;
        ensure!(format!("{:x}", status.leader) == leader.id, "{status:?}");
        found = Some((leader.name.clone(), status));
        Ok(())
    })?;
    let (leader, before) = found.context("etcd has no leader")?;
    let others: Vec<_> = ALL.into_iter().filter(|name| *name != leader).collect();

    cluster.cable(&leader, false)?;
    // Write immediately, while the member still considers itself the leader but has no quorum.
    let deadline = Deadline::new(120, "the partitioned member to reject a write");
    ensure!(!put(&mut cluster, &leader, "alone", &deadline)?, "taken");
    cluster.until(60, "the other members to elect a leader", |this, deadline| {
        for name in &others {
            let now = Voice(this.node(name)?).status(deadline)?;
            ensure!(now.leader != 0 && now.leader != before.leader, "{now:?}");
            ensure!(now.term > before.term, "{now:?}");
        }
        Ok(())
    })?;
    for turn in 0..TRIES {
        let value = format!("turn {turn}");
        cluster.until(60, "the other members to accept a write", |this, deadline| {
            ensure!(put(this, others[0], &value, deadline)?, "refused");
            Ok(())
        })?;
        let deadline = Deadline::new(120, "the partitioned member to reject a write");
        ensure!(!put(&mut cluster, &leader, "alone", &deadline)?, "taken");
    }
    // The cluster stays available, because the endpoint routes to the reachable machines.
    let deadline = Deadline::new(60, "the other machines to serve the API");
    let ran = cluster.kubectl(&["create", "namespace", "while-cut"], &deadline)?;
    ensure!(ran.code == 0, "{}", ran.stderr);

    cluster.cable(&leader, true)?;
    let last = format!("turn {}", TRIES - 1);
    cluster.until(
        120,
        "all members to have the same leader and the same data",
        |this, deadline| {
            let mut seen = Vec::new();
            for name in ALL {
                let voice = Voice(this.node(name)?);
                let status = voice.status(deadline)?;
                let has = voice.get(KEY, deadline)?;
                ensure!(has == last, "{name} has {has:?}");
                seen.push((status.leader, status.term));
            }
            seen.dedup();
            ensure!(seen.len() == 1 && seen[0].0 != 0, "{seen:?}");
            Ok(())
        },
    )?;
    cluster.until_together(&ALL, 180)?;
    for name in ALL {
        let at = cluster.at(name)?;
        let settled = ["status", "-n", &at, "--wait", "--timeout", "10h"];
        cluster.machinectl(&settled, 180)?;
    }
    cluster.done();
    Ok(())
}

fn put(
    cluster: &mut Cluster,
    name: &str,
    value: &str,
    deadline: &Deadline,
) -> anyhow::Result<bool> {
    Voice(cluster.node(name)?).put(KEY, value, deadline)
}
