//! Operator actions on a cluster: running machinectl and kubectl from the operator's network
//! namespace, and waiting for conditions.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::cluster::Cluster;
use crate::command::{CommandOutput, run, run_quietly};
use crate::deadline::Deadline;
use crate::{Repository, SecretsFormat};

/// The limits of the pause between two checks of a condition.
const MIN_POLL_PAUSE: Duration = Duration::from_millis(250);
const MAX_POLL_PAUSE: Duration = Duration::from_secs(1);

/// An etcd member, as listed by `machinectl etcd members`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's name, which is empty before its first start.
    pub name: String,
    /// The member ID.
    pub id: String,
    /// Whether the member is a learner, which cannot vote.
    pub learner: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// Whether the member responds.
    pub reachable: bool,
}

impl Cluster {
    /// Returns the command line that runs `program` in the operator's network namespace, with the
    /// cluster's clock.
    pub(super) fn operator_words(&self, program: &str) -> Vec<String> {
        let prefix = super::Net::operator_prefix();
        [&prefix[..], &self.clock.prefix(), &[program.to_owned()]].concat()
    }

    /// Returns the machine's `name=address` value for `-n`.
    pub fn node_argument(&self, name: &str) -> anyhow::Result<String> {
        Ok(format!("{name}={}", self.node_ref(name)?.address))
    }

    /// Runs machinectl in the operator's network namespace. Returns its standard output, or an
    /// error if it fails.
    pub fn machinectl(&self, args: &[&str], seconds: u64) -> anyhow::Result<String> {
        succeeded(self.machinectl_output(args, seconds)?, "machinectl", args)
    }

    /// Like [`Self::machinectl`], but returns the output whatever the exit code is.
    pub fn machinectl_output(&self, args: &[&str], seconds: u64) -> anyhow::Result<CommandOutput> {
        let command = self.operator_words(&machinectl()?);
        let command: Vec<_> = command.iter().map(String::as_str).collect();
        let contexts = self.home().join("contexts.yaml");
        let env = [("MACHINECTL_CONFIG", contexts.as_path())];
        run(
            Path::new(command[0]),
            &[&command[1..], args].concat(),
            &env,
            seconds,
        )
    }

    /// Returns a command that runs a program in the operator's network namespace, with the operator's
    /// contexts. `machinectl` stands for the binary under test.
    pub fn operator_command(&self, program: &str) -> anyhow::Result<Command> {
        let program = match program {
            "machinectl" => machinectl()?,
            other => other.to_owned(),
        };
        let words = self.operator_words(&program);
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(Stdio::null());
        command.env("MACHINECTL_CONFIG", self.home().join("contexts.yaml"));
        Ok(command)
    }

    /// Like [`Self::machinectl_output`], but without logging. Use it for polling.
    pub fn machinectl_quietly(
        &self,
        args: &[&str],
        deadline: &Deadline,
    ) -> anyhow::Result<CommandOutput> {
        let command = self.operator_words(&machinectl()?);
        let command: Vec<_> = command.iter().map(String::as_str).collect();
        let contexts = self.home().join("contexts.yaml");
        let env = [("MACHINECTL_CONFIG", contexts.as_path())];
        run_quietly(
            Path::new(command[0]),
            &[&command[1..], args].concat(),
            &env,
            deadline,
        )
    }

    /// Creates a repository with the cluster's encrypted secrets, and without a cluster file.
    pub fn repository(&self, format: SecretsFormat) -> anyhow::Result<Repository> {
        let secrets = self.documents.join("secrets.yaml");
        Repository::new(
            self.home(),
            &super::Net::operator_prefix(),
            &secrets,
            format,
        )
    }

    /// Creates a repository with age secrets and the cluster file that `gen cluster` derives from
    /// the machines' configs.
    pub fn repository_from_configs(&self) -> anyhow::Result<Repository> {
        let repository = self.repository(SecretsFormat::Age)?;
        let from = format!("--from={}", self.documents.display());
        let output = format!("--output={}", repository.path("cluster.yaml").display());
        self.machinectl(
            &["gen", "cluster", &from, "--secrets=secrets.age", &output],
            60,
        )?;
        Ok(repository)
    }

    /// Runs stock kubectl in the operator's network namespace, as administrator, against the
    /// cluster endpoint.
    pub fn kubectl(&self, args: &[&str], deadline: &Deadline) -> anyhow::Result<CommandOutput> {
        let command = self.operator_words("kubectl");
        let command: Vec<_> = command.iter().map(String::as_str).collect();
        let timeout_flag = "--request-timeout=10s";
        let words = [&command[1..], &[timeout_flag], args].concat();
        let kubeconfig = self.home().join("kubeconfig");
        let env = [("KUBECONFIG", kubeconfig.as_path())];
        run_quietly(Path::new(command[0]), &words, &env, deadline)
    }

