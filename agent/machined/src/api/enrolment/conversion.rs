//! Accepts a first config that asks for a mirror or for encryption that the machine does not have yet.

use std::time::Duration;

use machine_config::MachineConfig;
use machine_node::boot;
use machine_node::host::systemd::Systemd;
use machine_node::ledger::{ConfigSubmission, Ledger};
use machine_node::provision::conversion::{needs_conversion, request_conversion};
use tokio::sync::Mutex;
use tonic::Status;

use crate::api::convert::config_conflict_status;

/// Delay before the reboot, so that the client receives its response.
const REBOOT_DELAY: Duration = Duration::from_secs(2);

/// Whether a conversion has been scheduled. A seed and a client may both offer a config.
static SCHEDULED: Mutex<bool> = Mutex::const_new(false);

fn refusal(error: &anyhow::Error) -> Status {
    Status::failed_precondition(format!("cannot set up the system disks: {error:#}"))
}

/// Whether the disks must be converted before the machine can store this config as its first.
pub fn needs_disk_conversion(config: &MachineConfig) -> Result<bool, Status> {
    needs_conversion(config).map_err(config_conflict_status)
}

async fn request_once(
    ledger: &Ledger,
    submission: &ConfigSubmission,
    dry_run: bool,
) -> Result<(), Status> {
    let mut scheduled = SCHEDULED.lock().await;
    if *scheduled {
        return Err(Status::failed_precondition(
            "this machine already has a config, and is rebooting to set up its disks",
        ));
    }
    request_conversion(ledger, submission, dry_run)
        .await
        .map_err(|error| refusal(&error))?;
    *scheduled = !dry_run;
    Ok(())
}

/// Checks that the machine's disks can be converted, and changes nothing.
pub(super) async fn check_disks_convertible(
    ledger: &Ledger,
    submission: &ConfigSubmission,
) -> Result<(), Status> {
    request_once(ledger, submission, true).await
}

/// Schedules the conversion, and reboots the machine shortly after returning.
pub async fn convert_disks_and_reboot(
    ledger: &Ledger,
    submission: &ConfigSubmission,
) -> Result<(), Status> {
    request_once(ledger, submission, false).await?;
    boot::write_to_consoles("machined: config accepted; rebooting to set up the system disks");
    tokio::spawn(async {
        tokio::time::sleep(REBOOT_DELAY).await;
        if let Err(error) = Systemd::default().reboot_without_logind().await {
            boot::write_to_consoles(&format!(
                "machined: cannot reboot; power-cycle this machine: {error}"
            ));
        }
    });
    Ok(())
}
