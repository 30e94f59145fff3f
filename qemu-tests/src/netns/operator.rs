//! Operator actions on a cluster: running machinectl and kubectl from the operator's network
//! namespace, and waiting for conditions.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::cluster::Cluster;
use crate::command::{Ran, run, run_quietly};
use crate::deadline::Deadline;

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
    pub answers: bool,
}

impl Cluster {
    /// Returns the machine's `name=address` value for `-n`.
    pub fn at(&self, name: &str) -> anyhow::Result<String> {
        Ok(format!("{name}={}", self.named(name)?.address))
    }

    /// Runs machinectl in the operator's network namespace. Returns its standard output, or an
    /// error if it fails.
    pub fn machinectl(&self, args: &[&str], seconds: u64) -> anyhow::Result<String> {
        succeeded(self.machinectl_ends(args, seconds)?, "machinectl", args)
    }

    /// Like [`Self::machinectl`], but returns the output whatever the exit code is.
    pub fn machinectl_ends(&self, args: &[&str], seconds: u64) -> anyhow::Result<Ran> {
        let seated = self.programs.seated(&machinectl()?);
        let seated: Vec<_> = seated.iter().map(String::as_str).collect();
        let contexts = self.home().join("contexts.yaml");
        let env = [("MACHINECTL_CONFIG", contexts.as_path())];
        run(
            Path::new(seated[0]),
            &[&seated[1..], args].concat(),
            &env,
            seconds,
        )
    }

    /// Like [`Self::machinectl_output`], but without logging. Use it for polling.
    pub fn ask(&self, args: &[&str], deadline: &Deadline) -> anyhow::Result<Ran> {
        let seated = self.programs.seated(&machinectl()?);
        let seated: Vec<_> = seated.iter().map(String::as_str).collect();
        let contexts = self.home().join("contexts.yaml");
        let env = [("MACHINECTL_CONFIG", contexts.as_path())];
        run_quietly(
            Path::new(seated[0]),
            &[&seated[1..], args].concat(),
            &env,
            deadline,
        )
    }

    /// Runs stock kubectl in the operator's network namespace, as administrator, against the
    /// cluster endpoint.
    pub fn kubectl(&self, args: &[&str], deadline: &Deadline) -> anyhow::Result<Ran> {
        let seated = self.programs.seated("kubectl");
        let seated: Vec<_> = seated.iter().map(String::as_str).collect();
        let patience = "--request-timeout=10s";
        let words = [&seated[1..], &[patience], args].concat();
        let kubeconfig = self.home().join("kubeconfig");
        let env = [("KUBECONFIG", kubeconfig.as_path())];
        run_quietly(Path::new(seated[0]), &words, &env, deadline)
    }

    /// Waits until the machines are in maintenance mode, and applies their configs with one
    /// command.
    pub fn enrol(&self, names: &[&str]) -> anyhow::Result<()> {
        for name in names {
            self.named(name)?.console("machined: maintenance", 60)?;
        }
        let at: Vec<_> = names
            .iter()
            .map(|name| self.at(name))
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
        let at = self.at(name)?;
        self.machinectl(
            &["bootstrap", "-n", &at, "--wait", "--timeout", "10h"],
            seconds,
        )?;
        self.take_kubeconfig(name)
    }

    /// Fetches the administrator's kubeconfig from a machine.
    pub fn take_kubeconfig(&self, name: &str) -> anyhow::Result<()> {
        let path = self.home().join("kubeconfig").display().to_string();
        let at = self.at(name)?;
        self.machinectl(&["kubeconfig", "-n", &at, "-o", &path], 60)
            .map(drop)
    }

    /// Returns the etcd members as reported by one of the machines in `at`.
    pub fn members(&self, at: &[&str], deadline: &Deadline) -> anyhow::Result<Vec<Member>> {
        let at: Vec<_> = at
            .iter()
            .map(|name| self.at(name))
            .collect::<Result<_, _>>()?;
        let at = at.join(",");
        let ran = self.ask(&["etcd", "members", "-n", &at, "-o", "json"], deadline)?;
        let text = succeeded(ran, "machinectl", &["etcd", "members"])?;
        let value: Value = serde_json::from_str(&text)?;
        let members = value["members"].as_array().context("the output of `etcd members` has no member list")?;
        let text = |member: &Value, key: &str| member[key].as_str().unwrap_or_default().to_owned();
        let member = |member: &Value| Member {
            name: text(member, "name"),
            id: text(member, "id"),
            learner: member["learner"] == Value::Bool(true),
            leader: member["leader"] == Value::Bool(true),
            answers: text(member, "silent").is_empty(),
        };
        Ok(members.iter().map(member).collect())
    }

