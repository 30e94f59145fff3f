//! Lets the Kubernetes and etcd binaries validate their settings before the machine accepts a config.
//!
//! The agent may not mount anything, so it starts `machined-settings-check.service` and exchanges
//! one file in `/run` with that unit. A check that fails to run is a warning, never an error.

mod sandbox;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use machine_config::{ClusterSecrets, MachineConfig};
use machine_plan::render::settings_check::{
    CheckFindings, CheckVerdict, SettingsCheck, settings_checks,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::durable;
use crate::host::container;
use crate::host::systemd::Systemd;
use crate::paths::per_boot_note_path;

pub const SETTINGS_CHECK_UNIT: &str = "machined-settings-check.service";

/// The time limit of the binaries, which run at the same time. They need about a second.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the agent waits for the unit, including earlier checks. A client's call must not time
/// out first.
const UNIT_TIMEOUT: Duration = Duration::from_secs(13);

/// How long a successful result is reused. `apply` sends a config twice, and a rollout repeats its
/// preflight checks.
const REUSE_TIME: Duration = Duration::from_secs(60);

/// The checks that passed last, and when. The lock also gives one caller at a time the exchange file.
static LAST_PASSED: Mutex<Option<(Vec<SettingsCheck>, Instant)>> = Mutex::const_new(None);

/// The content of the exchange file. The unit adds the verdicts.
#[derive(Serialize, Deserialize)]
struct Exchange {
    checks: Vec<SettingsCheck>,
    verdicts: Option<Vec<CheckVerdict>>,
}

fn exchange_file() -> PathBuf {
    per_boot_note_path("settings-check")
}

/// Returns the checks that this machine needs before it changes from `previous` to `config`. A
/// config without resolved versions has none, because the agent then does not run in an OS image.
pub fn needed_checks(
    config: &MachineConfig,
    previous: Option<&MachineConfig>,
    secrets: Option<&ClusterSecrets>,
) -> Vec<SettingsCheck> {
    let secrets = secrets.filter(|_| config.running_component_versions().is_some());
    let checks = |secrets| settings_checks(config, previous, secrets, container::is_container());
    secrets.map(checks).unwrap_or_default()
}

/// Runs the checks with the binaries of the running OS image.
pub async fn check_in_unit(systemd: &Systemd, checks: &[SettingsCheck]) -> CheckFindings {
    if checks.is_empty() {
        return CheckFindings::default();
    }
    let verdicts = tokio::time::timeout(UNIT_TIMEOUT, exchange_with_unit(systemd, checks)).await;
    let verdicts = verdicts
        .with_context(|| format!("no result within {} s", UNIT_TIMEOUT.as_secs()))
        .flatten()
        .unwrap_or_else(|error| {
            vec![CheckVerdict::not_checked(format!("{error:#}")); checks.len()]
        });
    let findings = CheckFindings::new(checks, &verdicts);
    for warning in &findings.not_checked {
        tracing::warn!("{}: not checked by the component", warning.field);
    }
    findings
}

async fn exchange_with_unit(
    systemd: &Systemd,
    checks: &[SettingsCheck],
) -> anyhow::Result<Vec<CheckVerdict>> {
    let accepted = vec![CheckVerdict::default(); checks.len()];
    let mut last_passed = LAST_PASSED.lock().await;
    let is_same = |(passed, at): &(Vec<_>, Instant)| passed == checks && at.elapsed() < REUSE_TIME;
    if last_passed.as_ref().is_some_and(is_same) {
        return Ok(accepted);
    }
    write_exchange(&Exchange {
        checks: checks.to_vec(),
        verdicts: None,
    })?;
    systemd.start(SETTINGS_CHECK_UNIT).await?;
    let result = read_exchange()?;
    // The next check replaces a file that is left over.
    let _ = durable::remove_without_sync(&exchange_file());
    // The unit may still have been running for a caller that gave up.
    ensure!(
        result.checks == checks,
        "an earlier check was still running"
    );
    let verdicts =
        (result.verdicts).with_context(|| format!("{SETTINGS_CHECK_UNIT} wrote no result"))?;
    *last_passed = (verdicts == accepted).then(|| (result.checks, Instant::now()));
    Ok(verdicts)
}

/// Runs `machined check-settings`, inside the unit.
pub fn run_settings_check() -> anyhow::Result<()> {
    let Exchange { checks, .. } = read_exchange()?;
    let verdicts = Some(sandbox::run_all(
        &checks,
        Path::new("/usr"),
        PROGRAM_TIMEOUT,
    ));
    write_exchange(&Exchange { checks, verdicts })
}

/// Runs the checks with the binaries of the OS image whose `/usr` is at `usr`. The process must be
/// allowed to mount file systems.
pub fn check_with_image(usr: &Path, checks: &[SettingsCheck]) -> CheckFindings {
    CheckFindings::new(checks, &sandbox::run_all(checks, usr, PROGRAM_TIMEOUT))
}

fn read_exchange() -> anyhow::Result<Exchange> {
    let file = exchange_file();
    let bytes = std::fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_json::from_slice(&bytes).with_context(|| format!("cannot parse {}", file.display()))
}

fn write_exchange(exchange: &Exchange) -> anyhow::Result<()> {
    let file = exchange_file();
    durable::write_atomically(&file, &serde_json::to_vec(exchange)?, 0o600)
        .with_context(|| format!("cannot write {}", file.display()))
}
