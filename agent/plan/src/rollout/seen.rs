//! The observations that a rollout's leader collects in one reconcile pass.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use machine_config::Role;

use super::{Machine, Rollout, State};
use crate::minors::Minors;
use crate::release::Version;
use crate::stages::Stage;

/// The stages that must be settled for a rollout to consider a machine healthy. Other stages, such
/// as backups, do not delay a rollout.
pub const NEEDED: [Stage; 10] = [
    Stage::Endpoint,
    Stage::Etcd,
    Stage::ControlPlane,
    Stage::Kubelet,
    Stage::Api,
    Stage::Controllers,
    Stage::Node,
    Stage::Network,
    Stage::Ready,
    Stage::MaintenanceLock,
];

/// The batch size for status queries to workers. Each pass queries this many workers in rotation,
/// and this many upcoming workers beyond the max unavailable limit.
const SOME: usize = 16;

/// Everything that a rollout's leader observed in one reconcile pass.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// The leader's current time, in Unix seconds.
    pub now: i64,
    /// Whether no time server has confirmed the leader's clock since it booted.
    pub clock_unconfirmed: bool,
    /// The time since this leader's last pass whose result was written to the record.
    pub passed: Duration,
    /// The cluster's machines, if they were listed in this pass.
    pub listing: Option<Listing>,
    /// The outcomes of earlier requests, by machine name. They are collected before the machines
    /// are queried, so no report is older than an outcome.
    pub answers: BTreeMap<String, Answer>,
    /// The status report or query error of each machine that was queried in this pass.
    pub reports: BTreeMap<String, Result<Report, String>>,
    /// The names of the machines on which the release is currently being staged.
    pub preparing: BTreeSet<String>,
    /// The reason why the leader does not have the release file, if it is missing.
    pub lacks_release: Option<String>,
    /// The result of checking the gates, if they were checked in this pass. The error explains why
    /// a gate is closed.
    pub gates: Option<Result<(), String>>,
}

/// The list of a cluster's machines and nodes.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// The machines that run the agent.
    pub machines: Vec<Listed>,
    /// The nodes that do not run the agent, each with its kubelet version.
    pub others: Vec<String>,
}

/// A cluster machine that runs the agent.
#[derive(Debug, Clone)]
pub struct Listed {
    /// The machine's host name.
    pub name: String,
    /// The machine's role according to the cluster, not according to the machine itself.
    pub role: Role,
    /// The IP address of the machine's machine API, if known.
    pub address: Option<IpAddr>,
}

/// The status that a machine reports to the rollout's leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The ID of the machine's current boot.
    pub boot: String,
    /// The generation of the machine's active config.
    pub generation: u64,
    /// The OS version that the machine is running.
    pub running: Version,
    /// The OS version in the machine's inactive slot.
    pub other: Option<Version>,
    /// The state of the machine's most recent trial boot.
    pub trial: Trial,
    /// The machine's open operation that ends in a reboot or shutdown, if any.
    pub order: Option<Open>,
    /// The reason why the machine's last upgrade or reboot was cancelled, if the machine still has
    /// that event.
    pub called_off: Option<String>,
    /// The reason why the machine is not ready to serve the cluster, or `None` if it is ready.
    pub lacks: Option<String>,
    /// The machine's etcd and Kubernetes minor versions, if they were requested and the agent
    /// reports them.
    pub minors: Option<Minors>,
}

/// The state of a machine's most recent trial boot of a new OS version.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Trial {
    /// The trial boot succeeded, or there was no trial boot.
    #[default]
    Over,
    /// The new version is still waiting for the health checks that the text describes.
    Trying(String),
    /// The machine rolled back from this version, for this reason.
    WentBack(Version, String),
}

/// An operation in progress, such as an upgrade, that will reboot or shut down the machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Open {
    pub id: String,
    /// Whether the operation is an OS upgrade.
    pub upgrade: bool,
    /// The operation's progress message, including any PodDisruptionBudgets that block the drain.
    pub progress: String,
}

/// The outcome of a request that the rollout's leader sent to a machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The release is staged in the inactive slot, and the new version accepts the config with this
    /// generation.
    Prepared(u64),
    /// The machine rejected the release, for this reason.
    Refused(String),
    /// The machine accepted the request to reboot into the new version.
    Accepted,
    /// The request failed for this reason, but a retry may succeed.
    NotNow(String),
}

impl Report {
    /// Describes the operation or trial boot that the machine is busy with. A busy machine cannot
    /// stage a release.
    pub(super) fn busy(&self) -> Option<String> {
        match (&self.order, &self.trial) {
            (Some(order), _) if order.progress.is_empty() => {
                Some(format!("the machine is running operation {}", order.id))
            }
            (Some(order), _) => Some(order.progress.clone()),
            (_, Trial::Trying(waits)) if waits.is_empty() => {
                Some("waiting for post-upgrade health checks".to_owned())
            }
            (_, Trial::Trying(waits)) => {
                Some(format!("waiting for post-upgrade health checks: {waits}"))
            }
            _ => None,
        }
    }

    /// Returns why the machine is busy or not ready, or `None` if it is healthy.
    pub(super) fn unwell(&self) -> Option<String> {
        self.busy().or_else(|| self.lacks.clone())
    }

    /// Returns why the machine rolled back from `version`, or `None` if it did not.
    pub(super) fn left(&self, version: Version) -> Option<&str> {
        match &self.trial {
            Trial::WentBack(tried, why) if *tried == version && self.running != version => {
                Some(why)
            }
            _ => None,
        }
    }
}

impl Rollout {
    /// Returns the machines to query in pass number `pass`: every machine that the next decision
    /// depends on, plus a rotating batch of the others.
    pub fn to_ask(&self, look: usize) -> Vec<&Machine> {
        // Pending and prepared machines have separate quotas. Before the first reboot, hundreds may
        // be prepared, and they must not crowd out the machines that still need the release.
        let (mut pending, mut prepared) = (SOME, self.bound() + SOME);
        let (mut asked, rest): (Vec<_>, Vec<_>) = self.machines.iter().partition(|one| {
            let left = if one.state == State::Pending {
                &mut pending
            } else {
                &mut prepared
            };
            let soon = one.is_next() && *left > 0;
            *left -= usize::from(soon);
            soon || !one.is_worker() || one.state.is_away()
        });
        let turns = rest.len().div_ceil(SOME).max(1);
        asked.extend(rest.into_iter().skip(look % turns * SOME).take(SOME));
        asked
    }
}
