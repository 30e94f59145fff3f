//! Tests that a revision from Git changes nothing while one control plane runs the previous release.
//! That control plane is a VM, because the previous release cannot run as a container.

use anyhow::{Context, ensure};
use qemu_tests::{ContainerCluster, Image, TestDir, gen_enrolment, put};

const GITOPS: &str = "cluster: {gitops: {allow: [config]}}";

#[test]
fn control_plane_of_the_previous_release_keeps_a_revision_from_changing_configs()
-> anyhow::Result<()> {
    let previous = std::env::var_os("PREVIOUS_IMAGE").context("run `just e2e previous-gitops`")?;
    let (previous, test_dir) = (
        Image::open(previous.as_ref())?,
        TestDir::new("previous-gitops")?,
    );
    let cluster = ContainerCluster::create(test_dir.path(), &["--kubernetes-version=v1.37"])?;
    let (file, folder) = (cluster.file(), cluster.folder());
    gen_enrolment(test_dir.path(), &folder, "cp2")?;
    let vm = cluster.boot_vm(&previous, &test_dir, &test_dir.path().join("cp2.enrolment"))?;

    let text = std::fs::read_to_string(&file)?;
    let (head, _) = text
        .split_once("\nmachines:\n")
        .context("the file has no machines")?;
    let machines = format!(
        "{head}\ngroups: {{controlplane: patch.yaml}}\nmachines:
  cp1: {{role: controlplane, address: 198.51.100.11, config: {{{GITOPS}}}}}
  cp2: {{role: controlplane, address: {}}}\n",
        ContainerCluster::VM_ADDRESS
    );
    put(file.as_ref(), &machines)?;
    put(&folder.join("patch.yaml"), "{}")?;
    vm.console("machined: maintenance", 300)?;
    let machinectl = |args: &[&str]| cluster.with_network(|| cluster.machinectl(args));
    machinectl(&["apply", "--yes", "--timeout=30m", "-f", &file])?;
    cluster.until_node_is_ready("cp2")?;
    let history = || machinectl(&["config", "history", "-o=json"]);
    let before = history()?;
    ensure!(before.contains("cp2"), "{before}");

    put(
        &folder.join("patch.yaml"),
        "machine: {kubelet: {nodeLabels: {a: b}}}",
    )?;
    cluster.machinectl(&["gen", "gitops", "-f", &file])?;
    let deliver = format!("apply --server-side -k {}", folder.display());
    cluster.until_prints(&deliver, "clustersource")?;
    let status = cluster.until_prints(
        "get --namespace=machined clustersource/cluster",
        "NotAllowed",
    )?;
    ensure!(status.contains("cp2"), "{status}");
    ensure!(history()? == before, "a config has changed");
    vm.cut_power();
    drop(cluster);
    test_dir.done();
    Ok(())
}
