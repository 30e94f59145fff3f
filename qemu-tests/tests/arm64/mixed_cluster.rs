//! Tests an OS upgrade of a cluster with an x86-64 control plane and an arm64 worker.

use std::path::Path;

use anyhow::ensure;
use qemu_tests::{
    Image, Machine, Server, Spec, TestDir, TwoNodes, UPGRADE_TIMEOUT, built_file, kubectl,
    machinectl, machinectl_fails, put, ready_kubeconfig, release,
};
use serde_json::Value;

use crate::{Checks, arm64_image, ensure_contains};

/// The timeout of one `machinectl apply`, in seconds.
const APPLY_TIMEOUT: u64 = 2 * UPGRADE_TIMEOUT;

/// Prints a digest of the partition table and of the start of the inactive slot, and lists the files
/// of staged and cached releases.
const PRINT_RELEASE_STORAGE: &str = "(head -c 32K /dev/nvme0n1; head -c 1M /dev/nvme0n1p4) | sha256sum && \
    find /var/lib/machined -type f '(' -path '*/release/*' -o -path '*/rollout*' ')'";

#[test]
fn one_apply_upgrades_both_architectures_and_needs_a_release_for_each() -> anyhow::Result<()> {
    let test_dir = TestDir::new("arm64-mixed")?;
    let home = test_dir.path();
    let x86_release = release("0.0.1")?;
    let arm64_release = built_file("ARM64_RELEASES", "0.0.1.release")?;
    let nodes = TwoNodes::generate(home, "")?;
    let mut machines = [
        boot(&Image::from_env()?, &test_dir, nodes.control_plane)?,
        boot(&arm64_image()?, &test_dir, nodes.worker)?,
    ];
    for machine in &machines {
        machine.console("machined: maintenance", 900)?;
    }
    let file = ClusterFile::generate(home, &nodes.documents, &machines)?;
    machinectl(home, &file.apply(&["--bootstrap"]), APPLY_TIMEOUT)?;

    let mut checks = Checks::default();
    file.set_release(&format!("file: '{x86_release}'"))?;
    checks.record(
        "one release file is refused",
        ensure_refused_without_writes(home, &file, &mut machines),
    );

    file.set_release(&format!(
        "files: {{x86-64: {{file: '{x86_release}'}}, arm64: {{file: '{arm64_release}'}}}}"
    ))?;
    let applied = machinectl(home, &file.apply(&[]), APPLY_TIMEOUT);
    checks.record("two release files are rolled out", applied.map(drop));
    checks.record(
        "both machines run the release",
        ensure_upgraded(home, &file),
    );
    checks.record(
        "both nodes are Ready",
        ensure_nodes_are_ready(home, &machines[0]),
    );
    checks.finish()?;
    test_dir.done();
    Ok(())
}

/// Boots a machine from its own disk, so that it can be upgraded.
fn boot(image: &Image, test_dir: &TestDir, spec: Spec) -> anyhow::Result<Machine> {
    let spec = Spec {
        server: Some(Server {
            instruction_clock: true,
            ..Server::default()
        }),
        restarts: true,
        shell: true,
        ..spec
    };
    Machine::boot(image, test_dir, &spec)
}

/// The cluster's `cluster.yaml`.
struct ClusterFile {
    path: String,
    /// The file's content without a release.
    text: String,
}

impl ClusterFile {
    /// Converts the machine configs in `documents`. The machines are reached through forwarded ports.
    fn generate(home: &Path, documents: &Path, [cp1, w1]: &[Machine; 2]) -> anyhow::Result<Self> {
        let path = home.join("cluster.yaml").display().to_string();
        let from = format!("--from={}", documents.display());
        let secrets = format!("--secrets={}", documents.join("secrets.yaml").display());
        let output = format!("--output={path}");
        let nodes = format!("cp1={},w1={}", cp1.api, w1.api);
        let args = ["gen", "cluster", &from, &secrets, &output, "-n", &nodes];
        machinectl(home, &args, 60)?;
        let mut text = std::fs::read_to_string(&path)?;
        for (name, address) in ["cp1", "w1"].into_iter().zip(TwoNodes::ADDRESSES) {
            let entry = format!("\n  {name}:\n");
            ensure_contains(&text, &entry)?;
            text = text.replacen(&entry, &format!("{entry}    nodeIP: {address}\n"), 1);
        }
        put(Path::new(&path), &text)?;
        Ok(Self { path, text })
    }

    /// Sets the release to version 0.0.1, with these fields for its files.
    fn set_release(&self, files: &str) -> anyhow::Result<()> {
        let text = format!("{}release: {{version: 0.0.1, {files}}}\n", self.text);
        put(Path::new(&self.path), &text)
    }

    /// Returns the arguments of `machinectl apply`.
    fn apply<'a>(&'a self, options: &[&'a str]) -> Vec<&'a str> {
        let apply = ["apply", "-f", &self.path, "--yes"];
        let patience = ["--timeout=10h", "--wait-for-machines=10m"];
        [&apply[..], &patience, options].concat()
    }
}

fn ensure_refused_without_writes(
    home: &Path,
    file: &ClusterFile,
    machines: &mut [Machine; 2],
) -> anyhow::Result<()> {
    let mut release_storage = || -> anyhow::Result<Vec<String>> {
        let print = |machine: &mut Machine| machine.sh(PRINT_RELEASE_STORAGE, 300);
        machines.iter_mut().map(print).collect()
    };
    let before = release_storage()?;
    let refused = machinectl_fails(home, &file.apply(&[]), APPLY_TIMEOUT)?;
    let after = release_storage()?;
    ensure!(before == after, "before: {before:?}\nafter: {after:?}");
    let expected = "w1 is arm64, but the cluster file has a release only for x86-64";
    ensure_contains(&(refused.stdout + &refused.stderr), expected)?;
    ensure!(refused.code == 3, "exit code {}", refused.code);
    Ok(())
}

fn ensure_upgraded(home: &Path, file: &ClusterFile) -> anyhow::Result<()> {
    let diff = machinectl(home, &["diff", "-f", &file.path, "-o", "json"], 600)?;
    let diff: Value = serde_json::from_str(&diff)?;
    let is_upgraded = |index: usize| diff["machines"][index]["version"] == "0.0.1";
    ensure!(
        is_upgraded(0) && is_upgraded(1) && diff["differs"] == false,
        "{diff}"
    );
    Ok(())
}

fn ensure_nodes_are_ready(home: &Path, control_plane: &Machine) -> anyhow::Result<()> {
    let node = format!("cp1={}", control_plane.api);
    let kubeconfig = ready_kubeconfig(home, control_plane, &node)?;
    let ready = ["wait", "--for=condition=Ready", "node/w1", "--timeout=-1s"];
    kubectl(&kubeconfig, &ready, 330)?;
    let field = "-o=jsonpath={.items[*].status.nodeInfo.architecture}";
    let architectures = kubectl(&kubeconfig, &["get", "nodes", field], 120)?;
    ensure_contains(&architectures, "amd64 arm64")
}
