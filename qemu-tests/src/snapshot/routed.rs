//! Splits a long scenario on a [`RoutedCluster`] into several tests, as [`super::Stage`] does for a
//! local cluster.

use std::path::Path;
use std::time::Instant;

use anyhow::Context;

use super::cache::{Cache, Entry, Key};
use super::cluster::{HOME, load_memory, save_memory};
use super::stage::save_support_bundle;
use super::{copy_directory, with_image, with_qemu};
use crate::{Image, RoutedCluster, TestDir, Topology};

/// One test of a scenario, which continues from the previous stage's snapshot.
pub struct RoutedStage {
    /// A unique name, which is used for the test's directory and for the snapshot.
    pub name: &'static str,
    /// The machines and add-ons that the stage uses, including the machines of earlier stages.
    pub topology: &'static Topology,
    /// The stage whose cluster this stage continues with. If `None`, no machine is running yet.
    pub after: Option<&'static RoutedStage>,
    /// The stage's actions and assertions.
    pub steps: fn(&mut RoutedCluster<'_>) -> anyhow::Result<()>,
}

impl RoutedStage {
    /// Runs a stage that no other stage follows. Earlier stages without a snapshot run first.
    pub fn run(&self) -> anyhow::Result<()> {
        self.run_saving_to(None)
    }

    /// Like [`Self::run`], and replaces the stage's snapshot.
    pub fn run_and_save(&self) -> anyhow::Result<()> {
        Cache::clusters().remove(self.key()?)?;
        self.snapshot().map(drop)
    }

    /// Runs `steps` on this stage's snapshot, in a test directory called `name`. The stage runs first
    /// if it has no snapshot.
    pub(crate) fn continue_with(
        &self,
        name: &str,
        steps: impl FnOnce(&mut RoutedCluster<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.run_steps(name, Some(self.snapshot()?), steps, None)
    }

    fn snapshot(&self) -> anyhow::Result<Entry> {
        Cache::clusters().get_or_create(self.key()?, |folder| self.run_saving_to(Some(folder)))
    }

    fn run_saving_to(&self, folder: Option<&Path>) -> anyhow::Result<()> {
        let previous = self.after.map(Self::snapshot).transpose()?;
        self.run_steps(self.name, previous, self.steps, folder)
    }

    fn run_steps(
        &self,
        name: &str,
        previous: Option<Entry>,
        steps: impl FnOnce(&mut RoutedCluster<'_>) -> anyhow::Result<()>,
        folder: Option<&Path>,
    ) -> anyhow::Result<()> {
        let (started, test_dir) = (Instant::now(), TestDir::new(name)?);
        let home = test_dir.path();
        if let Some(snapshot) = &previous {
            copy_directory(&snapshot.path().join(HOME), home)?;
        }
        let mut cluster = RoutedCluster::new(self.topology, &test_dir)?;
        if let Some(snapshot) = previous {
            cluster.start_paused()?;
            load_memory(cluster.monitors()?, &snapshot.path())?;
        }
        steps(&mut cluster)
            .inspect_err(|_| save_support_bundle(home))
            .with_context(|| format!("stage {name} failed"))?;
        if let Some(folder) = folder {
            save_memory(cluster.monitors()?, folder)?;
        }
        drop(cluster);
        if let Some(folder) = folder {
            // Each stage fills the registry again.
            if !self.topology.addons.is_empty() {
                std::fs::remove_dir_all(home.join("registry"))?;
            }
            copy_directory(home, &folder.join(HOME))?;
        }
        test_dir.done();
        eprintln!("stage {name} passed in {} s", started.elapsed().as_secs());
        Ok(())
    }

    /// The key does not cover the stages' code. After you change a stage, run that stage again.
    fn key(&self) -> anyhow::Result<Key> {
        with_qemu(with_image(Key::new(self.name), &Image::from_env()?)?)
    }
}
