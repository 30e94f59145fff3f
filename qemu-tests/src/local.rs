//! A cluster of `machinectl cluster create`, in a story's folder.

use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::{Afterwards, Image, kubectl, machinectl};

/// For a command that waits for several emulated machines.
const LONG: u64 = 3600;

/// Its machines go with it.
pub struct LocalCluster<'a> {
    /// The story's folder.
    pub home: &'a Path,
    name: &'static str,
    _destroyed: Afterwards,
}

impl<'a> LocalCluster<'a> {
    /// One that is yet to be created.
    pub fn new(home: &'a Path, name: &'static str) -> anyhow::Result<Self> {
        Ok(Self {
            home,
            name,
            _destroyed: Afterwards::machinectl(home, &["cluster", "destroy", name])?,
        })
    }

    /// Makes it of machines that start by their firmware, and so can take a release; `more` goes to `cluster create`.
    pub fn create_upgradable(
        &self,
        image: &Image,
        control_planes: usize,
        workers: usize,
        more: &[&str],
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
        self.machinectl(&[&create, more].concat()).map(drop)
    }

    /// Runs a command in its context.
    pub fn machinectl(&self, args: &[&str]) -> anyhow::Result<String> {
        machinectl(self.home, args, LONG)
    }

    /// The administrator's.
    pub fn kubeconfig(&self) -> PathBuf {
        self.home
            .join(format!("machinectl/clusters/{}/kubeconfig", self.name))
    }

    /// Asks the API server of this machine, whoever else is there.
    pub fn kubectl(&self, at: &str, args: &[&str]) -> anyhow::Result<String> {
        let list = self.machinectl(&["cluster", "list", "-o", "json"])?;
        let list: serde_json::Value = serde_json::from_str(&list)?;
        let machines = list[0]["machines"].as_array().context("no machines")?;
        let machine = machines.iter().find(|m| m["name"] == at);
        let address = machine.and_then(|m| m["kubernetesApi"].as_str());
        let server = format!("https://{}", address.context("no such machine")?);
        kubectl(
            &self.kubeconfig(),
            &[&["--server", &server], args].concat(),
            900,
        )
    }
}
