//! The record, which all control planes read. Fields that a release does not know are passed over.

use std::net::IpAddr;

use machine_config::Role;
use serde::{Deserialize, Serialize};

use super::Options;
use super::seen::{Listed, Listing};
use crate::minors::Raise;
use crate::release::Version;

/// A record that an older agent would misunderstand has a higher one: 1 is a release alone, and 2 has steps.
const FORMAT: u32 = 2;

/// With [`NOTE`] bytes for each they fit into a ConfigMap.
pub(super) const MACHINES: usize = 1000;
const NOTE: usize = 400;

/// Nodes without an agent that are named.
const OTHERS: usize = 100;

/// A cluster's last rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rollout {
    pub(super) format: u32,
    /// To which.
    pub version: Version,
    /// Of its release's manifest, which has those of the parts. Empty where there is none.
    pub digest: String,
    /// Who ordered it.
    pub by: String,
    /// When, in milliseconds since the epoch.
    pub ordered_ms: i64,
    /// How.
    pub options: Options,
    /// How it stands.
    pub phase: Phase,
    /// Why, for a person.
    pub message: String,
    /// The control plane that carries it out.
    pub leader: String,
    /// When that last looked, by its own clock. For people alone.
    pub looked_ms: i64,
    /// In the order in which they go.
    pub machines: Vec<Machine>,
    /// Nodes without an agent, each with its kubelet's version.
    pub others: Vec<String>,
    /// Roles of which a machine has gone over in this step.
    pub(super) proved: Vec<Role>,
    /// Of this rollout and earlier ones.
    pub fell_back: Vec<FellBack>,
    /// What is raised once machines have the version.
    #[serde(default)]
    pub steps: Vec<Raise>,
    /// How many of those have begun.
    #[serde(default)]
    pub(super) opened: usize,
    /// The flags by which a further order would raise more.
    #[serde(default)]
    pub(super) offers: String,
}

/// How a rollout stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Machines are being prepared, or go over.
    Running,
    /// The next one may not begin: a gate is closed, or a machine that the others need is not well.
    Held,
    /// It may not begin at this time.
    OutsideHours,
    /// Only workers are left that are off or not well. They go when they can.
    Waiting,
    /// By a person.
    Paused,
    /// By a machine that failed.
    Stopped,
    /// By a person, for good.
    Aborted,
    /// No machine is left.
    Done,
}

/// A version that did not prove itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FellBack {
    /// Which.
    pub version: Version,
    /// Where.
    pub machine: String,
    /// Why.
    pub why: String,
}

/// One machine of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Machine {
    /// Its host name.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// Where its machine API is.
    pub address: Option<IpAddr>,
    /// How far it is.
    pub state: State,
    /// What it said last.
    pub running: Option<Version>,
    /// What it waits for, or why it failed.
    pub note: String,
    /// Whether it was silent when it was last asked or, once it is prepared, not well.
    pub absent: bool,
    /// Whether a person has said that an earlier fall back of this version does not count.
    pub(super) retried: bool,
    pub(super) spent: Spent,
    /// Which step its state is about, counted from 1; 0 is the release.
    #[serde(default)]
    pub(super) step: usize,
}

/// How far a machine is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// It has yet to get the release.
    Pending,
    /// The release is beside its system.
    Prepared {
        /// Of the config that the new version was asked about.
        generation: u64,
    },
    /// It is ordered to restart with it, or about to be.
    Upgrading {
        /// As it was prepared.
        generation: u64,
        /// In which it is ordered.
        boot: String,
        /// Whether it is known to have taken the order.
        accepted: bool,
    },
    /// It runs the version, and has yet to be well for long enough.
    Proving {
        /// Whether this rollout has restarted it for that.
        ordered: bool,
    },
    /// It runs the version, and was well.
    Done,
    /// It has stopped the rollout.
    Failed,
    /// The rollout goes on without it.
    Skipped,
}

/// What counts against limits. Times are sums of what leaders have seen pass: neither a site without power nor a wrong clock uses them up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Spent {
    pub draining_ms: u64,
    pub unwell_ms: u64,
    /// Since it was first seen to be well, and has been ever since.
    pub well_ms: Option<u64>,
    /// To prepare it.
    pub tries: u8,
}

impl Phase {
    /// Whether it goes on without a person.
    pub const fn goes_on(self) -> bool {
        matches!(
            self,
            Self::Running | Self::Held | Self::OutsideHours | Self::Waiting
        )
    }

    /// Whether no machine will begin any more.
    pub const fn is_over(self) -> bool {
        matches!(self, Self::Aborted | Self::Done)
    }
}