    /// Waits until the machines are in maintenance mode, and applies their configs with one
    /// command.
    pub fn enrol(&self, names: &[&str]) -> anyhow::Result<()> {
        for name in names {
            self.node_ref(name)?.console("machined: maintenance", 60)?;
        }
        let at: Vec<_> = names
            .iter()
            .map(|name| self.node_argument(name))
            .collect::<Result<_, _>>()?;
        let files = names.iter().map(|name| {
            let path = self.documents.join(format!("{name}.yaml"));
            path.display().to_string()
        });
        let files: Vec<_> = files.collect();
        let at = at.join(",");
        let mut words = vec!["apply-config", "-n", at.as_str()];
        for file in &files {
            words.extend(["-f", file]);
        }
        self.machinectl(&words, 60).map(drop)
    }

    /// Bootstraps the cluster on a machine, waits for that to finish, and fetches the kubeconfig.
    pub fn bootstrap(&self, name: &str, seconds: u64) -> anyhow::Result<()> {
        let at = self.node_argument(name)?;
        self.machinectl(
            &["bootstrap", "-n", &at, "--wait", "--timeout", "10h"],
            seconds,
        )?;
        self.fetch_kubeconfig(name)
    }

    /// Waits until these machines have reached the state that their configs describe.
    pub fn until_settled(&self, names: &[&str]) -> anyhow::Result<()> {
        names.iter().try_for_each(|name| {
            let at = self.node_argument(name)?;
            self.machinectl(&["status", "-n", &at, "--wait", "--timeout", "10h"], 400)
                .map(drop)
        })
    }

    /// Fetches the administrator's kubeconfig from a machine.
    pub fn fetch_kubeconfig(&self, name: &str) -> anyhow::Result<()> {
        let path = self.home().join("kubeconfig").display().to_string();
        let at = self.node_argument(name)?;
        self.machinectl(&["kubeconfig", "-n", &at, "-o", &path], 60)
            .map(drop)
    }

    /// Returns the etcd members as reported by one of the machines in `at`.
    pub fn members(&self, at: &[&str], deadline: &Deadline) -> anyhow::Result<Vec<Member>> {
        let at: Vec<_> = at
            .iter()
            .map(|name| self.node_argument(name))
            .collect::<Result<_, _>>()?;
        let at = at.join(",");
        let output =
            self.machinectl_quietly(&["etcd", "members", "-n", &at, "-o", "json"], deadline)?;
        let text = succeeded(output, "machinectl", &["etcd", "members"])?;
        let value: Value = serde_json::from_str(&text)?;
        let members = value["members"]
            .as_array()
            .context("the output of `etcd members` has no member list")?;
        let text = |member: &Value, key: &str| member[key].as_str().unwrap_or_default().to_owned();
        let member = |member: &Value| Member {
            name: text(member, "name"),
            id: text(member, "id"),
            learner: member["learner"] == Value::Bool(true),
            leader: member["leader"] == Value::Bool(true),
            reachable: text(member, "silent").is_empty(),
        };
        Ok(members.iter().map(member).collect())
    }

    /// Returns the names of the Ready nodes, in sorted order.
    pub fn ready_nodes(&self, deadline: &Deadline) -> anyhow::Result<Vec<String>> {
        self.ready_nodes_via(&[], deadline)
    }

    fn ready_nodes_via(&self, server: &[&str], deadline: &Deadline) -> anyhow::Result<Vec<String>> {
        let columns = "jsonpath={range .items[*]}{.metadata.name} \
            {.status.conditions[?(@.type==\"Ready\")].status}{\"\\n\"}{end}";
        let args = [&["get", "nodes", "-o", columns], server].concat();
        let table = succeeded(self.kubectl(&args, deadline)?, "kubectl", &args)?;
        let names = table.lines().filter_map(|line| line.strip_suffix(" True"));
        Ok(names.map(str::to_owned).collect())
    }

