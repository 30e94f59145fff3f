//! Tests the upgrade from the previous release's real image to the current release, and the rollback.
//! The control plane runs on an encrypted mirror, and the cluster has the WireGuard tunnel and a chart.
//!
//! `MACHINECTL` is the previous release's client, so that release creates the secrets, the configs
//! and the disks.

#[path = "previous_release/features.rs"]
mod features;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use qemu_tests::disk_rig::{BOOT_TIMEOUT, Rig};
use qemu_tests::{
    Image, Machine, Server, Spec, TestDir, TwoNodes, apply, binary, kubectl, other_machinectl, put,
    ready_kubeconfig, release, until_kubectl_prints,
};

/// The versions that the recipe gives to the two builds.
const PREVIOUS: &str = "0.0.1";
const CURRENT: &str = "0.0.2";

/// A database on the worker, with a volume below `/var` and a password from a Secret.
const DATABASE: &str = r#"
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {password: set-before-the-upgrade}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeSelector: {kubernetes.io/hostname: w1}
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: "localhost/machined/embedded:1", imagePullPolicy: Never, command: [/pause],
        envFrom: [{secretRef: {name: db}}],
        volumeMounts: [{name: usr, mountPath: /usr, readOnly: true}, {name: data, mountPath: /data}]}]
      volumes:
        - {name: usr, hostPath: {path: /usr}}
        - {name: data, hostPath: {path: /var/lib/volumes/db, type: DirectoryOrCreate}}
"#;

/// Commands that both builds of machinectl must be able to run against both agents, and the machines
/// to which each command is sent.
const COMMANDS: [(&str, &[&str]); 10] = [
    ("status --wait --timeout 10h", BOTH),
    ("health", BOTH),
    ("plan", BOTH),
    ("events", CP1),
    ("services", W1),
    ("logs kubelet.service", W1),
    ("config get", W1),
    ("config history", CP1),
    ("etcd members", CP1),
    ("raid status", CP1),
];
const CP1: &[&str] = &["cp1"];
const W1: &[&str] = &["w1"];
const BOTH: &[&str] = &["cp1", "w1"];