impl State {
    /// Every word there is.
    pub const WORDS: [&str; 7] = [
        "pending",
        "prepared",
        "upgrading",
        "proving",
        "done",
        "failed",
        "skipped",
    ];

    /// Its word in status and metrics.
    pub const fn word(&self) -> &'static str {
        Self::WORDS[match self {
            Self::Pending => 0,
            Self::Prepared { .. } => 1,
            Self::Upgrading { .. } => 2,
            Self::Proving { .. } => 3,
            Self::Done => 4,
            Self::Failed => 5,
            Self::Skipped => 6,
        }]
    }

    /// Whether it counts against the bound.
    pub const fn is_away(&self) -> bool {
        matches!(self, Self::Upgrading { .. } | Self::Proving { .. })
    }

    /// Whether it has yet to begin.
    pub const fn is_ahead(&self) -> bool {
        matches!(self, Self::Pending | Self::Prepared { .. })
    }
}

impl Machine {
    fn new(listed: &Listed) -> Self {
        Self {
            name: listed.name.clone(),
            role: listed.role,
            address: listed.address,
            state: State::Pending,
            running: None,
            note: String::new(),
            absent: false,
            retried: false,
            spent: Spent::default(),
            step: 0,
        }
    }

    pub(super) fn is_worker(&self) -> bool {
        self.role == Role::Worker
    }

    /// Whether it has yet to begin, and could.
    pub(super) const fn is_next(&self) -> bool {
        self.state.is_ahead() && !self.absent
    }

    pub(super) fn say(&mut self, note: &str) {
        self.note = clipped(note);
    }

    pub(super) fn enter(&mut self, state: State, note: &str) {
        (self.state, self.spent) = (state, Spent::default());
        self.say(note);
    }
}

impl Rollout {
    /// Of its JSON.
    pub fn read(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let damaged = |e: serde_json::Error| format!("it is damaged: {e}");
        match serde_json::from_str::<Head>(text).map_err(damaged)?.format {
            1..=FORMAT => serde_json::from_str(text).map_err(damaged),
            other => Err(format!(
                "it has format {other}, of a later release than this machine's"
            )),
        }
    }

    /// Whether a leader has anything to do.
    pub fn is_open(&self) -> bool {
        !self.phase.is_over() || self.away().next().is_some()
    }

    /// Those that count against the bound.
    pub fn away(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|one| one.state.is_away())
    }

    /// Who begins next.
    pub fn next(&self) -> Option<&Machine> {
        let next = |one: &&Machine| one.is_next() || (one.state.is_ahead() && !one.is_worker());
        self.machines
            .iter()
            .find(next)
            .filter(|_| self.phase.goes_on() || self.phase == Phase::Paused)
    }

    /// How many workers may be away now.
    pub(super) fn bound(&self) -> usize {
        if self.options.canary_seconds > 0 && !self.proved.contains(&Role::Worker) {
            return 1;
        }
        self.options
            .max_unavailable
            .of(self.machines.iter().filter(|one| one.is_worker()).count())
    }

    /// Machines that have joined the cluster are added, and those that have left it go, unless they are away by this order.
    pub(super) fn list(&mut self, listing: &Listing) {
        let same =
            |one: &Machine, listed: &Listed| one.name == listed.name && one.role == listed.role;
        self.machines.retain(|one| {
            matches!(one.state, State::Upgrading { .. })
                || listing.machines.iter().any(|listed| same(one, listed))
        });
        for listed in &listing.machines {
            let room = self.machines.len() < MACHINES;
            match self.machines.iter_mut().find(|one| one.name == listed.name) {
                Some(one) => one.address = listed.address,
                None if room => self.machines.push(Machine::new(listed)),
                None => {}
            }
        }
        // Whose absence the others feel most goes first, while all of them are there.
        let turn = |role| match role {
            Role::Etcd => 0,
            Role::ControlPlane => 1,
            Role::Worker => 2,
        };
        self.machines.sort_by(|a, b| {
            (turn(a.role), a.name.len(), &a.name).cmp(&(turn(b.role), b.name.len(), &b.name))
        });
        self.others = listing
            .others
            .iter()
            .take(OTHERS)
            .map(|other| clipped(other))
            .collect();
    }
}

/// One line of bounded length, of what a machine has said.
pub(super) fn clipped(text: &str) -> String {
    let line = text
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty());
    let line = line.collect::<Vec<_>>().join(" ");
    if line.len() > NOTE {
        format!("{}…", &line[..line.floor_char_boundary(NOTE)])
    } else {
        line
    }
}

/// Some names for a sentence.
pub(super) fn some<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.into_iter().collect();
    match names.split_at_checked(4) {
        Some((first, rest)) if rest.len() > 1 => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}
