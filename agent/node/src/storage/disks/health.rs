//! Collects the local disks' health with `smartctl`.
//!
//! Only `machined-disk-health.service` queries disks. The agent reads that unit's report, so it needs
//! no access to the devices, and a hung disk cannot block it.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use machine_plan::storage::disk_health::{
    DiskHealth, DiskHealthState, HealthReading, NoReading, parse_smartctl,
};
use rustix::fs::{FlockOperation, flock};
use tokio::process::Command;

use super::{BlockDevice, list_block_devices, merge_multipath, to_disk};
use crate::conditions::{Condition, ConditionKind};
use crate::durable;
use crate::time::now_ms;

const RUNTIME_DIR: &str = "/run/machined-disk-health";
const REPORT_FILE: &str = "/run/machined-disk-health/report.json";

const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_CONCURRENT_QUERIES: usize = 8;

/// Returns the last report, which is empty until the first check of this boot has finished.
pub fn read_disk_health() -> Vec<DiskHealth> {
    let report = std::fs::read(REPORT_FILE).unwrap_or_default();
    serde_json::from_slice(&report).unwrap_or_default()
}

/// Returns a `disk-unhealthy` condition for each disk that is failing or has a warning.
pub fn disk_health_conditions() -> Vec<Condition> {
    read_disk_health().iter().filter_map(to_condition).collect()
}

fn to_condition(disk: &DiskHealth) -> Option<Condition> {
    let condition = |verdict: &str| {
        let message = format!(
            "disk {} (serial {}) {verdict}: {}",
            disk.model,
            disk.serial,
            disk.message()
        );
        Condition::new(ConditionKind::DiskUnhealthy, disk.device.as_str(), message)
    };
    match disk.state() {
        DiskHealthState::Failing => Some(
            condition("is failing").with_next_step("back up the disk's data, and replace the disk"),
        ),
        DiskHealthState::Warning => Some(condition("needs attention")),
        DiskHealthState::Healthy | DiskHealthState::Unsupported | DiskHealthState::Unknown => None,
    }
}

/// Runs `machined-disk-health.service`: queries each local disk once, and replaces the report.
pub async fn check_disk_health() -> anyhow::Result<()> {
    let smartctl = Smartctl {
        program: Path::new("smartctl"),
        lock_dir: Path::new(RUNTIME_DIR),
        timeout: QUERY_TIMEOUT,
    };
    let previous = read_disk_health();
    let local = list_block_devices().await?.into_iter().filter(is_local);
    let disks = merge_multipath(local.map(to_disk).collect());
    let mut report = Vec::new();
    for batch in disks.chunks(MAX_CONCURRENT_QUERIES) {
        let results = join_all(batch.iter().map(|disk| smartctl.query(&disk.path))).await;
        for (disk, result) in batch.iter().zip(results) {
            let mut health =
                DiskHealth::find_or_new(&previous, &disk.path, &disk.model, &disk.serial);
            health.record(result, now_ms());
            report.push(health);
        }
    }
    durable::write_atomically(Path::new(REPORT_FILE), &serde_json::to_vec(&report)?, 0o600)
        .with_context(|| format!("cannot write {REPORT_FILE}"))
}

/// The transport decides, not the use: a local disk under a CSI driver wears out like any other.
fn is_local(device: &BlockDevice) -> bool {
    !device.is_remote() && !matches!(device.tran.as_deref(), Some("fc" | "fcoe"))
}

struct Smartctl<'a> {
    program: &'a Path,
    lock_dir: &'a Path,
    timeout: Duration,
}

impl Smartctl<'_> {
    async fn query(&self, device: &str) -> Result<HealthReading, NoReading> {
        // A process that waits for a hung disk cannot be killed. It inherits this lock, so that later
        // checks do not add more such processes.
        let lock =
            File::create(self.lock_dir.join(device.replace('/', "_"))).map_err(cannot_run)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|_| NoReading::TimedOut)?;
        match self.run(device, "--nocheck=standby", &lock).await {
            Err(NoReading::PowerModeUnknown) => self.run(device, "--nocheck=never", &lock).await,
            result => result,
        }
    }

    async fn run(
        &self,
        device: &str,
        power_option: &str,
        lock: &File,
    ) -> Result<HealthReading, NoReading> {
        let mut command = Command::new(self.program);
        command
            .args([
                "--json=c",
                "--info",
                "--health",
                "--attributes",
                power_option,
                device,
            ])
            .stdin(lock.try_clone().map_err(cannot_run)?)
            .kill_on_drop(true);
        let output = tokio::time::timeout(self.timeout, command.output()).await;
        let output = output
            .map_err(|_| NoReading::TimedOut)?
            .map_err(cannot_run)?;
        parse_smartctl(&String::from_utf8_lossy(&output.stdout))
    }
}

fn cannot_run(error: std::io::Error) -> NoReading {
    NoReading::Failed(format!("cannot run smartctl: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The subshell outlives the kill, like a process that waits for a hung disk.
    const MOCK_SMARTCTL: &str = r#"#!/bin/sh
echo "$6" >>"$0.calls"
case "$6 $5" in
hung*) (while [ -e "$0" ]; do sleep 1; done); exit 2 ;;
idle*standby) echo '{"smartctl":{"messages":[{"string":"Device is in STANDBY mode"}]}}'; exit 2 ;;
broken*standby) echo '{"smartctl":{"messages":[{"string":"Device is in SLEEP mode"}]}}'; exit 2 ;;
*) echo '{"smart_status":{"passed":false}}'; exit 8 ;;
esac
"#;

    #[tokio::test]
    async fn hung_and_idle_disks_are_queried_once_and_a_failed_power_check_is_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("smartctl");
        durable::write_atomically(&program, MOCK_SMARTCTL.as_bytes(), 0o700).unwrap();
        let smartctl = Smartctl {
            program: &program,
            lock_dir: dir.path(),
            timeout: Duration::from_secs(3),
        };
        for _ in 0..2 {
            assert_eq!(smartctl.query("hung").await, Err(NoReading::TimedOut));
        }
        assert_eq!(smartctl.query("idle").await, Err(NoReading::Standby));
        assert_eq!(
            smartctl.query("broken").await.unwrap().state,
            DiskHealthState::Failing
        );
        let calls = std::fs::read_to_string(program.with_extension("calls")).unwrap();
        assert_eq!(calls, "hung\nidle\nbroken\nbroken\n");
    }

    #[test]
    fn network_disks_are_not_queried() {
        for (transport, local) in [
            ("sata", true),
            ("nvme", true),
            ("iscsi", false),
            ("tcp", false),
            ("fc", false),
        ] {
            let device =
                serde_json::json!({"path": "a", "type": "disk", "ro": false, "tran": transport});
            let device: BlockDevice = serde_json::from_value(device).unwrap();
            assert_eq!(is_local(&device), local, "{transport}");
        }
    }

    #[test]
    fn only_an_unhealthy_disk_has_a_condition_and_it_names_the_serial_number() {
        let mut disk = DiskHealth::find_or_new(&[], "/dev/sda", "Acme", "S1");
        assert_eq!(to_condition(&disk), None);
        disk.record(Err(NoReading::TimedOut), 0);
        let message = to_condition(&disk).unwrap().message;
        assert!(
            message.starts_with("disk Acme (serial S1) needs attention"),
            "{message}"
        );
    }
}
