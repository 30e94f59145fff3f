//! Test releases, and helpers that boot and upgrade a machine with them.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use crate::{Image, Machine, Server, Spec, TestDir, lone_control_plane, machinectl};

/// The timeout of an upgrade, in seconds. It is also long enough for a machine with emulated
/// firmware.
pub const UPGRADE_TIMEOUT: u64 = 1800;

/// Returns the path of a release file that `releases.sh` has built.
pub fn release(name: &str) -> anyhow::Result<String> {
    built_file("MACHINED_RELEASES", &format!("{name}.release"))
}

/// Returns the path of a file that a `just` recipe has built, below the directory that the environment
/// variable names.
pub fn built_file(variable: &str, relative: &str) -> anyhow::Result<String> {
    let folder = std::env::var_os(variable).with_context(|| {
        format!(
            "{variable} must name the directory with {relative}: run the tests with their `just` \
             recipes"
        )
    })?;
    let path = PathBuf::from(folder).join(relative);
    ensure!(path.exists(), "{} is missing", path.display());
    Ok(path.display().to_string())
}

/// Upgrades a machine to the test release `version`, and checks that the machine is healthy
/// afterwards.
pub fn upgrade(home: &Path, node: &str, version: &str) -> anyhow::Result<()> {
    let release = release(version)?;
    let output = machinectl(home, &["upgrade", &release, "-n", node], UPGRADE_TIMEOUT)?;
    ensure!(
        output.contains(&format!("healthy on version {version}")),
        "{output}"
    );
    Ok(())
}

/// Boots a control plane through UEFI firmware, on the image's version, and applies its config.
/// Returns the machine, its `-n` argument and the config's path.
pub fn boot_upgradable(
    image: &Image,
    test_dir: &TestDir,
    server: Server,
) -> anyhow::Result<(Machine, String, PathBuf)> {
    let home = test_dir.path();
    let (demo, spec) = lone_control_plane(home)?;
    let spec = Spec {
        server: Some(server),
        restarts: true,
        ..spec
    };
    let machine = Machine::boot(image, test_dir, &spec)?;
    machine.console("machined: maintenance", 300)?;
    let (node, config) = (format!("cp1={}", machine.api), demo.join("cp1.yaml"));
    let path = config.display().to_string();
    machinectl(home, &["apply-config", "-n", &node, "-f", &path], 60)?;
    machine.console(
        "cp1 is serving the machine API with config generation 1",
        300,
    )?;
    Ok((machine, node, config))
}
