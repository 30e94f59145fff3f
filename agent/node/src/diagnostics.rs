//! Answers the questions for which an operator would otherwise use SSH.
//!
//! Nothing here needs the Kubernetes API, writes to a disk or feeds the planner. The results are the
//! machine API's own messages. A view that can read only a part of its data returns that part, and
//! names the rest in its warnings.

pub mod check;
pub mod containers;
pub mod disks;
pub mod files;
mod mounts;
pub mod network;
mod nic;
mod no_follow;
mod owners;
pub mod pod_logs;
mod processes;
pub mod scan;
pub mod tunnel;
mod usage;

use std::path::PathBuf;
use std::time::Duration;

use machine_config::MachineConfig;

/// The maximum length of a list in a response.
const MAX_LIST_ENTRIES: usize = 5000;

/// The timeout for the programs that the views run, which only query the kernel.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a request for a log, a file or an image was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum DiagnosticError {
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    InvalidRequest(String),
    #[error("{0}")]
    NotAllowed(String),
    #[error("{0:#}")]
    Failed(#[from] anyhow::Error),
}

/// Returns the directory in which kubelet stores pod logs.
fn pod_logs_dir(config: &MachineConfig) -> PathBuf {
    machine_plan::reconcile::desired::pod_logs_dir(config).into()
}

/// Returns the value, or adds a warning that `what` cannot be read and returns an empty value.
fn or_warn<T: Default>(result: anyhow::Result<T>, what: &str, warnings: &mut Vec<String>) -> T {
    result.unwrap_or_else(|error| {
        warnings.push(format!("cannot read {what}: {error:#}"));
        T::default()
    })
}

/// Truncates a list to [`MAX_LIST_ENTRIES`], and adds a warning if the list was longer.
fn truncate_list<T>(list: &mut Vec<T>, what: &str, warnings: &mut Vec<String>) {
    if list.len() > MAX_LIST_ENTRIES {
        list.truncate(MAX_LIST_ENTRIES);
        warnings.push(format!(
            "only the first {MAX_LIST_ENTRIES} {what} are listed"
        ));
    }
}

/// Writes a test file and creates its parent directories.
#[cfg(test)]
fn put(path: impl AsRef<std::path::Path>, content: impl AsRef<[u8]>) {
    use std::io::Write;
    std::fs::create_dir_all(path.as_ref().parent().unwrap()).unwrap();
    let file = std::fs::File::options()
        .create(true)
        .append(true)
        .open(path);
    file.unwrap().write_all(content.as_ref()).unwrap();
}
