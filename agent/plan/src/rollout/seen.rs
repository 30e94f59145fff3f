//! What a rollout's leader sees in one look.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use machine_config::Role;

use super::{Machine, Rollout, State};
use crate::minors::Minors;
use crate::release::Version;
use crate::stages::Stage;

/// What has to be settled for the others to count on a machine. A backup that fails, say, keeps nobody up.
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

/// Workers that one look asks in their turn, and those next to begin that it asks beyond the bound.
const SOME: usize = 16;

/// One look.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// Unix seconds.
    pub now: i64,
    /// Whether no time server has confirmed the leader's clock since it booted.
    pub clock_unconfirmed: bool,
    /// Since this leader's last look that was written down.
    pub passed: Duration,
    /// Who belongs to the cluster, where that was asked.
    pub listing: Option<Listing>,
    /// What came of earlier effects. Gathered before the machines are asked, so that no report is older.
    pub answers: BTreeMap<String, Answer>,
    /// Of the machines that were asked: what they say, or why they do not.
    pub reports: BTreeMap<String, Result<Report, String>>,
    /// Those that the release is being given to.
    pub preparing: BTreeSet<String>,
    /// Why this leader does not have the release.
    pub lacks_release: Option<String>,
    /// Whether the gates are open, where that was asked.
    pub gates: Option<Result<(), String>>,
}

/// Who belongs to the cluster.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// Those with an agent.
    pub machines: Vec<Listed>,
    /// Other nodes, each with its kubelet's version.
    pub others: Vec<String>,
}

/// A machine with an agent.
#[derive(Debug, Clone)]
pub struct Listed {
    /// Its host name.
    pub name: String,
    /// By the cluster's word, not its own.
    pub role: Role,
    /// Where its machine API is.
    pub address: Option<IpAddr>,
}

/// What a machine says of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Its boot's id.
    pub boot: String,
    /// Of its config.
    pub generation: u64,
    /// Its version.
    pub running: Version,
    /// The one beside it.
    pub other: Option<Version>,
    /// What became of the last version that it tried.
    pub trial: Trial,
    /// Its order to go down.
    pub order: Option<Open>,
    /// Why its last upgrade or reboot was called off, where it remembers.
    pub called_off: Option<String>,
    /// What keeps the cluster from counting on it.
    pub lacks: Option<String>,
    /// Its minors, where it was asked and knows of them.
    pub minors: Option<Minors>,
}

/// What became of a version.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Trial {
    /// It was kept, or there was none.
    #[default]
    Over,
    /// It has yet to prove this.
    Trying(String),
    /// The machine has left it, for this reason.
    WentBack(Version, String),
}

/// An order to go down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Open {
    /// Its id.
    pub id: String,
    /// Whether it is an upgrade.
    pub upgrade: bool,
    /// How far it is, with the budgets that hold pods.
    pub progress: String,
}

/// What came of an effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The release is beside its system, and takes the config of this generation.
    Prepared(u64),
    /// It does not take the release.
    Refused(String),
    /// It has taken the order to restart.
    Accepted,
    /// It may work another time.
    NotNow(String),
}

impl Report {
    /// What it is busy with: it takes no release meanwhile.
    pub(super) fn busy(&self) -> Option<String> {
        match (&self.order, &self.trial) {
            (Some(order), _) if order.progress.is_empty() => {
                Some(format!("it carries out {}", order.id))
            }
            (Some(order), _) => Some(order.progress.clone()),
            (_, Trial::Trying(waits)) if waits.is_empty() => {
                Some("its version has yet to prove itself".to_owned())
            }
            (_, Trial::Trying(waits)) => {
                Some(format!("its version has yet to prove itself: {waits}"))
            }
            _ => None,
        }
    }

    /// Why the cluster cannot count on it.
    pub(super) fn unwell(&self) -> Option<String> {
        self.busy().or_else(|| self.lacks.clone())
    }

    /// Why it has left this version, if it has.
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
    /// Whom the look of this number asks: all that the next step depends on, and some of the rest in their turn.
    pub fn to_ask(&self, look: usize) -> Vec<&Machine> {
        // Counted apart: before the first restart hundreds have the release, and must not keep it from the others.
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
