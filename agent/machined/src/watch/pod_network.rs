//! Reports lasting problems with the paths to other nodes' pods, as one condition per kind.

use std::collections::BTreeMap;
use std::time::Duration;

use machine_node::conditions::{Condition, ConditionKind};
use machine_plan::reconcile::pod_network::PeerProblem;

/// A joining node gets this long to publish its key and complete a handshake.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The number of nodes that one message names. Further nodes are only counted.
const MAX_NAMED_NODES: usize = 10;

const SUMMARIES: [(ConditionKind, &str); 4] = [
    (
        ConditionKind::PodNetworkUnroutable,
        "pods cannot reach nodes outside this machine's subnets unless both nodes set cluster.networkAddon.tunnel",
    ),
    (
        ConditionKind::PodNetworkConflict,
        "pod traffic is not sent to Nodes with a conflicting subnet or an unusable key",
    ),
    (
        ConditionKind::TunnelPeerUnencrypted,
        "pod traffic with these nodes is not encrypted",
    ),
    (
        ConditionKind::TunnelNoHandshake,
        "pods cannot reach these nodes, which have no recent WireGuard handshake",
    ),
];

/// Tracks for how long each node has had each kind of problem.
#[derive(Default)]
pub(super) struct PodNetworkMonitor {
    /// The last recorded problems in their order, each with its node and the time of its start.
    first_seen: Vec<(ConditionKind, String, Duration)>,
    conditions: Vec<Condition>,
}

impl PodNetworkMonitor {
    /// Replaces the known problems. `now` is the time on a monotonic clock.
    pub(super) fn record_problems(&mut self, problems: &[(&str, PeerProblem<'_>)], now: Duration) {
        self.update_start_times(problems, now);
        self.conditions.clear();
        for (kind, summary) in SUMMARIES {
            let (mut named, mut unnamed) = (Vec::new(), 0_usize);
            let all = problems.iter().zip(&self.first_seen);
            for ((node, problem), &(_, _, since)) in all.filter(|(_, seen)| seen.0 == kind) {
                if now.saturating_sub(since) < GRACE_PERIOD {
                    continue;
                }
                if named.len() < MAX_NAMED_NODES {
                    named.push(describe(node, problem));
                } else {
                    unnamed += 1;
                }
            }
            if unnamed > 0 {
                named.push(format!("and {unnamed} more"));
            }
            if !named.is_empty() {
                let message = format!("{summary}: {}", named.join(", "));
                self.conditions
                    .push(Condition::new(kind, "pod network", message));
            }
        }
    }

    /// Makes `first_seen` list `problems`. Usually they are the same as in the last pass.
    fn update_start_times(&mut self, problems: &[(&str, PeerProblem<'_>)], now: Duration) {
        let current = problems
            .iter()
            .map(|(node, problem)| (condition_kind(problem), *node));
        let previous = self
            .first_seen
            .iter()
            .map(|(kind, node, since)| ((*kind, node.as_str()), *since));
        if current.clone().eq(previous.clone().map(|(key, _)| key)) {
            return;
        }
        let previous: BTreeMap<_, _> = previous.collect();
        let start_of = |key| previous.get(&key).copied().unwrap_or(now);
        let updated = current.map(|(kind, node)| (kind, node.to_owned(), start_of((kind, node))));
        self.first_seen = updated.collect();
    }

    /// Returns the conditions for the last recorded problems. They stay while the Nodes cannot be listed.
    pub(super) fn conditions(&self) -> &[Condition] {
        &self.conditions
    }

    /// Whether any node has a problem, including a problem that is still in its grace period.
    pub(super) fn has_problems(&self) -> bool {
        !self.first_seen.is_empty()
    }
}

const fn condition_kind(problem: &PeerProblem<'_>) -> ConditionKind {
    match problem {
        PeerProblem::Unroutable(_) => ConditionKind::PodNetworkUnroutable,
        PeerProblem::Unencrypted => ConditionKind::TunnelPeerUnencrypted,
        PeerProblem::NoHandshake | PeerProblem::NoEndpoint => ConditionKind::TunnelNoHandshake,
        PeerProblem::SubnetConflict { .. }
        | PeerProblem::DuplicateKey { .. }
        | PeerProblem::InvalidKey => ConditionKind::PodNetworkConflict,
    }
}

fn describe(node: &str, problem: &PeerProblem<'_>) -> String {
    match problem {
        PeerProblem::Unencrypted | PeerProblem::NoHandshake => node.to_owned(),
        PeerProblem::Unroutable(address) => format!("{node} ({address})"),
        PeerProblem::NoEndpoint => format!("{node} (no InternalIP that this machine can use)"),
        PeerProblem::SubnetConflict { subnet, owner } => {
            format!("{node} ({subnet} overlaps the pod subnet of {owner})")
        }
        PeerProblem::DuplicateKey { owner } => format!("{node} (same WireGuard key as {owner})"),
        PeerProblem::InvalidKey => format!("{node} (invalid WireGuard key annotation)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_has_its_own_grace_period() {
        let mut monitor = PodNetworkMonitor::default();
        let both = ["w1", "w2"].map(|node| (node, PeerProblem::NoHandshake));
        monitor.record_problems(&both[..1], Duration::ZERO);
        assert!(monitor.conditions().is_empty() && monitor.has_problems());
        monitor.record_problems(&both, GRACE_PERIOD);
        assert!(monitor.conditions()[0].message.ends_with(": w1"));
        monitor.record_problems(&both, GRACE_PERIOD * 2);
        assert!(monitor.conditions()[0].message.ends_with(": w1, w2"));
        monitor.record_problems(&[], GRACE_PERIOD * 3);
        assert!(monitor.conditions().is_empty() && !monitor.has_problems());
    }

    #[test]
    fn many_unroutable_nodes_give_one_condition_that_names_the_setting() {
        let names: Vec<_> = (0..300).map(|index| format!("w{index}")).collect();
        let problem = PeerProblem::Unroutable("192.0.2.1".parse().unwrap());
        let problems: Vec<_> = names.iter().map(|name| (name.as_str(), problem)).collect();
        let mut monitor = PodNetworkMonitor::default();
        monitor.record_problems(&problems, Duration::ZERO);
        monitor.record_problems(&problems, GRACE_PERIOD);
        assert_eq!(monitor.conditions().len(), 1);
        let condition = &monitor.conditions()[0];
        assert!(condition.message.ends_with("w9 (192.0.2.1), and 290 more"));
        assert!(condition.next_step.contains("cluster.networkAddon.tunnel"));
    }
}
