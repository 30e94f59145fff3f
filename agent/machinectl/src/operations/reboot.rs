//! Reboots a machine, and waits until it is healthy again.

use std::cell::Cell;
use std::time::{Duration, Instant};

use machined_proto::v1::{ExtensionStatus, RebootRequest, StatusRequest};

use crate::client::connection::ApiConnection;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::failure::Failure;
use crate::operations::extensions::refusal;
use crate::options::drain::{DrainAndForceArgs, DrainArgs};
use crate::wait::{self, ProgressPrinter};

/// The default time for a machine to reboot and become healthy, after its drain.
pub(crate) const REBOOT_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Drains and reboots one machine, and waits until it is healthy again.
pub(crate) async fn reboot_and_wait(
    session: &Session,
    target: &Target,
    drain: DrainArgs,
) -> Result<(), Failure> {
    let args = DrainAndForceArgs {
        drain,
        force: false,
    };
    let timeout = args.drain.total_wait_timeout(None, REBOOT_TIMEOUT);
    let before = request_reboot(session, target, args).await?;
    let waited = wait_for_reboot(session, target, &before, &Cell::new(false), timeout).await;
    waited.map(drop)
}

/// A machine's state before its reboot.
pub(crate) struct BeforeReboot {
    boot_id: String,
    /// Whether the reboot is to change the machine's extensions.
    changes_extensions: bool,
}

async fn extension_status(link: &ApiConnection) -> Result<ExtensionStatus, Failure> {
    let mut client = link.machine_client();
    let status = link
        .await_response("status", client.status(StatusRequest {}))
        .await?;
    Ok(status.extensions.unwrap_or_default())
}

pub(crate) async fn request_reboot(
    session: &Session,
    target: &Target,
    args: DrainAndForceArgs,
) -> Result<BeforeReboot, Failure> {
    let link = session.connect(target).await?;
    let boot_id = wait::fetch_boot_id(&link).await?;
    // A machine that cannot report its status must still reboot.
    let changes_extensions = extension_status(&link)
        .await
        .is_ok_and(|status| status.next != status.active && refusal(&status).is_none());
    let request = RebootRequest {
        drain_seconds: args.drain.drain_timeout_seconds(),
        budget_seconds: args.drain.disruption_budget_timeout_seconds(),
        max_grace_seconds: args.drain.max_grace_seconds(),
        force: args.force,
    };
    link.await_response("reboot", link.machine_client().reboot(request))
        .await?;
    Ok(BeforeReboot {
        boot_id,
        changes_extensions,
    })
}

pub(crate) async fn wait_for_reboot(
    session: &Session,
    target: &Target,
    before: &BeforeReboot,
    down: &Cell<bool>,
    timeout: wait::OperationTimeout,
) -> Result<Duration, Failure> {
    let started = Instant::now();
    let mut progress = ProgressPrinter::new(target.label());
    progress.print_if_changed("reboot", "requested");
    wait::until_rebooted_and_ready(
        session,
        target,
        &before.boot_id,
        down,
        timeout,
        &mut progress,
    )
    .await?;
    if before.changes_extensions {
        let status = extension_status(&session.connect(target).await?).await?;
        if let Some(why) = refusal(&status) {
            return Err(Failure::failed(format!(
                "{target}: the machine rolled back to its previous extensions: {why}"
            ))
            .with_next_step(
                "send another build of the extension, or remove its name from machine.extensions",
            ));
        }
    }
    Ok(started.elapsed())
}
