//! Unattended actions of a machine that has booted from an installer image.
//!
//! If a disk already has an installation, the machine reboots into it, after reinstalling the OS if
//! the image was built for that. Otherwise the machine installs itself once a config source has its
//! config.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use machine_config::installer_data::InstallerData;
use machine_node::boot;
use machine_node::host::image;
use machine_node::provision::install::{
    ExistingInstallation, InstallProgress, Installer, check_hardware_for_config, installer_image,
    select_install_disks,
};
use machine_node::provision::sources;
use machine_node::storage::disks;
use machine_plan::provision::reinstall;
use machine_plan::storage::disks::{Disk, DiskContents};

use crate::api;
use crate::status::StatusBoard;

/// The delay before rebooting into an existing installation, during which an operator can start a
/// fresh install.
const REBOOT_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// How often the disks are listed. Disks behind RAID adapters appear late.
const DISK_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The minimum uptime before an install, because a disk with an existing installation may still
/// appear until then.
const MIN_UPTIME_FOR_INSTALL: Duration = Duration::from_secs(45);

/// Runs the unattended install until the machine reboots or needs an operator.
pub async fn run_unattended_install(
    installer: Arc<Installer>,
    settings: InstallerData,
    has_enrolment: bool,
    board: Arc<StatusBoard>,
) {
    let mut previous_disks = None;
    loop {
        let pause = match attempt(&installer, &settings, has_enrolment, &mut previous_disks).await {
            Ok(NextAction::PollAgain) => DISK_POLL_INTERVAL,
            Ok(NextAction::Stop) => return,
            Err(error) => {
                let why = format!(
                    "{error:#}; retrying in {} s",
                    sources::SOURCE_RETRY_DELAY.as_secs()
                );
                boot::write_to_consoles(&format!("machined: unattended install failed: {why}"));
                board.emit_event("install", "medium", why);
                sources::SOURCE_RETRY_DELAY
            }
        };
        tokio::time::sleep(pause).await;
    }
}

enum NextAction {
    PollAgain,
    Stop,
}

/// Makes one attempt. `previous_disks` is the list from the last attempt: the install disk is
/// chosen only when no more disks appear.
async fn attempt(
    installer: &Arc<Installer>,
    settings: &InstallerData,
    has_enrolment: bool,
    previous_disks: &mut Option<Vec<Disk>>,
) -> anyhow::Result<NextAction> {
    let mut progress = installer.progress();
    if is_install_started(&progress.borrow()) {
        return Ok(NextAction::PollAgain);
    }
    let disks = disks::list_disks().await?;
    if settings.renew
        && let Some(found) =
            ExistingInstallation::open(&reinstall::find_installed_disks(&disks)?).await?
    {
        let (history, version) = (found.read_recorded_os_versions().await, image::os_version());
        if reinstall::should_reinstall(&found.disk, history, version, settings.downgrade)? {
            installer.reinstall(&found).await?;
            return Ok(NextAction::Stop);
        }
    }
    if let Some(disk) = disks
        .iter()
        .find(|disk| disk.contents == DiskContents::Installation)
    {
        return boot_installed_disks(installer, &reinstall::disks_of_installation(&disks, disk))
            .await;
    }
    if let Some(disk) = disks
        .iter()
        .find(|disk| disk.contents == DiskContents::DamagedInstallation)
    {
        anyhow::bail!(
            "{disk}\nto repair the disk and keep its data, boot an image built with machinectl \
             media --reinstall; to overwrite it, run machinectl install with its serial"
        );
    }
    if previous_disks.as_ref() != Some(&disks) {
        print_hardware(&disks, settings);
        *previous_disks = Some(disks);
        return Ok(NextAction::PollAgain);
    }
    if boot::uptime() < MIN_UPTIME_FOR_INSTALL {
        return Ok(NextAction::PollAgain);
    }
    let Some(found) = sources::find_initial_config(settings, has_enrolment).await? else {
        return Ok(NextAction::PollAgain);
    };
    let accepted = api::validate_discovered_config(found).await?;
    let config = &accepted.bundle.config;
    let targets = select_install_disks(&disks, config.install_disk_selector(), config)
        .map_err(|refusal| anyhow::anyhow!("{}\n{}", refusal.reason, refusal.hint))?;
    check_hardware_for_config(config).await?;
    installer.start_install(targets, accepted);
    let result = progress
        .wait_for(|now| matches!(now, InstallProgress::Failed(_) | InstallProgress::Done(_)))
        .await
        .context("the unattended install to disk ended without reporting success or failure")?;
    match &*result {
        InstallProgress::Failed(why) => Err(anyhow::anyhow!("{why}")),
        _ => Ok(NextAction::Stop),
    }
}

fn is_install_started(progress: &InstallProgress) -> bool {
    matches!(
        progress,
        InstallProgress::Running { .. } | InstallProgress::Done(_)
    )
}

/// Reboots into the first of the installed machine's disks after the grace period. This is needed if the installer image
/// was left in the machine, or network boot comes first.
async fn boot_installed_disks(
    installer: &Installer,
    disks: &[&Disk],
) -> anyhow::Result<NextAction> {
    let (disk, seconds) = (disks[0], REBOOT_GRACE_PERIOD.as_secs());
    boot::write_to_consoles(&format!(
        "machined: this machine is already installed on {disk}\nmachined: rebooting from that \
         disk in {seconds} s, unless machinectl install is run first"
    ));
    let mut progress = installer.progress();
    let other = progress.wait_for(is_install_started);
    if tokio::time::timeout(REBOOT_GRACE_PERIOD, other)
        .await
        .is_ok()
    {
        return Ok(NextAction::PollAgain);
    }
    if installer.reboot_into_disk(disks).await? {
        return Ok(NextAction::Stop);
    }
    boot::write_to_consoles(
        "machined: the firmware keeps booting the installer image instead of the disk: remove the \
         image, or put the disk first in the firmware's boot order",
    );
    Ok(NextAction::Stop)
}

/// Prints the disks and hardware identifiers on the console, for the person who writes the config.
fn print_hardware(disks: &[Disk], settings: &InstallerData) {
    let mut lines: Vec<String> = disks
        .iter()
        .map(|disk| format!("machined: disk {disk}"))
        .collect();
    if lines.is_empty() {
        lines
            .push("machined: no disk with a supported driver was found on this machine".to_owned());
    }
    let names = installer_image::hardware_ids();
    if !settings.machines.is_empty() && matches!(settings.config_for_machine_ids(&names), Ok(None))
    {
        lines.push(format!(
            "machined: the installer image has no config for this machine, whose identifiers are \
             {}",
            names.join(", ")
        ));
    }
    boot::write_to_consoles(&lines.join("\n"));
}
