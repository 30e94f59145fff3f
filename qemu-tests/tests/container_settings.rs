//! Tests settings against the image's own programs: the components' checks, networkd and udev.

use anyhow::ensure;
use qemu_tests::netns::Cluster;
use qemu_tests::{Repository, SecretsFormat, put};

const CLUSTER_FILE: &str = "\
apiVersion: machined/v1
kind: Cluster
name: demo
secrets: secrets.age
config:
  - machine: {nodeAddress: {subnets: [192.0.2.0/24]}}
    cluster: {controlPlaneEndpoint: 192.0.2.10, kubernetesVersion: VERSION}
  - patch.yaml
machines:
  cp1: {role: controlplane, address: 192.0.2.11}
";

/// Patches that `validate` accepts, each with the field and the component that the refusal names.
const MISTAKES: [(&str, &str, &str); 5] = [
    (
        "cluster: {apiServer: {extraArgs: {oidc-issuer-url: 'https://id.example'}}}",
        "cluster.apiServer.extraArgs.oidc-issuer-url",
        "kube-apiserver",
    ),
    (
        "cluster: {scheduler: {config: '{apiVersion: kubescheduler.config.k8s.io/v1, \
         kind: KubeSchedulerConfiguration, parallelism: -1}'}}",
        "cluster.scheduler.config",
        "kube-scheduler",
    ),
    (
        "cluster: {etcd: {extraArgs: {auto-compaction-mode: hourly}}}",
        "cluster.etcd.extraArgs.auto-compaction-mode",
        "etcd",
    ),
    (
        "cluster: {proxy: {extraConfig: {iptables: {minSyncPeriod: 2m}}}}",
        "cluster.proxy.extraConfig.iptables",
        "kube-proxy",
    ),
    (
        "machine: {kubelet: {extraConfig: {containerLogMaxFiles: 1}}}",
        "machine.kubelet.extraConfig.containerLogMaxFiles",
        "kubelet",
    ),
];

const COMPONENTS: &str = "systemctl show -P InvocationID kubelet; cat /etc/kubernetes/manifests/*";

#[test]
fn components_refuse_their_settings_before_anything_restarts() -> anyhow::Result<()> {
    let mut cluster = Cluster::new("container-settings", &["cp1"])?;
    let repo = cluster.repository(SecretsFormat::Age)?;
    let text = CLUSTER_FILE.replace("VERSION", &std::env::var("KUBERNETES_VERSION")?);
    put(&repo.path("cluster.yaml"), &text)?;
    let patch = repo.path("patch.yaml");
    let expect_refusal = |command, (text, field, component): (&str, &str, &str)| {
        put(&patch, text)?;
        let output = repo.expect(command, 3, 120)?;
        let message = format!("{component} would not start");
        ensure!(
            output.contains(field) && output.contains(&message),
            "{output}"
        );
        Ok(())
    };
    cluster.power_on(&["cp1"])?;
    expect_refusal("apply --bootstrap --yes", MISTAKES[0])?;

    put(&patch, "machine: {kubelet: {extraConfig: {maxPods: 50}}}")?;
    repo.expect("apply --bootstrap --yes", 0, 400)?;
    let before = cluster.node("cp1")?.sh(COMPONENTS, 30)?;
    for mistake in MISTAKES {
        expect_refusal("diff", mistake)?;
    }
    expect_refusal("apply --yes", MISTAKES[4])?;
    ensure!(repo.diff()?["machines"][0]["generation"] != 2);
    ensure!(cluster.node("cp1")?.sh(COMPONENTS, 30)? == before);

    check_unmanaged_nic(&mut cluster, &repo)?;
    let script = include_str!("container_settings/cloud_disks.sh");
    let run =
        format!("cat >/run/t.sh <<'SCRIPT'\n{script}SCRIPT\nunshare --mount sh -eu /run/t.sh");
    cluster.node("cp1")?.sh(&run, 120)?;
    cluster.done();
    Ok(())
}

/// The image's default network file ignores a veth, so a file with the same priority stands in.
fn check_unmanaged_nic(cluster: &mut Cluster, repo: &Repository) -> anyhow::Result<()> {
    let add = "mkdir -p /run/systemd/network; cd /run/systemd/network
        printf '[Match]\\nName=ens9\\n[Network]\\nDHCP=yes\\n' >89-test.network
        networkctl reload; ip link add ens9 type veth peer name peer9";
    cluster.node("cp1")?.sh(add, 30)?;
    for (list, state) in [
        ("[]", "configuring"),
        ("[{name: ens9}]", "unmanaged"),
        ("[]", "configuring"),
    ] {
        let patch = format!("machine: {{network: {{unmanagedInterfaces: {list}}}}}");
        put(&repo.path("patch.yaml"), &patch)?;
        repo.expect("apply --yes", 0, 300)?;
        let wait = format!("until networkctl list ens9 | grep {state}; do sleep 1; done");
        cluster.node("cp1")?.sh(&wait, 30)?;
    }
    Ok(())
}
