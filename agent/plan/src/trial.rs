//! Evidence about a start that is tried: another version, or other arguments for the kernel. Only what the machine could do
//! before the restart counts against it, and what depends on others only while those are heard.

mod health;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::health::{
    API_SERVER, ETCD, HealthCheck, HealthSample, KUBELET, MACHINE_API, TrialStep,
};
use crate::judge::Evidence;
use crate::starts::Heard;

/// What a machine does.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Works {
    /// Who is heard.
    #[serde(default)]
    pub heard: Heard,
    /// Units of systemd that run.
    pub units: BTreeSet<String>,
    /// Whether its API server and its etcd listen, by their names: they need others of the cluster.
    pub serves: BTreeSet<String>,
    /// The components whose health endpoint reports success. Older agents do not record this.
    ///
    /// New checks belong here. An older agent reads this record after a rollback, and would wait
    /// in vain for any name in `units` or `serves` that it does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<BTreeSet<String>>,
}

impl Works {
    /// What it shows, beside what the machine did before.
    pub fn evidence(&self, before: &Self) -> Evidence {
        let units: Vec<_> = before
            .units
            .difference(&self.units)
            .map(String::as_str)
            .collect();
        let server = before.serves.difference(&self.serves).next();
        match (units.as_slice(), self.heard.evidence(before.heard), server) {
            ([], Evidence::Works, Some(server)) => {
                Evidence::Fails(format!("{server} does not answer"))
            }
            // Without the others etcd has no quorum, and the API server no etcd.
            ([], heard, _) => heard,
            ([unit], ..) => Evidence::Fails(format!("{unit} does not run")),
            (several, ..) => Evidence::Fails(format!("{} do not run", several.join(", "))),
        }
    }
}

impl Heard {
    /// Whether any neighbour answers.
    pub const fn any(self) -> bool {
        self.ipv4 || self.ipv6 || self.control_plane
    }

    /// What it shows, beside the neighbours that answered before.
    pub fn evidence(self, before: Self) -> Evidence {
        let silent = match () {
            () if before.ipv4 && !self.ipv4 => "no IPv4 gateway answers",
            () if before.ipv6 && !self.ipv6 => "no IPv6 gateway answers",
            () if before.control_plane && !self.control_plane => "no other control plane answers",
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
                fails("kubelet does not run"),
            ),
            (works(&[], &[], true), fails("kubelet, machined do not run")),
            // etcd cannot serve where nobody is heard.
            (
                works(&["machined", "kubelet"], &[], false),
                Evidence::Silence("no IPv4 gateway answers".into()),
            ),
            (
                works(&["machined", "kubelet"], &[], true),
                fails("etcd does not answer"),
            ),
        ] {
            assert_eq!(now.evidence(&before), evidence, "{now:?}");
        }
        // A fault that the machine had before is no reason to go back.
        let broken = works(&[], &[], false);
        assert_eq!(broken.evidence(&broken), Evidence::Works);
    }
}