    /// Returns the names of the Ready nodes, in sorted order.
    pub fn ready(&self, deadline: &Deadline) -> anyhow::Result<Vec<String>> {
        self.ready_by(&[], deadline)
    }

    fn ready_by(&self, server: &[&str], deadline: &Deadline) -> anyhow::Result<Vec<String>> {
        let columns = "jsonpath={range .items[*]}{.metadata.name} \
            {.status.conditions[?(@.type==\"Ready\")].status}{\"\\n\"}{end}";
        let args = [&["get", "nodes", "-o", columns], server].concat();
        let table = succeeded(self.kubectl(&args, deadline)?, "kubectl", &args)?;
        let names = table.lines().filter_map(|line| line.strip_suffix(" True"));
        Ok(names.map(str::to_owned).collect())
    }

    /// Waits until these machines are etcd voters and Ready nodes, and etcd has no other members.
    pub fn until_together(&mut self, names: &[&str], seconds: u64) -> anyhow::Result<()> {
        let what = format!("{} to be voters and Ready", names.join(", "));
        let first = names.first().map_or("", |name| name).to_owned();
        let mut names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        names.sort();
        self.until(seconds, &what, |this, deadline| {
            let all: Vec<_> = names.iter().map(String::as_str).collect();
            let members = this.members(&all, deadline)?;
            let voters = members.iter().filter(|m| !m.learner && m.answers);
            let mut voters: Vec<_> = voters.map(|m| m.name.clone()).collect();
            voters.sort();
            ensure!(
                members.len() == names.len() && voters == names,
                "the etcd members are {members:?}"
            );
            // Query one API server directly. The endpoint may lead to an API server that accepts
            // connections seconds before it responds.
            let server = format!("--server=https://{}:6443", this.named(&first)?.address);
            let ready = this.ready_by(&[&server], deadline)?;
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
            let voters = members.iter().filter(|m| !m.learner && m.answers);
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
    pub fn until_left(&mut self, name: &str) -> anyhow::Result<()> {
        let at = self.at(name)?;
        let what = format!("{name} to have left etcd");
        self.until(180, &what, |this, deadline| {
            let status = this.ask(&["status", "-n", &at], deadline)?.stdout;
            ensure!(status.contains("left etcd at an operator's request"), "{status}");
            Ok(())
        })
    }

    /// Polls `check` until it succeeds. On timeout, the error includes the last failure.
    pub fn until(
        &mut self,
        seconds: u64,
        what: &str,
        mut holds: impl FnMut(&mut Self, &Deadline) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let deadline = Deadline::new(seconds, what);
        let mut told = String::new();
        loop {
            let started = Instant::now();
            let Err(why) = holds(self, &deadline) else {
                return Ok(());
            };
            let text = format!("{why:#}");
            if text != told {
                eprintln!("not yet: {text}");
                told = text;
            }
            deadline.left().with_context(|| told.clone())?;
            // Back off, because each check starts kubectl or machinectl and takes CPU time from
            // other tests' clusters.
            std::thread::sleep((2 * started.elapsed()).clamp(MIN_POLL_PAUSE, MAX_POLL_PAUSE));
        }
    }
}

fn machinectl() -> anyhow::Result<String> {
    let path = std::env::var("MACHINECTL");
    path.context("MACHINECTL must be set to the path of the machinectl under test: run the tests with `just`")
}

fn succeeded(ran: Ran, program: &str, args: &[&str]) -> anyhow::Result<String> {
    let (code, why) = (ran.code, ran.stderr);
    ensure!(code == 0, "{program} {}: {code}: {why}", args.join(" "));
    Ok(ran.stdout)
}
