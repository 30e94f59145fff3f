//! Tests worker pools on container machines.

mod admission;
mod automatic_rollout;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use qemu_tests::{ContainerCluster, TestDir, put, release, until};
use serde_json::Value;

/// The names of the members, by the names of their container machines.
type Members = BTreeMap<&'static str, String>;

/// Prints a digest of a member's key. Fails if the member has no key, or has a bootstrap token.
const DIGEST_OF_KEY: &str = "files=$(grep -rl machineIdentity /var/lib/machined)
    if grep -q bootstrapToken $files; then echo 'the member has a bootstrap token' >&2; exit 1; fi
    key=$(cat $files | tr -d '\\n' | grep -o 'BEGIN PRIVATE KEY-----[^-]*')
    echo \"$key\" | sort -u | sha256sum";

fn boot_members(
    cluster: &ContainerCluster,
    machines: &[&'static str],
    user_data: &str,
) -> anyhow::Result<Members> {
    let mut members = Members::new();
    for machine in machines {
        members.insert(machine, cluster.boot_pool_machine(machine, user_data)?);
    }
    members
        .values()
        .try_for_each(|name| cluster.until_node_is_ready(name))?;
    Ok(members)
}

fn json(cluster: &ContainerCluster, command: [&str; 2]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(
        &cluster.machinectl(&[command[0], command[1], "-o=json"])?,
    )?)
}

fn listed_members(cluster: &ContainerCluster) -> anyhow::Result<Vec<Value>> {
    let pools = json(cluster, ["pool", "list"])?;
    Ok(pools[0]["members"]
        .as_array()
        .context("the pool has no members")?
        .clone())
}

fn until_console(cluster: &ContainerCluster, machine: &str, text: &str) -> anyhow::Result<()> {
    until(120, text, || Ok(cluster.console(machine)?.contains(text)))
}

#[test]
fn members_join_from_one_file_and_follow_their_template() -> anyhow::Result<()> {
    let test_dir = TestDir::new("pools-template")?;
    let cluster = ContainerCluster::create(test_dir.path(), &[])?;
    let (file, template) = (cluster.file(), cluster.folder().join("burst.yaml"));
    let user_data = cluster.add_pool("maxMachines: 4")?;
    ensure!(std::fs::metadata(&user_data)?.len() < 4096);
    let mut members = boot_members(&cluster, &["vm1", "vm2", "vm3"], &user_data)?;

    let mut keys = BTreeSet::new();
    for machine in members.keys() {
        keys.insert(cluster.shell(machine, DIGEST_OF_KEY)?);
    }
    ensure!(keys.len() == 3, "members share a key");
    cluster.machinectl(&["diff", "--exit-code", "-f", &file])?;
    until(120, "health to pass", || {
        cluster.machinectl(&["health"]).map(|_| true)
    })?;

    let max_pods = || {
        cluster.kube(&[
            "get",
            "nodes",
            "-o=jsonpath={.items[*].status.capacity.pods}",
        ])
    };
    put(
        &template,
        "machine: {kubelet: {extraConfig: {maxPods: 77}}}",
    )?;
    cluster.machinectl(&["apply", "--yes", "-f", &file])?;
    until(60, "three members with the setting", || {
        Ok(max_pods()?.matches("77").count() == 3)
    })?;
    members.extend(boot_members(&cluster, &["vm4"], &user_data)?);
    ensure!(
        max_pods()?.matches("77").count() == 4,
        "the new member lacks the setting"
    );
    cluster.machinectl(&["diff", "--exit-code", "-f", &file])?;

    // These settings cut a member off from the control plane.
    let route = "{name: eth0, dhcp: true, routes: [{to: 198.51.100.11/32, via: 198.51.100.250}]}";
    put(
        &template,
        &format!("machine: {{network: {{interfaces: [{route}]}}}}"),
    )?;
    let output = cluster.failure_of(&["apply", "--yes", "-f", &file])?;
    ensure!(
        output.contains("the machine reverted its config"),
        "{output}"
    );
    ensure!(
        max_pods()?.matches("77").count() >= 3,
        "the template has reached more than the canary"
    );
    put(
        &template,
        "machine: {kubelet: {extraConfig: {maxPods: 77}}}",
    )?;
    cluster.machinectl(&["apply", "--yes", "-f", &file])?;
    cluster.machinectl(&["diff", "--exit-code", "-f", &file])?;
    let listed = listed_members(&cluster)?;
    ensure!(
        listed
            .iter()
            .all(|member| member["currentTemplate"] == true),
        "{listed:?}"
    );

    cluster.edit_file("\npools:\n  burst:", "\npools:\n  other:")?;
    let output = cluster.failure_of(&["apply", "--yes", "-f", &file])?;
    ensure!(
        output.contains("pool-has-members") || output.contains("still has"),
        "{output}"
    );
    drop(cluster);
    test_dir.done();
    Ok(())
}

