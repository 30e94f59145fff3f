//! Implements the `Install` call on a machine that runs from an installer image: selects the disk,
//! starts the install and streams its progress.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use machine_config::DiskSelector;
use machine_node::ledger::ConfigSubmission;
use machine_node::provision::install::{self, InstallProgress, Installer};
use machine_node::storage::disks;
use machine_plan::storage::disks::{Disk, DiskContents};
use machined_proto::v1;
use tonic::Status;

use super::{convert, parse_submitted_config};

/// The stream of responses to an `Install` call.
pub type InstallResponses = BoxStream<'static, Result<v1::InstallResponse, Status>>;

/// Returns the install plan and, unless this is a dry run, starts the install and streams its
/// progress.
pub async fn handle_install(
    installer: &Arc<Installer>,
    request: v1::InstallRequest,
    by: String,
) -> Result<InstallResponses, Status> {
    let is_dry_run = request.dry_run || request.document.is_empty();
    if let (false, InstallProgress::Running { device, .. }) =
        (is_dry_run, &*installer.progress().borrow())
    {
        return Ok(stream_progress(installer, plan_response(&[], device, None)));
    }
    let listed = disks::list_disks().await;
    let disks = listed.map_err(|error| Status::internal(format!("{error:#}")))?;
    if request.document.is_empty() {
        return Ok(stream::iter([Ok(plan_response(&disks, "", None))]).boxed());
    }
    let (text, bundle) = parse_submitted_config(request.document).await?;
    let requested = selector_from_proto(request.disk.unwrap_or_default())?;
    let disk_selector = if requested.is_empty() {
        bundle.config.install_disk_selector()
    } else {
        &requested
    };
    let field = match bundle.config.mirror_disk_selector() {
        Some(_) => "machine.install",
        None => "machine.install.disk",
    };
    let targets = install::select_install_disks(&disks, disk_selector, &bundle.config);
    let targets = targets.map_err(|refusal| {
        convert::config_field_conflict_status(field, refusal.reason, &refusal.hint)
    })?;
    let checked = install::check_hardware_for_config(&bundle.config).await;
    checked.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
    let plan = plan_response(&disks, &targets.first.path, targets.second.as_ref());
    if request.dry_run {
        return Ok(stream::iter([Ok(plan)]).boxed());
    }
    let accepted = ConfigSubmission {
        sent_ms: convert::timestamp_if_positive(request.sent_ms),
        ..ConfigSubmission::new(text, bundle, by)
    };
    installer.start_install(targets, accepted);
    Ok(stream_progress(installer, plan))
}

fn stream_progress(installer: &Installer, plan: v1::InstallResponse) -> InstallResponses {
    let mut progress = installer.progress();
    progress.mark_changed();
    // The stream ends when the install does, because the machine then reboots.
    let updates = stream::unfold(Some(progress), |progress| async {
        let mut progress = progress?;
        progress.changed().await.ok()?;
        let now = progress.borrow_and_update().clone();
        let finished = matches!(now, InstallProgress::Done(_) | InstallProgress::Failed(_));
        Some((progress_to_proto(&now), (!finished).then_some(progress)))
    });
    stream::iter([Ok(plan)]).chain(updates).boxed()
}

fn progress_to_proto(progress: &InstallProgress) -> Result<v1::InstallResponse, Status> {
    let (step, percent) = match progress {
        InstallProgress::None => (String::new(), 0),
        InstallProgress::Running { step, percent, .. } => ((*step).to_owned(), *percent),
        InstallProgress::Done(latency_report) if latency_report.is_empty() => {
            ("restarting".to_owned(), 100)
        }
        InstallProgress::Done(latency_report) => {
            (format!("restarting; the disk {latency_report}"), 100)
        }
        InstallProgress::Failed(why) => {
            return Err(Status::aborted(format!(
                "{why}; the install failed and the disk is not bootable"
            )));
        }
    };
    Ok(v1::InstallResponse {
        plan: None,
        step,
        percent,
    })
}

fn plan_response(disks: &[Disk], device: &str, mirror: Option<&Disk>) -> v1::InstallResponse {
    let disk = |disk: &Disk| v1::Disk {
        device: disk.path.clone(),
        model: disk.model.clone(),
        serial: disk.serial.clone(),
        wwn: disk.wwn.clone(),
        bytes: disk.bytes,
        holds: disk
            .unusable
            .map_or_else(|| disk.contents.to_string(), str::to_owned),
        free: disk.unusable.is_none()
            && matches!(
                disk.contents,
                DiskContents::Empty | DiskContents::UnfinishedInstall
            ),
    };
    let plan = v1::InstallPlan {
        disks: disks.iter().map(disk).collect(),
        device: device.to_owned(),
        mirror_device: mirror.map(|disk| disk.path.clone()).unwrap_or_default(),
    };
    v1::InstallResponse {
        plan: Some(plan),
        ..Default::default()
    }
}

fn selector_from_proto(requested: v1::DiskSelector) -> Result<DiskSelector, Status> {
    let non_empty = |text: String| (!text.is_empty()).then_some(text);
    let size = non_empty(requested.size)
        .map(|size| size.parse())
        .transpose();
    Ok(DiskSelector {
        serial: non_empty(requested.serial),
        wwn: non_empty(requested.wwn),
        model: non_empty(requested.model),
        size: size.map_err(|error| Status::invalid_argument(format!("disk size {error}")))?,
        path: non_empty(requested.path),
    })
}
