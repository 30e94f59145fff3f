//! Sets up the cluster that most end-to-end tests use: one control plane that also runs workloads.

use std::path::{Path, PathBuf};

use crate::command::binary;
use crate::snapshot::{self, Key};
use crate::{
    Image, Machine, Spec, TestDir, emulated, gen_config_to_boot, gen_enrolment, kubectl, machinectl,
};

/// Generates the cluster's configs. Returns their directory and the VM spec, which includes the
/// trust anchor and a shell.
pub fn lone_control_plane(home: &Path) -> anyhow::Result<(PathBuf, Spec)> {
    generate_documents(home)?;
    documents_and_spec(home)
}

/// Like [`lone_control_plane`], but with the same secrets as in earlier runs, so that snapshots can be reused.
pub fn reusable_control_plane(home: &Path) -> anyhow::Result<(PathBuf, Spec)> {
    let key = Key::new("lone control plane")
        .with_file(&binary("MACHINECTL", "machinectl")?)?
        .with(include_str!("lone.rs"))
        .with(include_str!("command.rs"))
        .with(std::env::var("KUBERNETES_VERSION").unwrap_or_default())
        .with([u8::from(emulated())]);
    snapshot::files_by_key(home, key, generate_documents)?;
    documents_and_spec(home)
}

fn generate_documents(home: &Path) -> anyhow::Result<()> {
    let words = "--name demo --endpoint 10.0.2.15:6443 --control-planes cp1 --cert-sans 127.0.0.1 \
                 --node-subnets 10.0.2.0/24 --allow-scheduling-on-control-planes";
    let words: Vec<_> = words.split_whitespace().collect();
    let demo = gen_config_to_boot(home, "demo", &words)?;
    gen_enrolment(home, &demo, "cp1").map(drop)
}

fn documents_and_spec(home: &Path) -> anyhow::Result<(PathBuf, Spec)> {
    let anchor = std::fs::read(home.join("cp1.enrolment"))?;
    let spec = Spec {
        name: "cp1".to_owned(),
        credentials: vec![("machined.enrolment".to_owned(), anchor)],
        shell: true,
        ..Spec::default()
    };
    Ok((home.join("demo"), spec))
}

/// Boots the machine and waits for a console line that contains `words`. Returns the machine and
/// the value for `-n`.
pub fn boot_until(
    image: &Image,
    test_dir: &TestDir,
    spec: &Spec,
    words: &str,
) -> anyhow::Result<(Machine, String)> {
    let machine = Machine::boot(image, test_dir, spec)?;
    machine.console(words, 120)?;
    let node = node_argument(spec, &machine);
    Ok((machine, node))
}

/// Restores a machine that waits for its first config. Returns the machine and the value for `-n`.
pub fn restore_unconfigured(
    image: &Image,
    test_dir: &TestDir,
    spec: &Spec,
) -> anyhow::Result<(Machine, String)> {
    let machine = snapshot::restore(image, test_dir, spec, Key::new("unconfigured"), |machine| {
        machine.console("machined: maintenance", 180).map(drop)
    })?;
    let node = node_argument(spec, &machine);
    Ok((machine, node))
}

fn node_argument(spec: &Spec, machine: &Machine) -> String {
    format!("{}={}", spec.name, machine.api)
}

/// Waits until the machine's state matches its config.
pub fn wait_until_settled(home: &Path, node: &str) -> anyhow::Result<()> {
    let status = ["status", "-n", node, "--wait", "--timeout", "10h"];
    machinectl(home, &status, 1200).map(drop)
}

/// Fetches an administrator's kubeconfig that uses the forwarded port, waits until the node is
/// Ready, and returns the kubeconfig's path.
pub fn ready_kubeconfig(home: &Path, machine: &Machine, node: &str) -> anyhow::Result<PathBuf> {
    let kubeconfig = home.join("kubeconfig");
    let path = kubeconfig.display().to_string();
    let take = ["kubeconfig", "-n", node, "--server", &machine.kube];
    machinectl(home, &[&take[..], &["-o", &path]].concat(), 60)?;
    let ready = ["wait", "--for=condition=Ready", "node/cp1", "--timeout=-1s"];
    kubectl(&kubeconfig, &ready, 330)?;
    Ok(kubeconfig)
}

/// Bootstraps a one-node cluster on a machine that waits for its first config. Returns a kubeconfig
/// once the node is Ready.
pub fn bootstrap_cluster(
    home: &Path,
    machine: &Machine,
    node: &str,
    config: &Path,
) -> anyhow::Result<PathBuf> {
    let config = config.display().to_string();
    machinectl(home, &["apply-config", "-n", node, "-f", &config], 60)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        120,
    )?;
    machinectl(home, &["bootstrap", "-n", node], 60)?;
    wait_until_settled(home, node)?;
    ready_kubeconfig(home, machine, node)
}

/// Restores a one-node cluster that was bootstrapped with `config` and is Ready.
///
/// Returns the machine, the value for `-n` and a kubeconfig. Use it with [`reusable_control_plane`].
pub fn restore_ready_cluster(
    image: &Image,
    test_dir: &TestDir,
    spec: &Spec,
    config: &Path,
) -> anyhow::Result<(Machine, String, PathBuf)> {
    let home = test_dir.path();
    let state = Key::new("ready cluster").with_file(config)?;
    let machine = snapshot::restore(image, test_dir, spec, state, |machine| {
        let node = node_argument(spec, machine);
        machine.console("machined: maintenance", 120)?;
        let kubeconfig = bootstrap_cluster(home, machine, &node, config)?;
        // The restored machine has different ports, so it needs a new kubeconfig.
        Ok(std::fs::remove_file(kubeconfig)?)
    })?;
    let node = node_argument(spec, &machine);
    let kubeconfig = ready_kubeconfig(home, &machine, &node)?;
    Ok((machine, node, kubeconfig))
}
