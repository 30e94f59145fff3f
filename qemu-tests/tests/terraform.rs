//! Tests the Terraform provider with real OpenTofu on container machines.

#[path = "terraform/scenario.rs"]
mod scenario;

use anyhow::Context;
use qemu_tests::netns::Cluster;
use qemu_tests::{Deadline, put};
use scenario::{APPLY, Scenario, boot_empty};

const PROVIDER_WITH_SOPS: &str = r#"provider "machined" {
  secrets_file  = "secrets.sops.yaml"
  identity_file = "../key"
}
"#;

const UNREACHABLE_WARNING: &str = "Cannot check every machine";

#[test]
fn machines_are_created_added_removed_and_replaced() -> anyhow::Result<()> {
    let names = ["cp1", "cp2", "cp3", "w1", "w2"];
    let cluster = Cluster::with_workers("tofu-ha", &names[..3], &names[3..])?;
    let mut test = Scenario::new(cluster, include_str!("terraform/ephemeral.tf"))?;
    test.declare(&names[..4], Some(1))?;
    test.succeed(APPLY)?;
    test.cluster.fetch_kubeconfig("cp1")?;
    test.check_ready(&names[..4])?;
    let namespaces = test.cluster.until_kubectl("get namespaces")?;
    test.check(
        namespaces.contains("from-tofu"),
        "the ephemeral kubeconfig did not work",
    );
    test.plan(0, &["No changes"])?;

    test.declare(&["w2"], Some(1))?;
    test.succeed(APPLY)?;
    test.check_ready(&names)?;
    remove_worker(&mut test)?;
    test.check_ready(&names[..4])?;

    replace_control_plane(&mut test)?;
    test.check_ready(&names[..4])?;
    test.plan(0, &["No changes"])?;
    test.finish()
}

fn remove_worker(test: &mut Scenario) -> anyhow::Result<()> {
    let pod = test.cluster.until_kubectl(
        r#"run web --image=localhost/machined/embedded:1 -o jsonpath={.metadata.resourceVersion} --overrides={"spec":{"nodeName":"w2","terminationGracePeriodSeconds":0}}"#,
    )?;
    test.declare(&["w2"], None)?;
    let apply = test.plan(2, &["Planned changes", "drain"])?;
    let shown = test.succeed(&apply)?;
    let after_update = shown.split_once("machined_cluster.this: Modifications complete");
    test.check(
        after_update.is_some_and(|(_, rest)| rest.contains(r#"vm["w2"]: Destroying"#)),
        "the VM was destroyed before its node was drained",
    );
    let history = test.cluster.until_kubectl(&format!(
        "get --raw /api/v1/namespaces/default/pods?watch=1&timeoutSeconds=2&resourceVersion={pod}"
    ))?;
    test.check(
        history.contains("EvictionByEvictionAPI"),
        &format!("the pod was not evicted: {history}"),
    );
    test.cluster.wait_until_down_for_reboot("w2", 60)
}

fn replace_control_plane(test: &mut Scenario) -> anyhow::Result<()> {
    test.declare(&["cp2", "cp3"], Some(2))?;
    test.plan(1, &["Unsafe replacement"])?;
    test.declare(&["cp2"], Some(1))?;

    let old_member = member_id(&test.cluster, "cp3")?;
    test.cluster.cut_power("cp3")?;
    let apply = test.plan(2, &[UNREACHABLE_WARNING])?;
    test.succeed(&apply)?;
    test.cluster.until_voters(&["cp1", "cp2", "cp3"], 30)?;
    let is_new = member_id(&test.cluster, "cp3")? != old_member;
    test.check(is_new, "cp3 still has its old etcd member");
    Ok(())
}

fn member_id(cluster: &Cluster, name: &str) -> anyhow::Result<String> {
    let members = cluster.members(&["cp1"], &Deadline::new(60, "the etcd members"))?;
    let member = members.into_iter().find(|member| member.name == name);
    Ok(member.context("the etcd member is missing")?.id)
}

#[test]
fn interrupted_create_resumes_and_a_lost_cluster_is_not_bootstrapped_again() -> anyhow::Result<()> {
    let cluster = Cluster::with_workers("tofu-faults", &["cp1"], &["w1"])?;
    let mut test = Scenario::new(cluster, PROVIDER_WITH_SOPS)?;
    test.declare(&["cp1", "w1"], Some(1))?;
    let (code, shown) = test.run_until(APPLY, Some("==> cp1: bootstrap"))?;
    test.check(
        code == 1 && shown.contains("Interrupt received"),
        "the create was not interrupted",
    );
    test.succeed(APPLY)?;
    test.cluster.fetch_kubeconfig("cp1")?;
    test.check_ready(&["cp1", "w1"])?;
    test.plan(0, &["No changes"])?;
    revert_manual_change(&mut test)?;

    test.succeed("state rm machined_cluster.this")?;
    test.expect("import machined_cluster.this demo", 0, &[])?;
    test.expect(APPLY, 0, &["0 added", "0 destroyed"])?;

    let definition = test.tofu.succeed("output -raw definition", 60)?;
    put(
        &test.repo.path("cluster.yaml"),
        &format!("{definition}\nsecrets: secrets.sops.yaml\n"),
    )?;
    test.repo.expect("rotate start --now --wait", 0, 900)?;
    // A plan that could not authenticate a worker would be empty too.
    let (code, shown) = test.run_until("plan -detailed-exitcode", None)?;
    test.check(
        code == 0 && !shown.contains(UNREACHABLE_WARNING),
        "the plan after a CA rotation is not empty",
    );

    test.cluster.cut_power("w1")?;
    test.plan(0, &[UNREACHABLE_WARNING])?;
    test.cluster.power_on(&["w1"])?;
    test.cluster
        .node("w1")?
        .console("serving the machine API", 60)?;
    lose_control_plane(&mut test)?;
    test.finish()
}

fn revert_manual_change(test: &mut Scenario) -> anyhow::Result<()> {
    let config = test
        .cluster
        .machinectl(&["config", "get", "-n", "w1"], 60)?;
    let label = "\nmachine:\n  kubelet: {nodeLabels: {by: hand}}\n";
    let file = test.cluster.home().join("by-hand.yaml");
    put(&file, &config.replacen("\nmachine:\n", label, 1))?;
    let file = file.display().to_string();
    test.cluster
        .machinectl(&["apply-config", "-n", "w1", "-f", &file], 60)?;
    let apply = test.plan(2, &["machine.kubelet.nodeLabels.by"])?;
    test.expect(&apply, 0, &["1 changed"])?;
    test.plan(0, &["No changes"]).map(drop)
}

/// Erases the only control plane. Only the worker shows that there has been a cluster.
fn lose_control_plane(test: &mut Scenario) -> anyhow::Result<()> {
    // The bundle in the state is from before the CA rotation.
    test.repo
        .expect("gen enrolment cp1 -f cluster.yaml -o ../renewed", 0, 60)?;
    let bundle = std::fs::read_to_string(test.repo.path("../renewed"))?;
    boot_empty(&mut test.cluster, "cp1", &bundle)?;
    test.cluster
        .node("cp1")?
        .console("machined: maintenance", 60)?;
    test.expect(APPLY, 1, &["cluster-lost"])?;
    test.succeed("state rm machined_cluster.this")?;
    test.expect(APPLY, 1, &["cluster-lost"])?;
    let is_empty = test.repo.diff()?["machines"][0]["status"] == "awaiting-enrolment";
    test.check(is_empty, "the empty control plane was enrolled");
    Ok(())
}
