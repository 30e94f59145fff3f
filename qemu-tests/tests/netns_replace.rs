//! Tests the replacement of control planes. A machine with a new disk rejoins as a new etcd member
//! under its old name, even if it bootstrapped the cluster. A lost machine is then replaced by a
//! machine with another name.

use anyhow::{Context, ensure};
use qemu_tests::Deadline;
use qemu_tests::netns::Cluster;

const DOUBLE: &str = env!("CARGO_BIN_EXE_node-double");
const FIRST: [&str; 3] = ["cp1", "cp2", "cp3"];

#[test]
fn a_machine_is_replaced() -> anyhow::Result<()> {
    let names = ["cp1", "cp2", "cp3", "cp4"];
    let mut cluster = Cluster::new("netns-replace", DOUBLE, &names)?;
    cluster.power_on(&FIRST)?;
    cluster.enrol(&FIRST)?;
    cluster.bootstrap("cp1", 180)?;
    cluster.until_together(&FIRST, 180)?;

    for name in ["cp3", "cp1"] {
        let others: Vec<_> = FIRST.into_iter().filter(|other| *other != name).collect();
        let deadline = Deadline::new(60, format!("{name}'s etcd member ID"));
        let before = id(&cluster, name, &others, &deadline)?;
        cluster.cut_power(name)?;
        cluster.node(name)?.wipe_disk()?;
        cluster.power_on(&[name])?;
        cluster.enrol(&[name])?;
        cluster.until(
            300,
            &format!("{name} to rejoin as a new etcd member"),
            |this, deadline| {
                let now = id(this, name, &others, deadline)?;
                ensure!(now != before, "the member ID is still {now}");
                Ok(())
            },
        )?;
        cluster.until_together(&FIRST, 300)?;
    }

    // Lose the leader: the others cannot remove a member until they have elected a new leader.
    let deadline = Deadline::new(60, "the etcd member list");
    let members = cluster.members(&FIRST, &deadline)?;
    let leads = members.into_iter().find(|member| member.leader);
    let gone = leads.context("etcd has no leader")?.name;
    let others: Vec<_> = FIRST.into_iter().filter(|name| *name != gone).collect();
    cluster.cut_power(&gone)?;
    // The member has to be removed manually, because only an operator knows that the machine will
    // not return.
    let at = cluster.at(others[0])?;
    let remove = ["etcd", "remove", &gone, "-n", &at];
    cluster.until(120, &format!("{gone} to be removed from etcd"), |this, _| {
        this.machinectl(&remove, 60).map(drop)
    })?;
    cluster.asked_for("cp4")?;
    cluster.power_on(&["cp4"])?;
    cluster.enrol(&["cp4"])?;
    let deadline = Deadline::new(60, format!("{gone}'s node to be deleted"));
    cluster.kubectl(&["delete", "node", &gone], &deadline)?;
    cluster.until_together(&[others[0], others[1], "cp4"], 300)?;
    cluster.done();
    Ok(())
}

fn id(cluster: &Cluster, name: &str, at: &[&str], deadline: &Deadline) -> anyhow::Result<String> {
    let members = cluster.members(at, deadline)?;
    let member = members.into_iter().find(|member| member.name == name);
    Ok(member.context("the machine is not an etcd member")?.id)
}
