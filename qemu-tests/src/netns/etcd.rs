//! Runs stock etcdctl against one member from inside its machine, so that it works even if the
//! member is cut off from the network.

use std::path::Path;

use anyhow::Context;
use serde_json::Value;

use super::node::Node;
use crate::command::{CommandOutput, run_quietly};
use crate::deadline::Deadline;

const PKI: &str = "/etc/kubernetes/pki/etcd";

/// The status that an etcd member reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdMemberStatus {
    /// The member ID.
    pub id: u64,
    /// The leader's member ID, or 0 if there is no leader.
    pub leader: u64,
    /// The Raft term.
    pub term: u64,
}

/// An etcdctl client for the member on one machine.
pub struct LocalEtcdctl<'a>(pub &'a Node);

impl LocalEtcdctl<'_> {
    /// Returns the member's ID, leader and term.
    pub fn status(&self, deadline: &Deadline) -> anyhow::Result<EtcdMemberStatus> {
        let output = self.run(&["endpoint", "status", "-w", "json"], deadline)?;
        let value: Value = serde_json::from_str(&output.stdout).context(output.stderr)?;
        let status = value
            .pointer("/0/Status")
            .context("etcdctl's output has no status")?;
        let number = |at: &str| status.pointer(at).and_then(Value::as_u64).unwrap_or(0);
        Ok(EtcdMemberStatus {
            id: number("/header/member_id"),
            leader: number("/leader"),
            term: number("/raftTerm"),
        })
    }

    /// Writes a key, and returns whether the write succeeded.
    pub fn put(&self, key: &str, value: &str, deadline: &Deadline) -> anyhow::Result<bool> {
        Ok(self.run(&["put", key, value], deadline)?.code == 0)
    }

    /// Reads a key from the member's local data with a serializable read, which needs no quorum.
    pub fn get(&self, key: &str, deadline: &Deadline) -> anyhow::Result<String> {
        let words = ["get", key, "--print-value-only", "--consistency=s"];
        Ok(self.run(&words, deadline)?.stdout.trim().to_owned())
    }

    /// Whether the member answers a client that uses the CA and the health check's certificate in
    /// `pki`, which is a copy of etcd's PKI directory.
    pub fn accepts(&self, pki: &Path, deadline: &Deadline) -> anyhow::Result<bool> {
        Ok(self.run_with(pki, &["get", "any"], deadline)?.code == 0)
    }

    /// Runs etcdctl, and returns its output whatever the exit code is.
    pub fn run(&self, args: &[&str], deadline: &Deadline) -> anyhow::Result<CommandOutput> {
        self.run_with(&self.0.path(PKI)?, args, deadline)
    }

    /// Like [`Self::run`], with the CA and the health check's certificate in `pki`.
    pub fn run_with(
        &self,
        pki: &Path,
        args: &[&str],
        deadline: &Deadline,
    ) -> anyhow::Result<CommandOutput> {
        let [nsenter, inside] = self.0.network_prefix()?;
        let option = |name: &str, file: &str| format!("--{name}={}", pki.join(file).display());
        let options = [
            option("cacert", "ca.crt"),
            option("cert", "healthcheck-client.crt"),
            option("key", "healthcheck-client.key"),
        ];
        let mut words = vec![inside.as_str(), "etcdctl", "--command-timeout=3s"];
        words.push("--endpoints=https://127.0.0.1:2379");
        words.extend(options.iter().map(String::as_str));
        words.extend(args);
        let env = [("ETCDCTL_API", Path::new("3"))];
        run_quietly(Path::new(&nsenter), &words, &env, deadline)
    }
}