#[test]
fn cluster_on_the_previous_release_is_upgraded_and_rolled_back_without_loss() -> anyhow::Result<()>
{
    let old_client = binary("MACHINECTL", "previous release's machinectl")?;
    let new_client = binary("CURRENT_MACHINECTL", "machinectl")?;
    let current = release(CURRENT)?;
    let mut cluster = Cluster::boot()?;
    let kubeconfig = cluster.bootstrap(&old_client)?;
    apply(cluster.rig.home(), &kubeconfig, "database.yaml", DATABASE)?;

    let identities = || {
        let uids = "-ojsonpath={.items[*].metadata.uid}";
        kubectl(
            &kubeconfig,
            &["get", "nodes,statefulsets,secrets", uids],
            120,
        )
    };
    let before = identities()?;
    // A failed command does not end the test, so that one run of an hour finds all such failures.
    let mut failures = Vec::new();
    let (mut records, mut tunnel_keys, mut chart_secrets) = (String::new(), None, None);
    let mut check = |cluster: &mut Cluster, version: &str| {
        eprintln!("checking version {version}");
        for client in [&old_client, &new_client] {
            for error in cluster.failed_commands(client, version) {
                let failure = format!("on version {version}: {error:#}");
                eprintln!("{failure}");
                failures.push(failure);
            }
        }
        cluster.rig.assert_unlocked_and_in_sync(&cluster.cp1)?;
        append_record(&kubeconfig, &mut records, version)?;
        features::check_tunnel(&kubeconfig, &mut cluster.cp1, &mut tunnel_keys)?;
        ensure!(identities()? == before, "an object was lost or recreated");
        anyhow::Ok(())
    };
    let mut apply_file = |cluster: &Cluster, client: &Path, step: &str, expected: &str| {
        cluster.apply_file(client, step, expected)?;
        features::check_chart(&kubeconfig, step, &mut chart_secrets).context(step.to_owned())
    };
    check(&mut cluster, PREVIOUS)?;
    let (chart, too_old) = ("apps/settings", "directly, because an agent is too old");
    let mut results = vec![
        apply_file(&cluster, &old_client, "installed", chart),
        apply_file(&cluster, &new_client, "direct", too_old),
    ];

    eprintln!("upgrading");
    cluster.run(&old_client, &["rollout", "start", &current, "--wait"], CP1)?;
    check(&mut cluster, CURRENT)?;
    results.push(apply_file(&cluster, &old_client, "upgraded", chart));
    results.push(apply_file(
        &cluster,
        &new_client,
        "rolled-out",
        "in a rollout",
    ));

    eprintln!("rolling back");
    cluster.run(&new_client, &["rollback"], W1)?;
    cluster.run(&old_client, &["rollback"], CP1)?;
    check(&mut cluster, PREVIOUS)?;
    results.push(apply_file(&cluster, &old_client, "rolled-back", chart));
    // The config rollout's record must not keep the previous release from starting a rollout.
    let next = cluster.run(
        &old_client,
        &["rollout", "start", &current, "--dry-run", "--retry"],
        CP1,
    );

    // This comes last, because the control plane's first config has no chart.
    for client in [&old_client, &new_client] {
        let removes_chart = ["--allow-chart-changes"];
        let applied = cluster.apply_config(client, "cp1", &removes_chart);
        results.push(applied.map(drop));
    }

    let results = results.into_iter().chain([next.map(drop)]);
    failures.extend(results.filter_map(|result| Some(format!("{:#}", result.err()?))));
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    let Cluster { cp1, w1, rig } = cluster;
    drop((cp1, w1));
    rig.test_dir.done();
    Ok(())
}

/// A control plane on an encrypted mirror, and a worker.
struct Cluster {
    cp1: Machine,
    w1: Machine,
    rig: Rig,
}

impl Cluster {
    /// Boots both machines from the previous release's image, and gives the control plane its config.
    fn boot() -> anyhow::Result<Self> {
        let (image, test_dir) = (Image::from_env()?, TestDir::new("previous-release")?);
        let nodes = TwoNodes::generate(test_dir.path(), "")?;
        features::turn_on_tunnel(&nodes.documents)?;
        let [control_plane, worker] = [nodes.control_plane, nodes.worker].map(|spec| Spec {
            server: Some(Server {
                instruction_clock: true,
                ..Server::default()
            }),
            restarts: true,
            shell: true,
            ..spec
        });
        let (config, mirror) = (
            nodes.documents.join("cp1.yaml"),
            "{mirror: {serial: second}}",
        );
        let rig = Rig::for_machine(image, test_dir, config, control_plane, mirror)?;
        rig.turn_on_encryption()?;
        let w1 = Machine::boot(&rig.image, &rig.test_dir, &worker)?;
        let cp1 = rig.boot_converted()?;
        w1.console("machined: maintenance", BOOT_TIMEOUT)?;
        Ok(Self { cp1, w1, rig })
    }

    /// Bootstraps the control plane, joins the worker, and returns a kubeconfig.
    fn bootstrap(&self, client: &Path) -> anyhow::Result<PathBuf> {
        eprintln!("bootstrapping");
        let wait = ["status", "--wait", "--timeout", "10h"];
        self.run(client, &["bootstrap"], CP1)?;
        self.apply_config(client, "w1", &[])?;
        let serving = "w1 is serving the machine API";
        self.w1.console(serving, BOOT_TIMEOUT)?;
        self.run(client, &wait, BOTH)?;
        ready_kubeconfig(self.rig.home(), &self.cp1, &self.node("cp1"))
    }

