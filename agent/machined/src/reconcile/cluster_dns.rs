//! Reports a condition while no pod of the built-in CoreDNS is ready.
//!
//! Cluster DNS is not a stage, because trial boots, rollouts and reboots wait for a machine's
//! stages to settle, and a DNS outage must block none of them.

use std::time::Duration;

use machine_config::{MachineConfig, NetworkAddon};
use machine_node::conditions::{Condition, ConditionKind};
use machine_node::kube::ClusterDnsState;
use machine_plan::health::probe::Probe;
use tokio::time::Instant;

/// The minimum time between two checks while DNS is ready.
const READY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often DNS is checked between reconcile passes at the start of an outage.
const OUTAGE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time limit for polling during a DNS outage. Afterwards, only reconcile passes check DNS.
const OUTAGE_POLL_DURATION: Duration = Duration::from_secs(600);

/// Whether this machine reports on cluster DNS. With `networkAddon: none`, CoreDNS cannot start
/// until the user installs a pod network. During a takeover, the old cluster's pods serve DNS.
pub(super) fn is_monitored(config: &MachineConfig) -> bool {
    config.role().is_control_plane()
        && config.installs_coredns()
        && !matches!(config.network_addon(), NetworkAddon::None)
        && config.takeover().is_none()
}

/// The result of the latest check of cluster DNS.
#[derive(Default)]
pub(super) enum ClusterDnsMonitor {
    #[default]
    Unchecked,
    Ready {
        checked: Instant,
    },
    Down {
        since: Instant,
        condition: Condition,
    },
}

impl ClusterDnsMonitor {
    /// Awaits `probe` and records its result, unless DNS was ready a moment ago.
    pub(super) async fn check_if_due(
        &mut self,
        probe: impl Future<Output = Probe<ClusterDnsState>>,
    ) {
        if matches!(self, Self::Ready { checked } if checked.elapsed() < READY_CHECK_INTERVAL) {
            return;
        }
        let (kind, message) = match probe.await {
            Probe::Seen(ClusterDnsState::Ready) => {
                *self = Self::Ready {
                    checked: Instant::now(),
                };
                return;
            }
            Probe::Seen(ClusterDnsState::NotReady(reason)) => (
                ConditionKind::DnsNotReady,
                format!("no CoreDNS pod is ready: {reason}"),
            ),
            Probe::Seen(ClusterDnsState::Unschedulable(reason)) => (
                ConditionKind::DnsUnschedulable,
                format!("no CoreDNS pod can be scheduled: {reason}"),
            ),
            // Without a condition, clients would conclude that DNS works.
            Probe::Unreadable(error) if matches!(self, Self::Unchecked) => (
                ConditionKind::DnsNotReady,
                format!("cannot list the CoreDNS pods: {error}"),
            ),
            Probe::Unreadable(_) => return,
            // The workload may also be about to be created, so the next pass checks again.
            Probe::Absent => {
                *self = Self::Unchecked;
                return;
            }
        };
        let since = match self {
            Self::Down { since, .. } => *since,
            Self::Unchecked | Self::Ready { .. } => Instant::now(),
        };
        let condition = Condition::new(kind, "coredns", message);
        *self = Self::Down { since, condition };
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        match self {
            Self::Down { condition, .. } => Some(condition.clone()),
            Self::Unchecked | Self::Ready { .. } => None,
        }
    }

    /// Returns when a recent outage has ended, and otherwise never. A probe costs much less than a
    /// reconcile pass, so it can be repeated more often.
    pub(super) async fn until_outage_ends<F>(&self, probe: impl Fn() -> F)
    where
        F: Future<Output = Probe<ClusterDnsState>>,
    {
        while matches!(self, Self::Down { since, .. } if since.elapsed() < OUTAGE_POLL_DURATION) {
            tokio::time::sleep(OUTAGE_POLL_INTERVAL).await;
            if probe().await == Probe::Seen(ClusterDnsState::Ready) {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::{sleep, timeout};

    use super::*;

    const READY: Probe<ClusterDnsState> = Probe::Seen(ClusterDnsState::Ready);

    fn not_ready() -> Probe<ClusterDnsState> {
        Probe::Seen(ClusterDnsState::NotReady("starting".to_owned()))
    }

    async fn check(
        monitor: &mut ClusterDnsMonitor,
        result: Probe<ClusterDnsState>,
    ) -> Option<ConditionKind> {
        monitor.check_if_due(ready(result)).await;
        monitor.condition().map(|condition| condition.kind)
    }

    #[tokio::test(start_paused = true)]
    async fn failed_probe_keeps_the_last_result_and_never_counts_as_ready() {
        let failed = || Probe::Unreadable("timeout".to_owned());
        let unschedulable = Probe::Seen(ClusterDnsState::Unschedulable("taint".to_owned()));
        let mut monitor = ClusterDnsMonitor::default();
        for (result, expected) in [
            (failed(), Some(ConditionKind::DnsNotReady)),
            (unschedulable, Some(ConditionKind::DnsUnschedulable)),
            (failed(), Some(ConditionKind::DnsUnschedulable)),
            (READY, None),
            (failed(), None),
            (not_ready(), Some(ConditionKind::DnsNotReady)),
            (Probe::Absent, None),
        ] {
            assert_eq!(check(&mut monitor, result).await, expected);
            sleep(READY_CHECK_INTERVAL).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn end_of_an_outage_is_noticed_within_a_second_and_ready_dns_is_not_polled() {
        let (started, mut monitor) = (Instant::now(), ClusterDnsMonitor::default());
        let probe = || {
            let is_ready = started.elapsed() >= Duration::from_millis(7500);
            ready(if is_ready { READY } else { not_ready() })
        };
        check(&mut monitor, not_ready()).await;
        monitor.until_outage_ends(probe).await;
        assert_eq!(started.elapsed().as_secs(), 8);
        check(&mut monitor, READY).await;
        assert_eq!(check(&mut monitor, not_ready()).await, None);
        let woken = timeout(OUTAGE_POLL_DURATION, monitor.until_outage_ends(probe)).await;
        assert!(woken.is_err());
    }
}
