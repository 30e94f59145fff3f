//! Waits for pods and their output.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use crate::{Deadline, kubectl};

/// Waits until the pods that `kubectl wait` selects with these arguments are Ready.
pub fn pods_ready(kubeconfig: &Path, selection: &[&str]) -> anyhow::Result<()> {
    let wait = ["wait", "--for=condition=Ready", "--timeout=-1s"];
    kubectl(kubeconfig, &[&wait, selection].concat(), 600).map(drop)
}

/// Runs kubectl until it succeeds and prints `expected`, and returns its output.
pub fn until_kubectl_prints(
    kubeconfig: &Path,
    args: &[&str],
    expected: &str,
    seconds: u64,
) -> anyhow::Result<String> {
    let deadline = Deadline::new(seconds, format!("kubectl {args:?} to print {expected:?}"));
    loop {
        match kubectl(kubeconfig, args, 120) {
            Ok(output) if output.contains(expected) => return Ok(output),
            last => deadline.left().with_context(|| format!("{last:?}"))?,
        };
        std::thread::sleep(Duration::from_secs(10));
    }
}
