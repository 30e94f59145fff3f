//! Implements the `Install` call on a machine that runs from an installer image: selects the disk,
//! starts the install and streams its progress.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use machine_config::DiskSelector;
use machine_node::ledger::Acceptance;
use machine_node::provision::install::{self, Installer, Progress};
use machine_node::storage::disks;
use machine_plan::disks::{Disk, Holds};
use machined_proto::v1;
use tonic::Status;

use super::{convert, read_first};

/// The stream of responses to an `Install` call.
pub type Answers = BoxStream<'static, Result<v1::InstallResponse, Status>>;

/// Returns the install plan and, unless this is a dry run, starts the install and streams its
/// progress.
pub async fn answer(
    installer: &Arc<Installer>,
    request: v1::InstallRequest,
    by: String,
) -> Result<Answers, Status> {
    let asks = request.dry_run || request.document.is_empty();
    if let (false, Progress::Doing { device, .. }) = (asks, &*installer.progress().borrow()) {
        return Ok(follow(installer, plan(&[], device)));
    }
    let listed = disks::list().await;
    let disks = listed.map_err(|error| Status::internal(format!("{error:#}")))?;
    if request.document.is_empty() {
        return Ok(stream::iter([Ok(plan(&disks, ""))]).boxed());
    }
    let (text, bundle) = read_first(request.document).await?;
    let asked = selector(request.disk.unwrap_or_default())?;
    let wish = if asked.is_empty() {
        bundle.config.install_disk()
    } else {
        &asked
    };
    let disk = install::choose(&disks, wish)
        .map_err(|refusal| convert::conflict("machine.install.disk", refusal.why, &refusal.next))?;
    let plan = plan(&disks, &disk.path);
    if request.dry_run {
        return Ok(stream::iter([Ok(plan)]).boxed());
    }
    let accepted = Acceptance {
        sent_ms: convert::sent(request.sent_ms),
        ..Acceptance::new(text, bundle, by)
    };
    installer.begin(disk, accepted);
    Ok(follow(installer, plan))
}

fn follow(installer: &Installer, plan: v1::InstallResponse) -> Answers {
    let mut progress = installer.progress();
    progress.mark_changed();
    // The stream ends when the install does, because the machine then reboots.
    let told = stream::unfold(Some(progress), |progress| async {
        let mut progress = progress?;
        progress.changed().await.ok()?;
        let now = progress.borrow_and_update().clone();
        let over = matches!(now, Progress::Done(_) | Progress::Failed(_));
        Some((told(&now), (!over).then_some(progress)))
    });
    stream::iter([Ok(plan)]).chain(told).boxed()
}

fn told(progress: &Progress) -> Result<v1::InstallResponse, Status> {
    let (step, percent) = match progress {
        Progress::None => (String::new(), 0),
        Progress::Doing { step, percent, .. } => ((*step).to_owned(), *percent),
        Progress::Done(speed) if speed.is_empty() => ("restarting".to_owned(), 100),
        Progress::Done(speed) => (format!("restarting; the disk {speed}"), 100),
        Progress::Failed(why) => {
            return Err(Status::aborted(format!(
                "{why}; the disk is not bootable"
            )));
        }
    };
    Ok(v1::InstallResponse {
        plan: None,
        step,
        percent,
    })
}

fn plan(disks: &[Disk], device: &str) -> v1::InstallResponse {
    let disk = |disk: &Disk| v1::Disk {
        device: disk.path.clone(),
        model: disk.model.clone(),
        serial: disk.serial.clone(),
        wwn: disk.wwn.clone(),
        bytes: disk.bytes,
        holds: disk
            .unusable
            .map_or_else(|| disk.holds.to_string(), str::to_owned),
        free: disk.unusable.is_none() && matches!(disk.holds, Holds::Nothing | Holds::Unfinished),
    };
    let plan = v1::InstallPlan {
        disks: disks.iter().map(disk).collect(),
        device: device.to_owned(),
    };
    v1::InstallResponse {
        plan: Some(plan),
        ..Default::default()
    }
}

fn selector(asked: v1::DiskSelector) -> Result<DiskSelector, Status> {
    let said = |text: String| (!text.is_empty()).then_some(text);
    let size = said(asked.size).map(|size| size.parse()).transpose();
    Ok(DiskSelector {
        serial: said(asked.serial),
        wwn: said(asked.wwn),
        model: said(asked.model),
        size: size.map_err(|fault| Status::invalid_argument(format!("disk size {fault}")))?,
        path: said(asked.path),
    })
}
