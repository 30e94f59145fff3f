//! Records what works on a machine, and finds regressions after a change.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::health::trial_rules::TrialCheckResult;

/// The units, servers and network peers that work on a machine at one point in time.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HealthSnapshot {
    /// The gateways and peers that respond on the network.
    #[serde(default)]
    pub heard: GatewayAndPeerReachability,
    /// The names of the running systemd units.
    pub units: BTreeSet<String>,
    /// The names of the local servers, etcd and the API server, that are listening. These depend on
    /// other machines of the cluster.
    pub serves: BTreeSet<String>,
    /// The components whose health endpoint reports success. Older agents do not record this.
    ///
    /// Add new checks here. An older agent reads this record after a rollback, and would wait
    /// forever for any name in `units` or `serves` that it does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<BTreeSet<String>>,
    /// The checks of extensions that pass. Older agents ignore this field.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub extensions: BTreeSet<String>,
}

impl HealthSnapshot {
    /// Compares this snapshot with the one from `before` the reboot, and returns the evidence for
    /// the trial.
    pub fn find_health_regression(&self, before: &Self) -> TrialCheckResult {
        let units: Vec<_> = before
            .units
            .difference(&self.units)
            .map(String::as_str)
            .collect();
        let server = before.serves.difference(&self.serves).next();
        match (
            units.as_slice(),
            self.heard.find_reachability_regression(before.heard),
            server,
        ) {
            ([], TrialCheckResult::Passing, Some(server)) => {
                TrialCheckResult::Failing(format!("{server} is not responding"))
            }
            // Server failures are ignored while peers are unreachable, because etcd then has no
            // quorum and the API server has no etcd.
            ([], network, _) => network,
            ([unit], ..) => TrialCheckResult::Failing(format!("{unit} is not running")),
            (several, ..) => TrialCheckResult::Failing(format!(
                "these systemd units are not running: {}",
                several.join(", ")
            )),
        }
    }
}

/// The gateways and peers that responded on the network. After a change, those that responded
/// before must respond again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GatewayAndPeerReachability {
    /// Whether an IPv4 gateway responded.
    pub ipv4: bool,
    /// Whether an IPv6 gateway responded.
    pub ipv6: bool,
    /// Whether another control plane responded.
    pub control_plane: bool,
}

impl GatewayAndPeerReachability {
    /// Whether any gateway or other control plane responds.
    pub const fn any_gateway_or_peer_reachable(self) -> bool {
        self.ipv4 || self.ipv6 || self.control_plane
    }

    /// Compares the responding gateways and peers with those from `before` the change, and returns
    /// the evidence for the trial.
    pub fn find_reachability_regression(self, before: Self) -> TrialCheckResult {
        let reason = match () {
            () if before.ipv4 && !self.ipv4 => "no IPv4 gateway is responding",
            () if before.ipv6 && !self.ipv6 => "no IPv6 gateway is responding",
            () if before.control_plane && !self.control_plane => {
                "no other control plane is responding"
            }
            () => return TrialCheckResult::Passing,
        };
        TrialCheckResult::NoResponse(reason.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health_snapshot(units: &[&str], serves: &[&str], ipv4: bool) -> HealthSnapshot {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        HealthSnapshot {
            extensions: Default::default(),
            heard: GatewayAndPeerReachability {
                ipv4,
                ..GatewayAndPeerReachability::default()
            },
            units: set(units),
            serves: set(serves),
            healthy: None,
        }
    }

    #[test]
    fn only_regressions_fail_a_trial_and_a_network_outage_is_inconclusive() {
        let before = health_snapshot(&["machined", "kubelet"], &["etcd"], true);
        let fails = |why: &str| TrialCheckResult::Failing(why.to_owned());
        for (now, evidence) in [
            (before.clone(), TrialCheckResult::Passing),
            (
                health_snapshot(&["containerd", "machined", "kubelet"], &["etcd"], true),
                TrialCheckResult::Passing,
            ),
            (
                health_snapshot(&["machined"], &[], false),
                fails("kubelet is not running"),
            ),
            (
                health_snapshot(&[], &[], true),
                fails("these systemd units are not running: kubelet, machined"),
            ),
            // etcd cannot serve while the network is unreachable.
            (
                health_snapshot(&["machined", "kubelet"], &[], false),
                TrialCheckResult::NoResponse("no IPv4 gateway is responding".into()),
            ),
            (
                health_snapshot(&["machined", "kubelet"], &[], true),
                fails("etcd is not responding"),
            ),
        ] {
            assert_eq!(now.find_health_regression(&before), evidence, "{now:?}");
        }
        // A failure that predates the upgrade is no reason to roll back.
        let broken = health_snapshot(&[], &[], false);
        assert_eq!(
            broken.find_health_regression(&broken),
            TrialCheckResult::Passing
        );
    }
}
