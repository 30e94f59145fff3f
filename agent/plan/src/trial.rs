//! Compares a machine's health during a trial boot of a new version or new kernel arguments with
//! its health before the reboot. Only what worked before is required, and components that depend on
//! other machines count only while those machines respond.

mod health;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::health::{
    API_SERVER, ETCD, HealthCheck, HealthSample, KUBELET, MACHINE_API, TrialStep,
};
use crate::judge::Evidence;
use crate::starts::Heard;

/// The units, servers and network peers that work on a machine at one point in time.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Works {
    /// The gateways and peers that respond on the network.
    #[serde(default)]
    pub heard: Heard,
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
}

impl Works {
    /// Compares this snapshot with the one from `before` the reboot, and returns the evidence for
    /// the trial.
    pub fn evidence(&self, before: &Self) -> Evidence {
        let units: Vec<_> = before
            .units
            .difference(&self.units)
            .map(String::as_str)
            .collect();
        let server = before.serves.difference(&self.serves).next();
        match (units.as_slice(), self.heard.evidence(before.heard), server) {
            ([], Evidence::Works, Some(server)) => {
                Evidence::Fails(format!("{server} is not responding"))
            }
            // Server failures are ignored while peers are unreachable, because etcd then has no
            // quorum and the API server has no etcd.
            ([], heard, _) => heard,
            ([unit], ..) => Evidence::Fails(format!("systemd unit {unit} is not running")),
            (several, ..) => Evidence::Fails(format!("these systemd units are not running: {}", several.join(", "))),
        }
    }
}

impl Heard {
    /// Whether any gateway or other control plane responds.
    pub const fn any(self) -> bool {
        self.ipv4 || self.ipv6 || self.control_plane
    }

    /// Compares the responding gateways and peers with those from `before` the change, and returns
    /// the evidence for the trial.
    pub fn evidence(self, before: Self) -> Evidence {
        let silent = match () {
            () if before.ipv4 && !self.ipv4 => "no IPv4 gateway is responding",
            () if before.ipv6 && !self.ipv6 => "no IPv6 gateway is responding",
            () if before.control_plane && !self.control_plane => "no other control plane is responding",
            () => return Evidence::Works,
        };
        Evidence::Silence(silent.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn works(units: &[&str], serves: &[&str], ipv4: bool) -> Works {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Works {
            heard: Heard {
                ipv4,
                ..Heard::default()
            },
            units: set(units),
            serves: set(serves),
            healthy: None,
        }
    }

    #[test]
    fn only_what_worked_before_counts_and_a_dark_site_blames_nobody() {
        let before = works(&["machined", "kubelet"], &["etcd"], true);
        let fails = |why: &str| Evidence::Fails(why.to_owned());
        for (now, evidence) in [
            (before.clone(), Evidence::Works),
            (
                works(&["containerd", "machined", "kubelet"], &["etcd"], true),
                Evidence::Works,
            ),
            (
                works(&["machined"], &[], false),
                fails("systemd unit kubelet is not running"),
            ),
            (works(&[], &[], true), fails("these systemd units are not running: kubelet, machined")),
            // etcd cannot serve while the network is unreachable.
            (
                works(&["machined", "kubelet"], &[], false),
                Evidence::Silence("no IPv4 gateway is responding".into()),
            ),
            (
                works(&["machined", "kubelet"], &[], true),
                fails("etcd is not responding"),
            ),
        ] {
            assert_eq!(now.evidence(&before), evidence, "{now:?}");
        }
        // A failure that predates the upgrade is no reason to roll back.
        let broken = works(&[], &[], false);
        assert_eq!(broken.evidence(&broken), Evidence::Works);
    }
}
