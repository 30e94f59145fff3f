//! Tests that a VM goes from a seed ISO to a Ready node with one `machinectl apply --bootstrap`.

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Repository, SecretsFormat, Spec, TestDir, emulated, machinectl, put,
};

/// The static address is the one that QEMU's DHCP server would offer, so that ports are forwarded.
const CLUSTER_FILE: &str = "\
apiVersion: machined/v1
kind: Cluster
name: demo
secrets: secrets.sops.yaml
config:
  - cluster: {controlPlaneEndpoint: 10.0.2.15, kubernetesVersion: VERSION, allowSchedulingOnControlPlanes: true}
  - emulation.yaml
machines:
  cp1:
    role: controlplane
    address: 127.0.0.1:1
    config:
      machine:
        network:
          interfaces:
            - {hardwareAddress: '52:54:00:12:34:56', addresses: [10.0.2.15/24], routes: [{to: 0.0.0.0/0, via: 10.0.2.2}]}
";

/// Turns off the features that an emulated machine is too slow for (docs/decisions/0008).
const EMULATION_PATCH: &str = "\
cluster:
  apiServer: {extraArgs: {enable-priority-and-fairness: false}}
  controllerManager: {extraArgs: {leader-elect: false}}
  scheduler: {extraArgs: {leader-elect: false}}
";

#[test]
fn vm_goes_from_a_seed_to_ready_with_one_apply() -> anyhow::Result<()> {
    let (image, test_dir) = (Image::from_env()?, TestDir::new("seed")?);
    let (home, secrets) = (test_dir.path(), test_dir.path().join("secrets.yaml"));
    machinectl(
        home,
        &["gen", "secrets", "-o", &secrets.display().to_string()],
        60,
    )?;
    let repo = Repository::new(home, &[], &secrets, SecretsFormat::Sops)?;
    let text = CLUSTER_FILE.replace("VERSION", &std::env::var("KUBERNETES_VERSION")?);
    put(&repo.path("cluster.yaml"), &text)?;
    put(
        &repo.path("emulation.yaml"),
        if emulated() { EMULATION_PATCH } else { "" },
    )?;
    repo.expect("gen seed cp1", 0, 60)?;

    let spec = Spec {
        name: "cp1".to_owned(),
        cdrom: Some(repo.path("cp1-seed.iso")),
        ..Spec::default()
    };
    let machine = Machine::boot(&image, &test_dir, &spec)?;
    // QEMU chooses the forwarded port.
    repo.edit("127.0.0.1:1", &machine.api)?;
    repo.expect(
        "apply --bootstrap --yes --wait-for-machines 10m --request-timeout 2m",
        0,
        1200,
    )?;
    machine.console("applied the seed's network-config", 10)?;
    repo.expect("diff --exit-code --request-timeout 2m", 0, 180)?;
    repo.ensure_no_secret_leaked()?;

    let (node, secrets) = (
        format!("cp1={}", machine.api),
        secrets.display().to_string(),
    );
    machinectl(
        home,
        &["context", "add", "demo", "--secrets", &secrets, "-n", &node],
        60,
    )?;
    let status = machinectl(home, &["status", "-o", "json"], 120)?;
    ensure!(status.contains("\"nodeReady\": true"), "{status}");
    machine.cut_power();
    test_dir.done();
    Ok(())
}
