//! The state of one test, the operator's programs, and the list of failed checks.

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use qemu_tests::netns::{Cluster, Kubeadm, LocalEtcdctl, Net};
use qemu_tests::{Deadline, Image, put, run_quietly};
use serde_json::{Value, json};

use crate::workload::Workload;

/// Limits the kills of one command, in case its output never repeats.
const MAX_KILLS: usize = 40;

/// The interruptions that a command must survive.
#[derive(Clone, Copy)]
pub enum Kills {
    None,
    /// Whenever machinectl prints a new message, kill machinectl and this machine's agent.
    AtEachStep(&'static str),
}

pub struct Scenario {
    pub cluster: Cluster,
    /// The address of the Kubernetes API endpoint.
    pub endpoint: &'static str,
    /// The old and new control planes that are currently in the cluster.
    pub control_planes: BTreeSet<&'static str>,
    pub external_etcd: Option<&'static str>,
    /// The settings for `kubeadm init`.
    pub kubeadm: Value,
    pub workload: Option<Workload>,
    /// The periods in which requests may fail.
    pub faults: Vec<Range<Instant>>,
    started: Instant,
    current_step: String,
    failures: Vec<String>,
}

impl Scenario {
    /// Runs a test, and then reports all failed checks together.
    pub fn run(
        test_name: &str,
        names: &[&str],
        endpoint: &'static str,
        body: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut test = Self {
            cluster: Cluster::without_configs(test_name, names)?,
            endpoint,
            control_planes: BTreeSet::new(),
            external_etcd: None,
            kubeadm: json!({ "cluster": { "controlPlaneEndpoint": format!("{endpoint}:6443") } }),
            workload: None,
            faults: Vec::new(),
            started: Instant::now(),
            current_step: String::new(),
            failures: Vec::new(),
        };
        for directory in ["demo", "host-files"] {
            std::fs::create_dir(test.cluster.home().join(directory))?;
        }
        Net::enter_operator_namespace()?;
        let (home, image) = (test.cluster.home(), Image::from_env()?);
        let mut registry = Kubeadm::start_registry(home)?;
        let folders = [image.folder(), home].map(|path| path.display().to_string());
        registry.fill("addons.sh", &[&folders[0], &folders[1]])?;
        if let Err(error) = body(&mut test) {
            test.check(false, format!("cannot continue: {error:#}"));
            test.save_logs(names);
        }
        ensure!(
            test.failures.is_empty(),
            "failed checks:\n- {}",
            test.failures.join("\n- ")
        );
        test.cluster.done();
        Ok(())
    }

    /// Saves the journals and the pods' logs in the test's directory.
    fn save_logs(&self, names: &[&str]) {
        let collect = "(journalctl; tail -n 100 /var/log/pods/*/*/*) >/var/log/all 2>&1 || true";
        for name in names {
            let _ = self.on(name, collect).and_then(|_| {
                let logs = self.cluster.node_ref(name)?.path("/var/log/all")?;
                Ok(std::fs::copy(logs, self.path(&format!("../{name}.log")))?)
            });
        }
        let pods = self.sh("kubectl --request-timeout=10s get -A -o wide nodes,pods");
        eprintln!("{}", pods.unwrap_or_default());
    }

    fn log(&self, text: &str) {
        let now = jiff::Timestamp::now().strftime("%T");
        eprintln!("[{now} +{}s] {text}", self.started.elapsed().as_secs());
    }

    pub fn step(&mut self, name: impl Into<String>) {
        self.current_step = name.into();
        self.log(&format!("STEP {}", self.current_step));
    }

    /// Records a failure if the condition is false. The test continues, and fails at its end.
    pub fn check(&mut self, condition: bool, failure: impl std::fmt::Display) {
        if !condition {
            self.log(&format!("FAILED {failure}"));
            self.failures
                .push(format!("{}: {failure}", self.current_step));
        }
    }

    /// Runs a step that later steps do not depend on, and records its error.
    pub fn attempt(&mut self, name: &str, step: impl FnOnce(&mut Self) -> anyhow::Result<()>) {
        self.step(name);
        if let Err(error) = step(self) {
            self.check(false, format!("{error:#}"));
        }
    }

    /// Returns a path relative to the operator's working directory, which has the cluster file.
    pub fn path(&self, name: &str) -> PathBuf {
        self.cluster.config_dir().join(name)
    }

    pub fn read(&self, name: &str) -> anyhow::Result<String> {
        let bytes = std::fs::read(self.path(name)).with_context(|| format!("read {name}"))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    pub fn edit(&self, name: &str, edit: impl FnOnce(&mut Value)) -> anyhow::Result<()> {
        let mut document = serde_saphyr::from_str(&self.read(name)?)?;
        edit(&mut document);
        put(&self.path(name), &serde_json::to_string_pretty(&document)?)
    }

    /// Runs a script as the operator. Until the CAs are rotated, kubectl uses kubeadm's `admin.conf`.
    pub fn sh(&self, script: &str) -> anyhow::Result<String> {
        let [nsenter, network] = Net::operator_prefix();
        let directory = self.path("").display().to_string();
        let args = [&network, "env", "-C", &directory, "sh", "-ec", script];
        let kubeconfig = self.path("../kubeconfig");
        let env = [
            ("KUBECONFIG", kubeconfig.as_path()),
            ("HOME", self.cluster.home()),
        ];
        let output = run_quietly(
            Path::new(&nsenter),
            &args,
            &env,
            &Deadline::new(180, script),
        )?;
        ensure!(output.code == 0, "`{script}` failed: {}", output.stderr);
        Ok(output.stdout)
    }

    pub fn get(&self, objects: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(
            &self.sh(&format!("kubectl get -o json {objects}"))?,
        )?)
    }