/// Destroys the member that the rollout is upgrading, and returns its machine and its name.
fn destroy_upgrading_member(
    cluster: &ContainerCluster,
    members: &mut Members,
) -> anyhow::Result<(&'static str, String)> {
    let mut found = None;
    until(600, "a member's upgrade", || {
        let record = cluster.kube(&[
            "-n=kube-system",
            "get",
            "configmap/machined-rollout",
            r"-o=jsonpath={.data.rollout\.json}",
        ])?;
        let record: Value = serde_json::from_str(&record)?;
        let machines = record["machines"]
            .as_array()
            .context("the rollout has no machines")?;
        let is_upgrading = |name: &String| {
            let entry = machines.iter().find(|entry| entry["name"] == **name);
            entry.is_some_and(|entry| {
                ["upgrading", "proving"]
                    .iter()
                    .any(|state| entry["state"].get(state).is_some())
            })
        };
        found = members
            .iter()
            .find(|(_, name)| is_upgrading(name))
            .map(|(machine, _)| *machine);
        Ok(found.is_some())
    })?;
    let (machine, name) = found
        .and_then(|machine| members.remove_entry(machine))
        .context("no member")?;
    cluster.destroy_pool_machine(machine, &name)?;
    Ok((machine, name))
}

#[test]
fn members_are_lost_upgraded_and_rotated() -> anyhow::Result<()> {
    let test_dir = TestDir::new("pools-upgrade")?;
    let cluster = ContainerCluster::create(test_dir.path(), &[])?;
    let user_data = cluster.add_pool("maxMachines: 4")?;
    let mut members = boot_members(&cluster, &["vm1", "vm2", "vm3", "vm4"], &user_data)?;

    let upgrade = ["rollout", "start", &release("0.0.1")?];
    cluster.machinectl(&upgrade)?;
    let (first, name) = destroy_upgrading_member(&cluster, &mut members)?;
    let (second, _) = destroy_upgrading_member(&cluster, &mut members)?;
    destroy_upgrading_member(&cluster, &mut members)?;
    let stopped = "3 pool members in a row disappeared";
    until(120, stopped, || {
        Ok(json(&cluster, ["rollout", "status"])?
            .to_string()
            .contains(stopped))
    })?;
    cluster.machinectl(&["rollout", "resume"])?;
    cluster.machinectl(&["rollout", "status", "--wait", "--timeout=10m"])?;

    // The new machine has a destroyed member's name and address, and the image from before the upgrade.
    ensure!(boot_members(&cluster, &[first], &user_data)?[first] == name);
    until(180, "the outdated member to be reported", || {
        Ok(cluster
            .machinectl(&["status", "-o=json"])?
            .contains("pool-member-outdated"))
    })?;
    cluster.machinectl(&[&upgrade[..], &["--wait"]].concat())?;
    let is_upgraded = |member: &Value| member["osVersion"] == "0.0.1" && member["state"] == "ready";
    let has_two_upgraded = || {
        Ok(listed_members(&cluster)?
            .iter()
            .filter(|one| is_upgraded(one))
            .count()
            == 2)
    };
    until(120, "two upgraded members", has_two_upgraded)?;

    let folder = cluster.folder().display().to_string();
    cluster.machinectl(&["rotate", "start", &folder, "--now", "--wait"])?;
    cluster.renew_kubeconfig("cp1")?;
    until(120, "the members to be Ready", has_two_upgraded)?;
    let name = cluster.boot_pool_machine(second, &user_data)?;
    until_console(
        &cluster,
        second,
        "generate new user data with machinectl gen pool burst",
    )?;
    cluster.destroy_pool_machine(second, &name)?;
    boot_members(
        &cluster,
        &[second],
        &cluster.new_user_data("new.user-data")?,
    )?;
    drop(cluster);
    test_dir.done();
    Ok(())
}
