//! In the agent's place while the state partition, or etcd's, cannot be mounted: it says so
//! on the console, and has systemd try again until the rest of the machine can start.
//! Nothing is known of this machine then, so nothing is decided or taken in.

use std::time::Duration;

use machine_node::conditions::{Condition, Kind};
use machine_node::host::journal::Journal;
use machine_node::host::systemd::Systemd;
use machine_node::{NodeError, boot};

/// What has to be mounted, and by which unit.
const MOUNTS: [(&str, &str); 2] = [
    ("/var", "var.mount"),
    ("/var/lib/etcd", "var-lib-etcd.mount"),
];

/// Bind mounts of folders in /var. They come before [`PLACES`], which creates files in /opt.
const HOST_FOLDERS: [&str; 4] = ["home.mount", "mnt.mount", "opt.mount", "srv.mount"];

/// What makes the places in /var that programs expect: at boot there was no /var to make them in.
const PLACES: &str = "machined-places.service";

/// All that could not start for want of it, the agent and the network among it.
const REST: &str = "multi-user.target";

/// Between two tries.
const MOUNT_RETRY: Duration = Duration::from_secs(20);

/// Lines quoted: the mount's own reason is among systemd's last words.
const LINES: usize = 5;

/// Runs until the agent was started.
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
            Err(error) => tracing::info!("no state yet: {error}"),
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
    let step = "attach the disk that it was installed on; if the file system is damaged for \
        good, wipe the partition, reboot and enrol the machine again";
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