    /// Waits until these machines are etcd voters and Ready nodes, and etcd has no other members.
    pub fn until_joined(&mut self, names: &[&str], seconds: u64) -> anyhow::Result<()> {
        let what = format!("{} to be voters and Ready", names.join(", "));
        let first = names.first().map_or("", |name| name).to_owned();
        let mut names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        names.sort();
        self.until(seconds, &what, |this, deadline| {
            let all: Vec<_> = names.iter().map(String::as_str).collect();
            let members = this.members(&all, deadline)?;
            let voters = members.iter().filter(|m| !m.learner && m.reachable);
            let mut voters: Vec<_> = voters.map(|m| m.name.clone()).collect();
            voters.sort();
            ensure!(
                members.len() == names.len() && voters == names,
                "the etcd members are {members:?}"
            );
            // Query one API server directly. The endpoint may lead to an API server that accepts
            // connections seconds before it responds.
            let server = format!("--server=https://{}:6443", this.node_ref(&first)?.address);
            let ready = this.ready_nodes_via(&[&server], deadline)?;
            let missing = names.iter().find(|name| !ready.contains(name));
            ensure!(missing.is_none(), "the Ready nodes are {ready:?}");
            Ok(())
        })
    }

    /// Waits until these machines are reachable etcd voters, and etcd has no other members.
    pub fn until_voters(&mut self, names: &[&str], seconds: u64) -> anyhow::Result<()> {
        let what = format!("{} to be voters", names.join(", "));
        self.until(seconds, &what, |this, deadline| {
            let members = this.members(names, deadline)?;
            let voters = members.iter().filter(|m| !m.learner && m.reachable);
            let mut voters: Vec<_> = voters.map(|m| m.name.as_str()).collect();
            voters.sort_unstable();
            ensure!(
                members.len() == names.len() && voters == names,
                "the etcd members are {members:?}"
            );
            Ok(())
        })
    }

    /// Waits until a machine has left etcd on request. Its data has then been set aside, and it can
    /// rejoin.
    pub fn until_left_etcd(&mut self, name: &str) -> anyhow::Result<()> {
        let at = self.node_argument(name)?;
        let what = format!("{name} to have left etcd");
        self.until(180, &what, |this, deadline| {
            let status = this
                .machinectl_quietly(&["status", "-n", &at], deadline)?
                .stdout;
            ensure!(
                status.contains("left etcd at an operator's request"),
                "{status}"
            );
            Ok(())
        })
    }

    /// Waits until `rollout status` from any control plane contains `expected`, and returns the
    /// full output.
    pub fn until_rollout(&mut self, expected: &str, seconds: u64) -> anyhow::Result<String> {
        let mut stdout = String::new();
        self.until(
            seconds,
            &format!("the rollout status to contain {expected:?}"),
            |this, deadline| {
                let output = this.machinectl_quietly(
                    &["rollout", "status", "--request-timeout", "3s"],
                    deadline,
                )?;
                stdout = output.stdout;
                let last = stdout.lines().find(|line| line.starts_with("rollout of"));
                ensure!(
                    stdout.contains(expected),
                    "{}",
                    last.unwrap_or(&output.stderr)
                );
                Ok(())
            },
        )?;
        eprintln!("{stdout}");
        Ok(stdout)
    }

    /// Retries kubectl with these space-separated arguments until it succeeds, and returns its
    /// output.
    pub fn until_kubectl(&mut self, args: &str) -> anyhow::Result<String> {
        let mut stdout = String::new();
        self.until(120, args, |this, deadline| {
            let output = this.kubectl(&args.split(' ').collect::<Vec<_>>(), deadline)?;
            stdout = output.stdout;
            ensure!(output.code == 0, "{}", output.stderr);
            Ok(())
        })?;
        Ok(stdout)
    }

    /// Polls `check` until it succeeds. On timeout, the error includes the last failure.
    pub fn until(
        &mut self,
        seconds: u64,
        what: &str,
        mut check: impl FnMut(&mut Self, &Deadline) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let deadline = Deadline::new(seconds, what);
        let mut last_error = String::new();
        loop {
            let started = Instant::now();
            let Err(why) = check(self, &deadline) else {
                return Ok(());
            };
            let text = format!("{why:#}");
            if text != last_error {
                eprintln!("not yet: {text}");
                last_error = text;
            }
            deadline.left().with_context(|| last_error.clone())?;
            // Back off, because each check starts kubectl or machinectl and takes CPU time from
            // other tests' clusters.
            std::thread::sleep((2 * started.elapsed()).clamp(MIN_POLL_PAUSE, MAX_POLL_PAUSE));
        }
    }
}

fn machinectl() -> anyhow::Result<String> {
    let path = std::env::var("MACHINECTL");
    path.context(
        "MACHINECTL must be set to the path of the machinectl under test: run the tests with \
         `just`",
    )
}

fn succeeded(output: CommandOutput, program: &str, args: &[&str]) -> anyhow::Result<String> {
    let (code, why) = (output.code, output.stderr);
    ensure!(code == 0, "{program} {}: {code}: {why}", args.join(" "));
    Ok(output.stdout)
}
