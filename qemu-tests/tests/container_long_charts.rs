//! Tests the Helm charts of a cluster file with the real `helm`, `sops` and kube-apiserver.

use anyhow::ensure;
use qemu_tests::netns::Cluster;
use qemu_tests::{Repository, SecretsFormat, put};

const CHART: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../agent/machinectl/tests/charts/demo"
);

const CLUSTER_FILE: &str = "\
apiVersion: machined/v1
kind: Cluster
name: demo
secrets: secrets.sops.yaml
config:
  machine: {nodeAddress: {subnets: [192.0.2.0/24]}}
  cluster: {controlPlaneEndpoint: 192.0.2.10, kubernetesVersion: VERSION}
machines:
  cp1: {role: controlplane, address: 192.0.2.11}
charts:
  demo: {state: present, chart: ./demo, namespace: apps, values: [{host: first}, values.sops.yaml]}
";

const SECRETS: &str = "-n apps get secrets ca login server -o jsonpath={.items[*].data}";
const SETTINGS: &str =
    "-n apps get configmap settings --ignore-not-found -o jsonpath={.data.host},{.data.token}";

fn bootstrapped(test_name: &str) -> anyhow::Result<(Cluster, Repository)> {
    let mut cluster = Cluster::new(test_name, &["cp1", "cp2"])?;
    let repo = cluster.repository(SecretsFormat::Sops)?;
    let text = CLUSTER_FILE.replace("VERSION", &std::env::var("KUBERNETES_VERSION")?);
    put(&repo.path("cluster.yaml"), &text)?;
    std::os::unix::fs::symlink(CHART, repo.path("demo"))?;
    repo.write_sops_file("values.sops.yaml", "token: abc")?;
    cluster.power_on(&["cp1"])?;
    repo.expect("apply --bootstrap --yes", 0, 600)?;
    cluster.fetch_kubeconfig("cp1")?;
    contains(&cluster.until_kubectl(SETTINGS)?, "first,YWJj")?;
    repo.expect("diff --exit-code", 0, 120)?;
    Ok((cluster, repo))
}

fn contains(text: &str, expected: &str) -> anyhow::Result<()> {
    ensure!(text.contains(expected), "expected {expected:?} in:\n{text}");
    Ok(())
}

#[test]
fn chart_keeps_its_generated_values_until_it_is_removed() -> anyhow::Result<()> {
    let (mut cluster, repo) = bootstrapped("container-charts-changes")?;
    let secrets = cluster.until_kubectl(SECRETS)?;
    repo.edit("host: first", "host: second")?;
    repo.write_sops_file("values.sops.yaml", "token: xyz")?;
    let plan = repo.expect("apply --yes", 0, 300)?;
    contains(
        &plan,
        r#"[ConfigMap apps/settings].data.host: "first" -> "second""#,
    )?;
    contains(&plan, r#".data.token: "<redacted>" -> "<redacted>""#)?;
    contains(&cluster.until_kubectl(SETTINGS)?, "second,eHl6")?;

    repo.edit(
        "charts:",
        "  cp2: {role: controlplane, address: 192.0.2.12}\ncharts:",
    )?;
    cluster.power_on(&["cp2"])?;
    repo.expect("apply --yes -n cp2", 0, 600)?;
    ensure!(cluster.until_kubectl(SECRETS)? == secrets);

    // A renewal that reached only the second control plane is completed, not reverted.
    repo.expect("apply --yes -n cp2 --renew-chart-certificates demo", 0, 300)?;
    let renewed = cluster.until_kubectl(SECRETS)?;
    repo.expect("apply --yes", 0, 600)?;
    ensure!(renewed != secrets && cluster.until_kubectl(SECRETS)? == renewed);
    repo.expect("diff --exit-code", 0, 120)?;

    repo.edit("state: present", "state: removed")?;
    let plan = repo.expect("apply --yes", 0, 300)?;
    contains(&plan, r#"[Secret apps/ca]: "will be DELETED""#)?;
    contains(&plan, r#"[Secret apps/login]: "stays in the cluster""#)?;
    let left = cluster.until_kubectl("-n apps get secrets -o name")?;
    ensure!(left.trim() == "secret/login", "{left}");
    cluster.until_kubectl("get crd widgets.demo.example")?;
    cluster.done();
    Ok(())
}

#[test]
fn released_chart_is_adopted_by_helm_and_left_alone() -> anyhow::Result<()> {
    let (mut cluster, repo) = bootstrapped("container-charts-handover")?;
    repo.edit("charts:", "x-charts:")?;
    contains(&repo.expect("apply --yes", 3, 120)?, "state: released")?;
    repo.edit("x-charts:", "charts:")?;
    repo.edit("state: present", "state: released")?;
    repo.expect("apply --yes", 0, 300)?;

    let kubeconfig = cluster.home().join("kubeconfig");
    repo.run_helm(
        "upgrade --install demo ./demo -n apps --force-conflicts --set host=helm --set \
         storeCA=false",
        &kubeconfig,
    )?;
    repo.edit("host: first", "host: ignored")?;
    repo.expect("diff --exit-code", 0, 120)?;
    repo.edit("charts:", "x-charts:")?;
    let plan = repo.expect("apply --yes", 0, 300)?;
    ensure!(!plan.contains("DELETED"), "{plan}");
    contains(&cluster.until_kubectl(SETTINGS)?, "helm,")?;
    // Helm has not written the Secret ca, so only the release annotation protects that Secret.
    cluster.until_kubectl(SECRETS)?;
    cluster.done();
    Ok(())
}
