//! Tests a network partition of the etcd leader. The two sides must never both accept writes, and
//! after the partition heals every member must have the accepted writes.

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::{Cluster, LocalEtcdctl};

const ALL: [&str; 3] = ["cp1", "cp2", "cp3"];
const KEY: &str = "/story/partition";

/// How many writes are sent to the partitioned member after the others have elected a leader.
const TRIES: u32 = 3;

#[test]
fn partitioned_etcd_leader_accepts_no_writes_and_catches_up_afterwards() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrapped("container-partition", &ALL)?;
    let mut found = None;
    // An election can happen between any two requests.
    cluster.until(
        60,
        "an etcd leader that accepts writes",
        |this, deadline| {
            let members = this.members(&ALL, deadline)?;
            let leader = members
                .iter()
                .find(|m| m.leader)
                .context("etcd has no leader")?;
            ensure!(put(this, &leader.name, "before", deadline)?, "refused");
            let status = LocalEtcdctl(this.node(&leader.name)?).status(deadline)?;
            ensure!(format!("{:x}", status.leader) == leader.id, "{status:?}");
            found = Some((leader.name.clone(), status));
            Ok(())
        },
    )?;
    let (leader, before) = found.context("etcd has no leader")?;
    let others: Vec<_> = ALL.into_iter().filter(|name| *name != leader).collect();

    cluster.set_link(&leader, false)?;
    // Write immediately, while the member still considers itself the leader but has no quorum.
    let deadline = Deadline::new(120, "the partitioned member to reject a write");
    ensure!(!put(&mut cluster, &leader, "alone", &deadline)?, "taken");
    cluster.until(
        60,
        "the other members to elect a leader",
        |this, deadline| {
            for name in &others {
                let now = LocalEtcdctl(this.node(name)?).status(deadline)?;
                ensure!(now.leader != 0 && now.leader != before.leader, "{now:?}");
                ensure!(now.term > before.term, "{now:?}");
            }
            Ok(())
        },
    )?;
    for attempt in 0..TRIES {
        let value = format!("turn {attempt}");
        cluster.until(
            60,
            "the other members to accept a write",
            |this, deadline| {
                ensure!(put(this, others[0], &value, deadline)?, "refused");
                Ok(())
            },
        )?;
        let deadline = Deadline::new(120, "the partitioned member to reject a write");
        ensure!(!put(&mut cluster, &leader, "alone", &deadline)?, "taken");
    }
    // The cluster stays available, because the endpoint routes to the reachable machines.
    let deadline = Deadline::new(60, "the other machines to serve the API");
    let result = cluster.kubectl(&["create", "namespace", "while-cut"], &deadline)?;
    ensure!(result.code == 0, "{}", result.stderr);

    cluster.set_link(&leader, true)?;
    let last = format!("turn {}", TRIES - 1);
    cluster.until(
        120,
        "all members to have the same leader and the same data",
        |this, deadline| {
            let mut leaders = Vec::new();
            for name in ALL {
                let client = LocalEtcdctl(this.node(name)?);
                let status = client.status(deadline)?;
                let stored = client.get(KEY, deadline)?;
                ensure!(stored == last, "{name} has {stored:?}");
                leaders.push((status.leader, status.term));
            }
            leaders.dedup();
            ensure!(leaders.len() == 1 && leaders[0].0 != 0, "{leaders:?}");
            Ok(())
        },
    )?;
    cluster.until_joined(&ALL, 180)?;
    cluster.until_settled(&ALL)?;
    cluster.done();
    Ok(())
}

fn put(
    cluster: &mut Cluster,
    name: &str,
    value: &str,
    deadline: &Deadline,
) -> anyhow::Result<bool> {
    LocalEtcdctl(cluster.node(name)?).put(KEY, value, deadline)
}
