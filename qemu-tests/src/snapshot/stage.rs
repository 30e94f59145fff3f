//! Splits a long scenario on one local cluster into several tests.
//!
//! Each test runs one stage on the snapshot that the previous stage saved. A stage that fails can
//! therefore be repeated without the stages before it.

use std::path::Path;
use std::time::Instant;

use anyhow::Context;

use super::cache::{Cache, Entry, Key};
use super::{cluster, with_image, with_qemu};
use crate::{Image, LocalCluster, TestDir, binary, machinectl};

const CLUSTER_NAME: &str = "ha";

/// The timeout for collecting a support bundle from all machines.
const SUPPORT_SECONDS: u64 = 300;

/// One step of a long end-to-end test, such as creating a cluster of VMs or upgrading its OS. Each
/// stage runs as a separate test.
pub struct Stage {
    /// A unique name, which is used for the test's directory and for the snapshot.
    pub name: &'static str,
    /// The stage whose cluster this stage continues with. If `None`, `steps` creates the cluster.
    pub after: Option<&'static Stage>,
    /// The stage's actions and assertions.
    pub steps: fn(&LocalCluster<'_>) -> anyhow::Result<()>,
}

impl Stage {
    /// Runs a stage that no other stage follows. Earlier stages without a snapshot run first.
    pub fn run(&self) -> anyhow::Result<()> {
        self.run_then(|_| Ok(()))
    }

    /// Like [`Self::run`], and saves the cluster for later stages. The stage runs even if it has a
    /// snapshot already.
    pub fn run_and_save(&self) -> anyhow::Result<()> {
        // If the stage fails this time, later stages must not continue from an earlier success.
        Cache::clusters().remove(self.key()?)?;
        self.snapshot().map(drop)
    }

    /// Returns the snapshot from the end of this stage, and runs the stage if there is none.
    fn snapshot(&self) -> anyhow::Result<Entry> {
        Cache::clusters().get_or_create(self.key()?, |folder| {
            self.run_then(|cluster| cluster::save(cluster, folder))
        })
    }

    fn run_then(
        &self,
        finish: impl FnOnce(&LocalCluster<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let previous = self.after.map(Self::snapshot).transpose()?;
        let started = Instant::now();
        eprintln!("starting stage {}", self.name);
        let test_dir = TestDir::new(self.name)?;
        let cluster = LocalCluster::new(test_dir.path(), CLUSTER_NAME)?;
        if let Some(snapshot) = previous {
            restore(&cluster, &snapshot.path())?;
        }
        (self.steps)(&cluster)
            .inspect_err(|_| save_support_bundle(cluster.home))
            .with_context(|| format!("stage {} failed", self.name))?;
        finish(&cluster)?;
        drop(cluster);
        test_dir.done();
        let seconds = started.elapsed().as_secs();
        eprintln!("stage {} passed in {seconds} s", self.name);
        Ok(())
    }

    /// The key does not cover the stages' code. After you change a stage, run that stage again.
    fn key(&self) -> anyhow::Result<Key> {
        let key = Key::new(self.name).with_file(&binary("MACHINECTL", "machinectl")?)?;
        with_qemu(with_image(key, &Image::from_env()?)?)
    }
}

/// Saves the machines' events and logs in the test's directory, before the machines are destroyed.
pub(super) fn save_support_bundle(home: &Path) {
    let file = home.join("support.tar.gz").display().to_string();
    match machinectl(home, &["support", "--file", &file], SUPPORT_SECONDS) {
        Ok(_) => eprintln!("the machines' events and logs are in {file}"),
        Err(error) => eprintln!("the support bundle is missing or incomplete: {error:#}"),
    }
}

fn restore(cluster: &LocalCluster<'_>, snapshot: &Path) -> anyhow::Result<()> {
    cluster::load(cluster, snapshot).with_context(|| {
        format!(
            "cannot restore the cluster from {}; run the previous stage again to replace this \
             snapshot",
            snapshot.display()
        )
    })
}
