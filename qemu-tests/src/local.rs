//! Manages a cluster from `machinectl cluster create` in a test's directory.

use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::{CleanupCommand, Image, kubectl, machinectl};

/// The timeout for a command that waits for several emulated machines.
const TIMEOUT_SECONDS: u64 = 3600;

/// A local cluster whose machines are destroyed when this value is dropped.
pub struct LocalCluster<'a> {
    /// The test's directory.
    pub home: &'a Path,
    name: &'static str,
    _cleanup: CleanupCommand,
}

impl Drop for LocalCluster<'_> {
    /// Copies the console logs out of the cluster's folder, which the cleanup deletes. A failed test
    /// keeps its home folder.
    fn drop(&mut self) {
        for file in std::fs::read_dir(self.folder())
            .into_iter()
            .flatten()
            .flatten()
        {
            if file.file_name().to_string_lossy().ends_with(".console.log")
                && let Err(error) = std::fs::copy(file.path(), self.home.join(file.file_name()))
            {
                eprintln!("cannot keep {}: {error}", file.path().display());
            }
        }
    }
}

impl<'a> LocalCluster<'a> {
    /// Prepares the cleanup of a cluster with this name, but does not create the cluster.
    pub fn new(home: &'a Path, name: &'static str) -> anyhow::Result<Self> {
        Ok(Self {
            home,
            name,
            _cleanup: CleanupCommand::machinectl(home, &["cluster", "destroy", name])?,
        })
    }

    /// Creates the cluster with machines that boot through firmware, so that they can be upgraded.
    /// `extra_args` is passed to `cluster create`.
    pub fn create_upgradable(
        &self,
        image: &Image,
        control_planes: usize,
        workers: usize,
        extra_args: &[&str],
    ) -> anyhow::Result<()> {
        let create = [
            "cluster",
            "create",
            self.name,
            "--firmware",
            &format!("--image={}", image.folder().display()),
            &format!("--control-planes={control_planes}"),
            &format!("--workers={workers}"),
        ];
        self.machinectl(&[&create, extra_args].concat()).map(drop)
    }

    /// Runs machinectl with the cluster's context.
    pub fn machinectl(&self, args: &[&str]) -> anyhow::Result<String> {
        machinectl(self.home, args, TIMEOUT_SECONDS)
    }

    /// Returns the path of the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.folder().join("kubeconfig")
    }

    /// Returns the cluster's name.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the directory in which machinectl keeps the cluster's files.
    pub fn folder(&self) -> PathBuf {
        self.home.join("machinectl/clusters").join(self.name)
    }

    /// Returns the path of `cluster.yaml`.
    pub fn file(&self) -> String {
        self.folder().join("cluster.yaml").display().to_string()
    }

    /// Counts a machine's reboots since its QEMU process started, from the kernel's message in the
    /// console log.
    pub fn count_reboots(&self, machine: &str) -> anyhow::Result<usize> {
        let path = self.folder().join(format!("{machine}.console.log"));
        let log =
            std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let log = String::from_utf8_lossy(&log);
        Ok(log.matches("reboot: Restarting system").count())
    }

    pub(crate) fn machine_names(&self) -> anyhow::Result<Vec<String>> {
        let machines = self.machines()?;
        let names = machines.iter().filter_map(|m| m["name"].as_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn machines(&self) -> anyhow::Result<Vec<serde_json::Value>> {
        let list = self.machinectl(&["cluster", "list", "-o", "json"])?;
        let list: serde_json::Value = serde_json::from_str(&list)?;
        let machines = list[0]["machines"].as_array().cloned();
        machines.context("`cluster list` shows no machines")
    }

    /// Runs kubectl directly against the API server of the machine named `at`.
    pub fn kubectl(&self, at: &str, args: &[&str]) -> anyhow::Result<String> {
        let machines = self.machines()?;
        let machine = machines.iter().find(|m| m["name"] == at);
        let address = machine.and_then(|m| m["kubernetesApi"].as_str());
        let server = format!(
            "https://{}",
            address.context("the cluster has no such machine with an API server")?
        );
        kubectl(
            &self.kubeconfig(),
            &[&["--server", &server], args].concat(),
            900,
        )
    }
}
