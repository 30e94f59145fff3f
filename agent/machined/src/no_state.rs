//! Runs instead of the agent while the state partition or etcd's partition cannot be mounted.
//!
//! It reports the problem on the console and retries the mounts until the boot can continue. The
//! machine's state is unknown in the meantime, so it makes no decisions and accepts no config.

use std::time::Duration;

use machine_node::conditions::{Condition, ConditionKind};
use machine_node::host::journal::JournalReader;
use machine_node::host::systemd::Systemd;
use machine_node::{NodeError, boot};

/// The required mount points, each with its systemd mount unit.
const REQUIRED_MOUNTS: [(&str, &str); 2] = [
    ("/var", "var.mount"),
    ("/var/lib/etcd", "var-lib-etcd.mount"),
];

/// The units that bind-mount directories from /var. They must start before
/// [`VAR_DIRECTORIES_UNIT`], which creates files in /opt.
const HOST_BIND_MOUNT_UNITS: [&str; 4] = ["home.mount", "mnt.mount", "opt.mount", "srv.mount"];

/// The unit that creates the directories in /var that other components expect. It must run again,
/// because /var was missing at boot.
const VAR_DIRECTORIES_UNIT: &str = "machined-places.service";

/// The systemd target that starts everything that was blocked by the missing mount, including the
/// agent and the network.
const MULTI_USER_TARGET: &str = "multi-user.target";

/// The delay between attempts to mount the partitions.
const MOUNT_RETRY_DELAY: Duration = Duration::from_secs(20);

/// How many of the mount unit's last journal lines to quote. They include the reason why the mount
/// failed.
const QUOTED_LOG_LINES: usize = 5;

/// Retries the mounts until they succeed and the agent has been started.
pub async fn retry_mounts_then_start_agent() -> anyhow::Result<()> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let (mount_point, unit) = first_missing_mount(&mounts);
    let condition =
        mount_failure_condition(mount_point, JournalReader::default().last_lines(unit).await);
    boot::write_to_consoles(&condition.console_text_when_raised());
    tracing::error!("{}: {}", condition.kind.identifier(), condition.message);
    let systemd = Systemd::default();
    loop {
        match mount_and_resume_boot(&systemd).await {
            Ok(()) => break,
            Err(error) => {
                tracing::info!(
                    "cannot mount the state and etcd partitions and resume the boot yet; retrying: {error}"
                )
            }
        }
        tokio::time::sleep(MOUNT_RETRY_DELAY).await;
    }
    boot::write_to_consoles(&condition.console_text_when_resolved());
    Ok(())
}

async fn mount_and_resume_boot(systemd: &Systemd) -> Result<(), NodeError> {
    for unit in REQUIRED_MOUNTS
        .map(|(_, unit)| unit)
        .into_iter()
        .chain(HOST_BIND_MOUNT_UNITS)
    {
        systemd.start(unit).await?;
    }
    systemd.restart(VAR_DIRECTORIES_UNIT).await?;
    systemd.start(MULTI_USER_TARGET).await
}

fn first_missing_mount(mounts: &str) -> (&'static str, &'static str) {
    let mounted = |mount_point: &str| {
        mounts
            .lines()
            .any(|line| line.split(' ').nth(1) == Some(mount_point))
    };
    let absent = REQUIRED_MOUNTS
        .into_iter()
        .find(|(mount_point, _)| !mounted(mount_point));
    absent.unwrap_or(REQUIRED_MOUNTS[0])
}

fn mount_failure_condition(mount_point: &str, log: Vec<String>) -> Condition {
    let message = "the state or etcd partition cannot be mounted, so the agent does not start";
    let next_step = "attach the disk that the machine was installed on; if the file system is \
                     damaged beyond repair, wipe the partition, reboot and enrol the machine again";
    let skip = log.len().saturating_sub(QUOTED_LOG_LINES);
    let log = log.iter().skip(skip);
    Condition {
        log: log
            .map(|line| machine_node::host::journal::to_truncated_single_line(line, 200))
            .collect(),
        ..Condition::new(ConditionKind::StateUnreadable, mount_point, message)
            .with_next_step(next_step)
    }
}

#[cfg(test)]
mod tests {
    use super::{first_missing_mount, mount_failure_condition};

    #[test]
    fn mount_failure_console_text_shows_the_missing_mount_point_and_last_log_lines() {
        let log = (0..9).map(|n| format!("line {n}")).collect();
        let console_text = mount_failure_condition("/var", log).console_text_when_raised();
        assert_eq!(first_missing_mount("tmpfs / tmpfs\n").0, "/var");
        assert_eq!(
            first_missing_mount("/dev/a / x\n/dev/b /var ext4\n").0,
            "/var/lib/etcd"
        );
        assert!(
            console_text
                .starts_with("machined: state-unreadable /var: the state or etcd partition cannot")
        );
        assert!(
            console_text.ends_with("| line 8") && !console_text.contains("line 3"),
            "{console_text}"
        );
    }
}
