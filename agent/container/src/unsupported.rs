//! The crate's functions on systems other than Linux.

use std::path::Path;
use std::process::ExitCode;

use anyhow::bail;

use crate::{MachineSpec, NetworkSpec};

const REQUIREMENT: &str = "Linux: container machines use the host's kernel";

/// Reports that container machines need Linux.
pub fn missing_requirements(_uplink: bool) -> Vec<String> {
    vec![REQUIREMENT.to_owned()]
}

/// Always fails.
pub async fn start_machine(_spec: &MachineSpec, _log: &Path) -> anyhow::Result<()> {
    bail!(REQUIREMENT)
}

/// Always fails.
pub async fn start_network(_spec: &NetworkSpec, _log: &Path) -> anyhow::Result<()> {
    bail!(REQUIREMENT)
}

/// Succeeds, because no machine can have run.
pub fn clean_up_machine(_directory: &Path) -> anyhow::Result<()> {
    Ok(())
}

/// Always fails.
pub fn run_helper(_arguments: &[String]) -> ExitCode {
    ExitCode::FAILURE
}
