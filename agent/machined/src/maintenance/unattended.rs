//! What a machine does on a medium without being told: it goes to its disk if it has one, which a medium made for that renews
//! first; and else it installs itself if the medium has its document.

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

/// Whoever wants to install an installed machine anew has this long to begin.
const GRACE: Duration = Duration::from_secs(60);

/// Between two looks at the disks: RAID adapters show theirs late.
const LOOK: Duration = Duration::from_secs(10);

/// For so long after the start a disk may still show, on which the machine is installed already.
const LATE: Duration = Duration::from_secs(45);

/// Runs until the machine goes down, or only a person can help.
pub async fn run(installer: Arc<Installer>, operators: Medium, anchored: bool, board: Arc<Board>) {
    let mut seen = None;
    loop {
        let pause = match once(&installer, &operators, anchored, &mut seen).await {
            Ok(Next::Look) => LOOK,
            Ok(Next::Nothing) => return,
            Err(error) => {
                let why = format!("{error:#}; tried again in {} s", sources::RETRY.as_secs());
                boot::console(&format!("machined: install: {why}"));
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

/// `seen` are the disks of the look before: which of them is meant is decided when no more come.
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
            "{disk}\na medium of machinectl media --renew mends it and keeps its data; machinectl install with its serial overwrites it"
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
        .context("the install is gone")?;
    match &*ended {
        Progress::Failed(why) => Err(anyhow::anyhow!("{why}")),
        _ => Ok(Next::Nothing),
    }
}

fn under_way(progress: &Progress) -> bool {
    matches!(progress, Progress::Doing { .. } | Progress::Done(_))
}

/// The medium was left in the machine, or comes first over the network.
async fn go_to(installer: &Installer, disk: &Disk) -> anyhow::Result<Next> {
    let seconds = GRACE.as_secs();
    boot::console(&format!(
        "machined: this machine is installed on {disk}\n\
         machined: it restarts from there in {seconds} s, unless machinectl install comes before"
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
        "machined: the firmware starts this medium, though it was told to start the disk: take it out, \
         or have the disk come first in the firmware's menu",
    );
    Ok(Next::Nothing)
}

/// Whoever writes the config wants to know what to write.
fn list(disks: &[Disk], operators: &Medium) {
    let mut lines: Vec<String> = disks
        .iter()
        .map(|disk| format!("machined: disk {disk}"))
        .collect();
    if lines.is_empty() {
        lines.push("machined: this machine has no disk that a driver knows".to_owned());
    }
    let names = medium::names();
    if !operators.machines.is_empty() && matches!(operators.document(&names), Ok(None)) {
        lines.push(format!(
            "machined: the medium has no document for this machine, which is {}",
            names.join(", ")
        ));
    }
    boot::console(&lines.join("\n"));
}
