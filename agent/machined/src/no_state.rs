//! Runs instead of the agent while the state partition or etcd's partition cannot be mounted.
//!
//! It reports the problem on the console and retries the mounts until the boot can continue. The
//! machine's state is unknown in the meantime, so it makes no decisions and accepts no config.

use std::time::Duration;

use machine_node::conditions::{Condition, Kind};
use machine_node::host::journal::Journal;
use machine_node::host::systemd::Systemd;
use machine_node::{NodeError, boot};

/// The required mount points, each with its systemd mount unit.
const MOUNTS: [(&str, &str); 2] = [
    ("/var", "var.mount"),
    ("/var/lib/etcd", "var-lib-etcd.mount"),
];

/// The units that bind-mount directories from /var. They must start before
/// [`VAR_DIRECTORIES_UNIT`], which creates files in /opt.
const HOST_FOLDERS: [&str; 4] = ["home.mount", "mnt.mount", "opt.mount", "srv.mount"];

/// The unit that creates the directories in /var that other components expect. It must run again,
/// because /var was missing at boot.
const PLACES: &str = "machined-places.service";

/// The systemd target that starts everything that was blocked by the missing mount, including the
/// agent and the network.
const REST: &str = "multi-user.target";

/// The delay between attempts to mount the partitions.
const MOUNT_RETRY: Duration = Duration::from_secs(20);

/// How many of the mount unit's last journal lines to quote. They include the reason why the mount
/// failed.
const LINES: usize = 5;

/// Retries the mounts until they succeed and the agent has been started.
pub async fn run() -> anyhow::Result<()> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let (place, unit) = absent(&mounts);
    let condition = missing(place, Journal::default().last(unit).await);
    boot::console(&condition.appears());
    tracing::error!("{}: {}", condition.kind.word(), condition.message);
    let systemd = Systemd::default();
    loop {
        match again(&systemd).await {
            Ok(()) => break,
            Err(error) => tracing::info!("cannot mount the partitions and resume the boot yet: {error}"),
        }
        tokio::time::sleep(MOUNT_RETRY).await;
    }
    boot::console(&condition.goes());
    Ok(())
}

async fn again(systemd: &Systemd) -> Result<(), NodeError> {
    for unit in MOUNTS.map(|(_, unit)| unit).into_iter().chain(HOST_FOLDERS) {
        systemd.start(unit).await?;
    }
    systemd.restart(PLACES).await?;
    systemd.start(REST).await
}

fn absent(mounts: &str) -> (&'static str, &'static str) {
    let mounted = |place: &str| {
        mounts
            .lines()
            .any(|line| line.split(' ').nth(1) == Some(place))
    };
    let absent = MOUNTS.into_iter().find(|(place, _)| !mounted(place));
    absent.unwrap_or(MOUNTS[0])
}

fn missing(place: &str, log: Vec<String>) -> Condition {
    let message = "the partition cannot be mounted, so the agent does not start";
    let step = "attach the disk that the machine was installed on; if the file system is damaged beyond repair, wipe the partition, reboot and enrol the machine again";
    let skip = log.len().saturating_sub(LINES);
    let log = log.iter().skip(skip);
    Condition {
        log: log
            .map(|line| machine_node::host::journal::clipped(line, 200))
            .collect(),
        ..Condition::new(Kind::StateUnreadable, place, message).next(step)
    }
}

#[cfg(test)]
mod tests {
    use super::{absent, missing};

    #[test]
    fn the_console_has_the_word_the_place_and_the_mounts_last_words() {
        let log = (0..9).map(|n| format!("line {n}")).collect();
        let told = missing("/var", log).appears();
        assert_eq!(absent("tmpfs / tmpfs\n").0, "/var");
        assert_eq!(absent("/dev/a / x\n/dev/b /var ext4\n").0, "/var/lib/etcd");
        assert!(told.starts_with("machined: state-unreadable /var: the partition cannot"));
        assert!(
            told.ends_with("| line 8") && !told.contains("line 3"),
            "{told}"
        );
    }
}