    /// Runs a script on a machine, and syncs the files that the script has written.
    pub fn on(&self, name: &str, script: &str) -> anyhow::Result<String> {
        let script = format!("{script}\nsync -f /var");
        self.cluster.node_ref(name)?.sh(&script, 120)
    }

    pub fn address(&self, name: &str) -> String {
        let node = self.cluster.node_ref(name);
        node.map_or_else(|error| error.to_string(), |node| node.address.clone())
    }

    /// Returns kubectl's flag for a control plane's own API server.
    pub fn server_flag(&self, name: &str) -> String {
        format!("--server=https://{}:6443", self.address(name))
    }

    pub fn etcdctl(&mut self, args: &str) -> anyhow::Result<String> {
        let name = self.external_etcd.or(self.control_planes.first().copied());
        let node = self.cluster.node_ref(name.context("no etcd member")?)?;
        let mut pki = self.path("../etcd-client");
        if !pki.exists() {
            pki = node.path("/etc/kubernetes/pki/etcd")?;
        }
        let words: Vec<_> = args.split(' ').collect();
        let deadline = Deadline::new(20, format!("etcdctl {args}"));
        loop {
            let output = LocalEtcdctl(node).run_with(&pki, &words, &deadline)?;
            if output.code == 0 {
                return Ok(output.stdout);
            }
            std::thread::sleep(Duration::from_secs(1));
            deadline.left().context(output.stderr)?;
        }
    }

    /// Runs machinectl and logs its output as it arrives. Kills machinectl when `interrupt` returns
    /// `true` for a line. Returns the exit code, unless machinectl was killed, and the output.
    pub fn machinectl_until(
        &mut self,
        args: &str,
        mut interrupt: impl FnMut(&str) -> bool,
    ) -> anyhow::Result<(Option<i32>, String)> {
        let deadline = Deadline::new(1800, format!("machinectl {args}"));
        let log = File::create(self.path("../machinectl.log"))?;
        let mut command = self.cluster.operator_command("machinectl")?;
        command
            .args(args.split_whitespace())
            .current_dir(self.path(""));
        let mut child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        let mut logged = 0;
        loop {
            let status = child.try_wait()?;
            let output = self.read("../machinectl.log")?;
            let lines = output.split_inclusive('\n').skip(logged);
            for line in lines.filter_map(|line| line.strip_suffix('\n')) {
                logged += 1;
                self.log(&format!("  {line}"));
                if interrupt(line) {
                    child.kill()?;
                }
            }
            if let Some(status) = status {
                self.log(&format!("machinectl {args}: {status}"));
                let leaks = output.contains("PRIVATE KEY-----")
                    || output.contains(crate::old_cluster::ENCRYPTION_KEY);
                self.check(!leaks, format!("machinectl {args} printed a key"));
                deadline.left()?;
                return Ok((status.code(), output));
            }
            if deadline.left().is_err() {
                child.kill()?;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Runs machinectl, which must succeed.
    pub fn machinectl(&mut self, args: &str) -> anyhow::Result<String> {
        self.expect_exit(args, 0, Kills::None)
    }

    /// Repeats machinectl after each kill. The run that finishes must exit with `expected`.
    pub fn expect_exit(
        &mut self,
        args: &str,
        expected: i32,
        kills: Kills,
    ) -> anyhow::Result<String> {
        let (mut seen, mut killed) = (BTreeSet::new(), 0);
        loop {
            let may_kill = matches!(kills, Kills::AtEachStep(_)) && killed < MAX_KILLS;
            let (code, output) = self.machinectl_until(args, |line| {
                // Ignore counters, times and IDs.
                may_kill && seen.insert(line.replace(|c: char| c.is_ascii_hexdigit(), ""))
            })?;
            if let (None, true, Kills::AtEachStep(name)) = (code, may_kill, kills) {
                killed += 1;
                self.kill_agent(name)?;
                continue;
            }
            ensure!(
                code == Some(expected),
                "machinectl {args} exited with {code:?}, not {expected}:\n{output}"
            );
            return Ok(output);
        }
    }

    /// Kills an agent, and waits until the restarted agent listens.
    fn kill_agent(&mut self, name: &str) -> anyhow::Result<()> {
        let node = self.cluster.node(name)?;
        node.restart_by_kill("machined.service")?;
        let connect = format!("bash -c ': </dev/tcp/{}/50000'", node.address);
        self.sh(&format!("until {connect}; do sleep 0.2; done"))
            .map(drop)
    }
}
