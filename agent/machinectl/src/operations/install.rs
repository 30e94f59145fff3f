//! Installs the OS on a machine that runs from an installer image.

use std::time::Duration;

use jiff::Timestamp;
use machine_plan::storage::disks::DisplaySize;
use machined_proto::v1::{DiskSelector, InstallPlan, InstallRequest};

use crate::client::connection::ApiConnection;
use crate::client::session::Session;
use crate::client::target::Target;
use crate::cluster_file::documents::ConfigDocument;
use crate::failure::Failure;
use crate::operations::extensions::Delivery;
use crate::wait::{self, ProgressPrinter, WaitGoal, WaitOutcome};

#[derive(Clone, Copy)]
pub(crate) struct InstallOptions {
    pub(crate) dry_run: bool,
    /// Whether to wait until the machine has booted from its disk and applied its config.
    pub(crate) wait: bool,
    /// The time limit for the install, and for each later wait.
    pub(crate) timeout: Duration,
}

pub(crate) struct InstallOutcome {
    pub(crate) plan: InstallPlan,
    pub(crate) result: &'static str,
}

/// Installs one machine. Without a session, returns as soon as the machine reboots from its disk.
pub(crate) async fn install_machine(
    session: Option<(&Session, &Delivery)>,
    link: &ApiConnection,
    document: Option<&ConfigDocument>,
    disk: Option<DiskSelector>,
    options: InstallOptions,
) -> Result<InstallOutcome, Failure> {
    let target = link.target();
    if link.is_configured() {
        return Err(Failure::failed(format!(
            "cannot install the OS: {target} already has a config"
        ))
        .with_next_step("to reinstall the machine, boot it from an installer image"));
    }
    document.map_or(
        Ok(()),
        crate::operations::configs::check_keys_of_new_machine,
    )?;
    let request = InstallRequest {
        document: document.map_or_else(Vec::new, |d| d.stream.expose().as_bytes().to_vec()),
        disk,
        dry_run: options.dry_run,
        sent_ms: Timestamp::now().as_millisecond(),
    };
    let mut progress = ProgressPrinter::new(target.label());
    let mut plan = InstallPlan::default();
    let mut percent = 0;
    let follow = async {
        let response = link.enrolment_client().install(request).await;
        let mut responses = response
            .map_err(|status| link.grpc_status_to_failure("install", &status))?
            .into_inner();
        while let Some(answer) = responses
            .message()
            .await
            .map_err(|status| link.grpc_status_to_failure("install", &status))?
        {
            if let Some(new_plan) = answer.plan {
                if !new_plan.device.is_empty() && !options.dry_run {
                    progress.print_if_changed(
                        "disk",
                        &describe_target_disk(&new_plan, &new_plan.device),
                    );
                    if !new_plan.mirror_device.is_empty() {
                        let mirror = describe_target_disk(&new_plan, &new_plan.mirror_device);
                        progress.print_if_changed("mirror", &mirror);
                    } else if document.is_some_and(ConfigDocument::has_mirror_disk)
                        && !new_plan.disks.is_empty()
                    {
                        progress.print_if_changed(
                            "mirror",
                            "warning: no other disk matches machine.install.mirror, so the mirror \
                             starts degraded",
                        );
                    }
                }
                plan = new_plan;
            } else if !answer.step.is_empty() {
                percent = answer.percent;
                progress.print_if_changed("install", &format!("{percent} %, {}", answer.step));
                // The machine reboots now, which drops the connection.
                if percent == 100 {
                    break;
                }
            }
        }
        Ok::<_, Failure>(())
    };
    match tokio::time::timeout(options.timeout, follow).await {
        Ok(followed) => followed?,
        Err(_) => return Err(install_timeout(target, options.timeout)),
    }
    let result = match document {
        None => "nothing was written",
        Some(_) if options.dry_run => "nothing was written (dry run)",
        Some(_) if percent < 100 => {
            return Err(Failure::unreachable(format!(
                "{target}: the connection was lost at {percent} % of the OS install"
            ))
            .with_next_step(
                "check the machine's console, then run the same command again to resume",
            ));
        }
        Some(_) => "installed, restarts from its disk",
    };
    if let (false, Some((session, delivery)), Some(document)) = (options.dry_run, session, document)
    {
        Box::pin(delivery.send_for_config(
            session,
            target,
            &document.bundle.config,
            options.timeout,
        ))
        .await?;
    }
    if let (true, Some((session, _))) = (options.wait, session) {
        let reached =
            wait::until_goal(session, target, WaitGoal::Applied(1), options.timeout).await?;
        let result = match reached {
            WaitOutcome::NeedsBootstrap => "in effect; the cluster waits for: machinectl bootstrap",
            WaitOutcome::Complete | WaitOutcome::NextBoot => "in effect",
        };
        return Ok(InstallOutcome { plan, result });
    }
    Ok(InstallOutcome { plan, result })
}

fn install_timeout(target: &Target, timeout: Duration) -> Failure {
    let waited = crate::time::format_duration(timeout);
    Failure::unreachable(format!(
        "{target}: the install did not finish within {waited}"
    ))
    .with_next_step(
        "the install continues on the machine; run the same command again to see its progress",
    )
}

fn describe_target_disk(plan: &InstallPlan, device: &str) -> String {
    let disk = plan.disks.iter().find(|disk| disk.device == device);
    disk.map_or_else(
        || {
            format!(
                "{}; an OS install to this disk is already in progress",
                plan.device
            )
        },
        |disk| {
            format!(
                "{} {}, {}, {}: {}",
                disk.device,
                disk.model,
                DisplaySize(disk.bytes),
                disk.serial,
                disk.holds
            )
        },
    )
}
