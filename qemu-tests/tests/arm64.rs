//! Tests the arm64 image on emulated UEFI servers. Run these tests with `just e2e arm64`.

#[path = "arm64/mirror.rs"]
mod mirror;
#[path = "arm64/mixed_cluster.rs"]
mod mixed_cluster;
#[path = "arm64/server.rs"]
mod server;

use anyhow::{Context, ensure};
use qemu_tests::Image;

fn arm64_image() -> anyhow::Result<Image> {
    Image::arm64_from_env()?.context("ARM64_IMAGE is not set: run `just e2e arm64`")
}

fn ensure_contains(text: &str, expected: &str) -> anyhow::Result<()> {
    ensure!(text.contains(expected), "expected {expected:?} in:\n{text}");
    Ok(())
}

/// Collects the failures of checks on which later steps do not depend, because a run takes long.
#[derive(Default)]
struct Checks {
    failures: Vec<String>,
}

impl Checks {
    fn record(&mut self, name: &str, result: anyhow::Result<()>) {
        match result {
            Ok(()) => eprintln!("check passed: {name}"),
            Err(error) => {
                eprintln!("check FAILED: {name}: {error:#}");
                self.failures.push(format!("{name}: {error:#}"));
            }
        }
    }

    /// Fails if any check has failed.
    fn finish(self) -> anyhow::Result<()> {
        ensure!(self.failures.is_empty(), "{}", self.failures.join("\n\n"));
        Ok(())
    }
}
