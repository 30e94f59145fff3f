//! Benchmark settings, read from the environment variables that `just bench` sets.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use qemu_tests::Image;

/// The names of the benchmarks, in table order.
const PARTS: [&str; 24] = [
    "ready",
    "boot",
    "encryption",
    "upgrade",
    "tunnel",
    "containers",
    "configs",
    "gitops",
    "pools",
    "login",
    "join",
    "minor",
    "learner",
    "load",
    "endpoint",
    "balancer",
    "agents",
    "terraform",
    "look",
    "rollout",
    "batches",
    "diagnostics",
    "secrets",
    "sizes",
];

/// The paths of the binaries under test, and how many times each benchmark runs.
pub struct Settings {
    /// The release build of the CLI.
    pub machinectl: PathBuf,
    /// The release build of the agent.
    pub machined: PathBuf,
    /// The directory of the image's Kubernetes binaries, including kubeadm.
    pub kubernetes: PathBuf,
    /// The repository's `image` directory.
    pub scripts: PathBuf,
    /// The number of rounds for benchmarks that build a cluster.
    pub rounds: usize,
    /// How many times each machine is booted.
    pub boots: usize,
    /// How many times each endpoint fault is injected.
    pub faults: usize,
    parts: Vec<String>,
}

impl Settings {
    /// Reads the settings from the environment. `parts` selects benchmarks; an empty list selects
    /// all.
    pub fn from_env(parts: Vec<String>) -> anyhow::Result<Self> {
        for part in &parts {
            ensure!(
                PARTS.contains(&part.as_str()),
                "unknown benchmark {part:?}: choose from {}",
                PARTS.join(", ")
            );
        }
        Ok(Self {
            machinectl: path("MACHINECTL")?,
            machined: path("MACHINED_BINARY")?,
            kubernetes: path("KUBERNETES_BINARIES")?,
            scripts: path("IMAGE_SCRIPTS")?,
            rounds: count("BENCH_ROUNDS", 1)?,
            boots: count("BENCH_BOOTS", 3)?,
            faults: count("BENCH_FAULTS", 5)?,
            parts,
        })
    }

    /// Returns the node image with the release build of the agent. Only benchmarks that boot VMs
    /// need it.
    pub fn image(&self) -> anyhow::Result<Image> {
        Image::from_env()
    }

    /// Returns the image that also has the previous Kubernetes minor version, and the directory of
    /// that version's binaries.
    pub fn previous_minor(&self) -> anyhow::Result<(Image, PathBuf)> {
        let image = Image::open(&path("TWO_MINORS_IMAGE")?)?;
        Ok((image, path("PREVIOUS_KUBERNETES_BINARIES")?))
    }

    /// Returns the node image's directory.
    pub fn image_folder(&self) -> anyhow::Result<PathBuf> {
        path("MACHINED_IMAGE")
    }

    /// Returns whether the benchmark was selected.
    pub fn wants(&self, part: &str) -> bool {
        self.parts.is_empty() || self.parts.iter().any(|p| p == part)
    }
}

fn path(name: &str) -> anyhow::Result<PathBuf> {
    let value = std::env::var_os(name);
    let value = value.with_context(|| format!("{name} is not set: run `just bench`"))?;
    Ok(PathBuf::from(value))
}

fn count(name: &str, default: usize) -> anyhow::Result<usize> {
    let Ok(text) = std::env::var(name) else {
        return Ok(default);
    };
    let count = text.parse().ok().filter(|n| (1..=20).contains(n));
    count.with_context(|| format!("{name} is {text:?}, but must be a number from 1 to 20"))
}
