//! Tests the replacement of control planes. A machine with a new disk rejoins as a new etcd member
//! under its old name, even if it bootstrapped the cluster. A lost machine is then replaced by a
//! machine with another name.

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;

const INITIAL_MACHINES: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn control_plane_can_be_replaced_under_the_same_or_a_new_name() -> anyhow::Result<()> {
    let names = ["cp1", "cp2", "cp3", "cp4"];
    let mut cluster = Cluster::new("container-replace", &names)?;
    cluster.power_on(&INITIAL_MACHINES)?;
    cluster.enrol(&INITIAL_MACHINES)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_joined(&INITIAL_MACHINES, 180)?;

    for name in ["cp3", "cp1"] {
        let others: Vec<_> = INITIAL_MACHINES
            .into_iter()
            .filter(|other| *other != name)
            .collect();
        let deadline = Deadline::new(60, format!("{name}'s etcd member ID"));
        let before = member_id(&cluster, name, &others, &deadline)?;
        cluster.cut_power(name)?;
        cluster.node(name)?.wipe_disk()?;
        cluster.power_on(&[name])?;
        cluster.enrol(&[name])?;
        cluster.until(
            300,
            &format!("{name} to rejoin as a new etcd member"),
            |this, deadline| {
                let now = member_id(this, name, &others, deadline)?;
                ensure!(now != before, "the member ID is still {now}");
                Ok(())
            },
        )?;
        cluster.until_joined(&INITIAL_MACHINES, 300)?;
    }

    // Lose the leader: the others cannot remove a member until they have elected a new leader.
    let deadline = Deadline::new(60, "the etcd member list");
    let members = cluster.members(&INITIAL_MACHINES, &deadline)?;
    let leader = members.into_iter().find(|member| member.leader);
    let lost = leader.context("etcd has no leader")?.name;
    let others: Vec<_> = INITIAL_MACHINES
        .into_iter()
        .filter(|name| *name != lost)
        .collect();
    cluster.cut_power(&lost)?;
    // The member has to be removed manually, because only an operator knows that the machine will
    // not return.
    let at = cluster.node_argument(others[0])?;
    let remove = ["etcd", "remove", &lost, "-n", &at];
    cluster.until(
        120,
        &format!("{lost} to be removed from etcd"),
        |this, _| this.machinectl(&remove, 60).map(drop),
    )?;
    cluster.start_failing_arp_lookup("cp4")?;
    cluster.power_on(&["cp4"])?;
    cluster.enrol(&["cp4"])?;
    let deadline = Deadline::new(60, format!("{lost}'s node to be deleted"));
    cluster.kubectl(&["delete", "node", &lost], &deadline)?;
    cluster.until_joined(&[others[0], others[1], "cp4"], 300)?;
    cluster.done();
    Ok(())
}

fn member_id(
    cluster: &Cluster,
    name: &str,
    at: &[&str],
    deadline: &Deadline,
) -> anyhow::Result<String> {
    let members = cluster.members(at, deadline)?;
    let member = members.into_iter().find(|member| member.name == name);
    Ok(member.context("the machine is not an etcd member")?.id)
}
