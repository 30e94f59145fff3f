//! Unattended actions of a machine that has booted from an installer image.
//!
//! If a disk already has an installation, the machine reboots into it, after reinstalling the OS if
//! the image was built for that. Otherwise the machine installs itself once a config source has its
//! config.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use machine_config::medium::Medium;
use machine_node::boot;
use machine_node::host::image;
use machine_node::provision::install::{Installer, Progress, choose, medium};
use machine_node::provision::sources;
use machine_node::storage::disks;
use machine_plan::disks::{Disk, Holds};
use machine_plan::renewal;

use crate::api;
use crate::status::Board;

/// The delay before rebooting into an existing installation, during which an operator can start a
/// fresh install.
const GRACE: Duration = Duration::from_secs(60);

/// How often the disks are listed. Disks behind RAID adapters appear late.
const LOOK: Duration = Duration::from_secs(10);

/// The minimum uptime before an install, because a disk with an existing installation may still
/// appear until then.
const LATE: Duration = Duration::from_secs(45);

/// Runs the unattended install until the machine reboots or needs an operator.
pub async fn run(installer: Arc<Installer>, operators: Medium, anchored: bool, board: Arc<Board>) {
    let mut seen = None;
    loop {
        let pause = match once(&installer, &operators, anchored, &mut seen).await {
            Ok(Next::Look) => LOOK,
            Ok(Next::Nothing) => return,
            Err(error) => {
                let why = format!("{error:#}; retrying in {} s", sources::RETRY.as_secs());
                boot::console(&format!("machined: unattended install failed: {why}"));
                board.emit("install", "medium", why);
                sources::RETRY
            }
        };
        tokio::time::sleep(pause).await;
    }
}

enum Next {
    Look,
    Nothing,
}

/// Makes one attempt. `previous_disks` is the list from the last attempt: the install disk is
/// chosen only when no more disks appear.
async fn once(
    installer: &Arc<Installer>,
    operators: &Medium,
    anchored: bool,
    seen: &mut Option<Vec<Disk>>,
) -> anyhow::Result<Next> {
    let mut progress = installer.progress();
    if under_way(&progress.borrow()) {
        return Ok(Next::Look);
    }
    let disks = disks::list().await?;
    if operators.renew
        && let Some(disk) = renewal::installed(&disks).map_err(anyhow::Error::msg)?
    {
        let history = Installer::slot_history(disk).await;
        let due = renewal::due(disk, history, image::os_version(), operators.downgrade);
        if due.map_err(anyhow::Error::msg)? {
            installer.renew(Path::new(&disk.path)).await?;
            return Ok(Next::Nothing);
        }
    }
    if let Some(disk) = disks.iter().find(|disk| disk.holds == Holds::Machine) {
        return go_to(installer, disk).await;
    }
    if let Some(disk) = disks.iter().find(|disk| disk.holds == Holds::Damaged) {
        anyhow::bail!(
            "{disk}\nto repair the disk and keep its data, boot an image built with machinectl \
             media --renew; to overwrite it, run machinectl install with its serial"
        );
    }
    if seen.as_ref() != Some(&disks) {
        list(&disks, operators);
        *seen = Some(disks);
        return Ok(Next::Look);
    }
    if boot::uptime() < LATE {
        return Ok(Next::Look);
    }
    let Some(found) = sources::first(operators, anchored).await? else {
        return Ok(Next::Look);
    };
    let accepted = api::first_config(found).await?;
    let disk = choose(&disks, accepted.bundle.config.install_disk())
        .map_err(|refusal| anyhow::anyhow!("{}\n{}", refusal.why, refusal.next))?;
    installer.begin(disk, accepted);
    let ended = progress
        .wait_for(|now| matches!(now, Progress::Failed(_) | Progress::Done(_)))
        .await
        .context("the install task ended without a result")?;
    match &*ended {
        Progress::Failed(why) => Err(anyhow::anyhow!("{why}")),
        _ => Ok(Next::Nothing),
    }
}

fn under_way(progress: &Progress) -> bool {
    matches!(progress, Progress::Doing { .. } | Progress::Done(_))
}

/// Reboots into the installed disk after the grace period. This is needed if the installer image
/// was left in the machine, or network boot comes first.
async fn go_to(installer: &Installer, disk: &Disk) -> anyhow::Result<Next> {
    let seconds = GRACE.as_secs();
    boot::console(&format!(
        "machined: this machine is already installed on {disk}\nmachined: rebooting from that disk in {seconds} s, unless machinectl install is run first"
    ));
    let mut progress = installer.progress();
    let other = progress.wait_for(under_way);
    if tokio::time::timeout(GRACE, other).await.is_ok() {
        return Ok(Next::Look);
    }
    if installer.go_to(disk).await? {
        return Ok(Next::Nothing);
    }
    boot::console(
        "machined: the firmware keeps booting the installer image instead of the disk: remove the image, or put the disk first in the firmware's boot order",
    );
    Ok(Next::Nothing)
}

/// Prints the disks and hardware identifiers on the console, for the person who writes the config.
fn list(disks: &[Disk], operators: &Medium) {
    let mut lines: Vec<String> = disks
        .iter()
        .map(|disk| format!("machined: disk {disk}"))
        .collect();
    if lines.is_empty() {
        lines.push("machined: no disk with a supported driver was found on this machine".to_owned());
    }
    let names = medium::names();
    if !operators.machines.is_empty() && matches!(operators.document(&names), Ok(None)) {
        lines.push(format!(
            "machined: the installer image has no config for this machine, whose identifiers are {}",
            names.join(", ")
        ));
    }
    boot::console(&lines.join("\n"));
}