    /// Returns a machine's name and forwarded address, as `-n` takes them.
    fn node(&self, name: &str) -> String {
        let machine = if name == "cp1" { &self.cp1 } else { &self.w1 };
        format!("{name}={}", machine.api)
    }

    /// Runs a client against the named machines.
    fn run(&self, client: &Path, args: &[&str], names: &[&str]) -> anyhow::Result<String> {
        let nodes: Vec<_> = names.iter().map(|name| self.node(name)).collect();
        let nodes = nodes.join(",");
        let args = [args, &["-n", &nodes]].concat();
        other_machinectl(client, self.rig.home(), &args, 3600)
    }

    fn apply_config(&self, client: &Path, name: &str, flags: &[&str]) -> anyhow::Result<String> {
        let config = self.rig.config.with_file_name(format!("{name}.yaml"));
        let config = config.display().to_string();
        let args = [&["apply-config", "-f", &config], flags].concat();
        self.run(client, &args, &[name])
    }

    /// Applies a cluster file that has `step` in a ConfigMap's name and in a chart's values. The plan must
    /// contain `expected`.
    fn apply_file(&self, client: &Path, step: &str, expected: &str) -> anyhow::Result<()> {
        let folder = self
            .rig
            .config
            .parent()
            .context("the config has no directory")?;
        let file = self.rig.home().join(format!("cluster-{step}.yaml"));
        let (from, name) = (
            format!("--from={}", folder.display()),
            file.display().to_string(),
        );
        let secrets = format!("--secrets={}", self.rig.secrets_path());
        self.run(
            client,
            &["gen", "cluster", &from, &secrets, "-o", &name],
            BOTH,
        )?;
        let object = format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {step}, namespace: default}}}}"
        );
        put(&self.rig.home().join("object.yaml"), &object)?;
        put(
            &file,
            &(std::fs::read_to_string(&file)?
                + "manifests: [object.yaml]\n"
                + &features::charts(step)),
        )?;
        let run = |args: &[&str]| {
            other_machinectl(
                client,
                self.rig.home(),
                &[args, &["-f", &name]].concat(),
                3600,
            )
        };
        let plan = run(&["apply", "--yes"])?;
        ensure!(plan.contains(expected), "{plan}");
        run(&["diff", "--exit-code"]).map(drop)
    }

    /// Runs a client against machines that must be on `version`, and returns each failure.
    fn failed_commands(&self, client: &Path, version: &str) -> Vec<anyhow::Error> {
        let mut results = Vec::new();
        for (command, names) in COMMANDS {
            results.push(self.run(client, &command.split(' ').collect::<Vec<_>>(), names));
        }
        // The control plane's first config would remove the chart's record.
        results.push(self.apply_config(client, "w1", &[]));
        let fetched = self.rig.home().join("fetched-kubeconfig");
        let fetched = fetched.display().to_string();
        results.push(self.run(client, &["kubeconfig", "-o", &fetched], CP1));
        let status = self.run(client, &["status", "-o", "json"], BOTH);
        results.push(status.and_then(|status| {
            let running = format!("\"running\": \"{version}\"");
            ensure!(status.matches(&running).count() == 2, "{status}");
            Ok(status)
        }));
        results.into_iter().filter_map(Result::err).collect()
    }
}

/// Checks that the database's volume has all earlier records, and adds one with the password.
fn append_record(kubeconfig: &Path, records: &mut String, version: &str) -> anyhow::Result<()> {
    let exec = |script| ["exec", "db-0", "--", "/usr/bin/sh", "-c", script];
    until_kubectl_prints(kubeconfig, &exec("echo running"), "running", 900)?;
    let script = format!("echo {version} $password >>/data/records; /usr/bin/cat /data/records");
    let found = kubectl(kubeconfig, &exec(&script), 120).context("write to the volume")?;
    records.push_str(&format!("{version} set-before-the-upgrade\n"));
    ensure!(found == *records, "the volume has {found:?}");
    Ok(())
}
