//! Follows a rollout, and checks that the database's primary leaves each machine before the machine reboots.

use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use qemu_tests::{Deadline, RoutedCluster};
use serde_json::Value;

use crate::database::{self, Primary};

/// The line that the firmware prints at every boot.
const BOOT_MESSAGE: &str = "BdsDxe: starting";

const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// The state of a rollout, and the reboots during the current stage.
pub(crate) struct Observer {
    /// The latest output of `machinectl rollout status`.
    pub(crate) status: Value,
    /// The machines that have rebooted, in order.
    pub(crate) rebooted: Vec<String>,
    /// The reboots that the primary has not been compared with yet, because the Kubernetes API was unavailable.
    unchecked: Vec<(String, Timestamp)>,
    primary: Primary,
}

impl Observer {
    pub(crate) fn new(cluster: &RoutedCluster<'_>) -> anyhow::Result<Self> {
        Ok(Self {
            status: Value::Null,
            rebooted: Vec::new(),
            unchecked: Vec::new(),
            primary: database::wait_for_primary(cluster)?,
        })
    }

    /// Returns whether `machines` machines have completed the rollout's step with this number.
    pub(crate) fn has_completed(&self, step: u64, machines: u64) -> bool {
        (self.status["step"].as_u64(), self.status["done"].as_u64()) >= (Some(step), Some(machines))
    }

    /// Polls until the condition holds. Fails if the rollout stops, or if the primary is not moved in time.
    pub(crate) fn until(
        &mut self,
        cluster: &mut RoutedCluster<'_>,
        description: &str,
        condition: impl Fn(&Self) -> bool,
    ) -> anyhow::Result<()> {
        let deadline = Deadline::new(3600, description);
        while !(condition(self) && self.unchecked.is_empty()) {
            deadline.left()?;
            self.poll(cluster)?;
        }
        Ok(())
    }

    /// Waits briefly, and reads the state again. Both APIs are unavailable at times.
    pub(crate) fn poll(&mut self, cluster: &mut RoutedCluster<'_>) -> anyhow::Result<()> {
        std::thread::sleep(POLL_INTERVAL);
        for machine in self.status["machines"].as_array().into_iter().flatten() {
            let name = machine["name"].as_str().context("a machine has no name")?;
            let machine = cluster.machine(name)?;
            if machine.console_text().contains(BOOT_MESSAGE) {
                machine.forget_console();
                self.rebooted.push(name.to_owned());
                self.unchecked.push((name.to_owned(), Timestamp::now()));
            }
        }
        if let Ok(primary) = database::primary(cluster) {
            self.check_primary(cluster, primary)?;
        }
        if let Ok(output) = cluster.machinectl(&["rollout", "status", "-o", "json"]) {
            self.status = serde_json::from_str(&output)?;
        }
        ensure!(
            self.status["state"] != "stopped",
            "the rollout has stopped: {}",
            self.status["message"]
        );
        Ok(())
    }

    fn check_primary(
        &mut self,
        cluster: &RoutedCluster<'_>,
        primary: Primary,
    ) -> anyhow::Result<()> {
        if primary.node != self.primary.node {
            let (old, new) = (&self.primary.node, &primary.node);
            let switchover = format!(
                "switching over from {} to {}",
                database::instance_on(old),
                database::instance_on(new)
            );
            let events =
                cluster.until_prints("get events --field-selector reason=SwitchingOver", "")?;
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
