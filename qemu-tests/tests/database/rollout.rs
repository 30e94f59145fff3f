//! Follows a rollout, and checks that the database's primary leaves each machine before the machine reboots.

use std::time::Duration;

use anyhow::ensure;
use jiff::Timestamp;
use qemu_tests::{ContainerCluster, Deadline};
use serde_json::Value;

use crate::NODES;
use crate::postgres::{self, Primary};

const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The state of a rollout, and the reboots since the observer was created.
pub(crate) struct Observer<'a> {
    cluster: &'a ContainerCluster<'a>,
    /// The latest output of `machinectl rollout status`.
    pub(crate) status: Value,
    /// The machines that have rebooted, in order.
    pub(crate) rebooted: Vec<String>,
    reboot_counts: Vec<usize>,
    /// The reboots that the primary has not been compared with yet, because the Kubernetes API was unavailable.
    unchecked: Vec<(String, Timestamp)>,
    primary: Primary,
}

fn count_reboots(cluster: &ContainerCluster) -> anyhow::Result<Vec<usize>> {
    let count = |node| {
        Ok(cluster
            .console(node)?
            .matches("the machine is rebooting")
            .count())
    };
    NODES.into_iter().map(count).collect()
}

impl<'a> Observer<'a> {
    pub(crate) fn new(cluster: &'a ContainerCluster<'a>) -> anyhow::Result<Self> {
        Ok(Self {
            cluster,
            status: Value::Null,
            rebooted: Vec::new(),
            reboot_counts: count_reboots(cluster)?,
            unchecked: Vec::new(),
            primary: postgres::primary(cluster)?,
        })
    }

    /// Polls until the condition holds. Fails if the rollout stops, or if the primary is not moved in time.
    pub(crate) fn until(
        &mut self,
        description: &str,
        condition: impl Fn(&Self) -> bool,
    ) -> anyhow::Result<()> {
        let deadline = Deadline::new(1500, description);
        while !(condition(self) && self.unchecked.is_empty()) {
            deadline.left()?;
            self.poll()?;
        }
        Ok(())
    }

    /// Follows the rollout to its end.
    pub(crate) fn until_each_machine_has_rebooted_once(mut self) -> anyhow::Result<()> {
        self.until("the rollout to finish", |seen| {
            seen.status["state"] == "done"
        })?;
        self.rebooted.sort();
        ensure!(
            self.rebooted == NODES,
            "these machines rebooted: {:?}",
            self.rebooted
        );
        Ok(())
    }

    /// Waits briefly, and reads the state again. Both APIs are unavailable at times.
    fn poll(&mut self) -> anyhow::Result<()> {
        std::thread::sleep(POLL_INTERVAL);
        let counts = count_reboots(self.cluster)?;
        for ((name, now), before) in NODES.iter().zip(&counts).zip(&self.reboot_counts) {
            if now > before {
                self.rebooted.push((*name).to_owned());
                self.unchecked.push(((*name).to_owned(), Timestamp::now()));
            }
        }
        self.reboot_counts = counts;
        if let Ok(primary) = postgres::primary(self.cluster) {
            self.check_primary(primary)?;
        }
        if let Ok(output) = self
            .cluster
            .machinectl(&["rollout", "status", "-o", "json"])
        {
            self.status = serde_json::from_str(&output)?;
        }
        ensure!(
            self.status["state"] != "stopped",
            "the rollout has stopped: {}",
            self.status["message"]
        );
        Ok(())
    }

    fn check_primary(&mut self, primary: Primary) -> anyhow::Result<()> {
        if primary.node != self.primary.node {
            let (old, new) = (&self.primary.node, &primary.node);
            let [from, to] = [old, new].map(|node| postgres::instance_on(node));
            let switchover = format!("switching over from {from} to {to}");
            let events = self
                .cluster
                .until_prints("get events --field-selector reason=SwitchingOver", "")?;
            ensure!(
                events.contains(&switchover),
                "the primary moved from {old} to {new} by a failover"
            );
            eprintln!("observed: {switchover}, completed at {}", primary.since);
        }
        for (name, time) in self.unchecked.drain(..) {
            eprintln!("observed: {name} rebooted at {time}");
            ensure!(
                primary.node != name && primary.since < time,
                "{name} rebooted before the primary had moved: {primary:?}"
            );
        }
        self.primary = primary;
        Ok(())
    }
}
