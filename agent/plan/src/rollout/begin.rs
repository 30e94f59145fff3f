//! Whether a rollout may begin: all that speaks against it at once.

use std::collections::BTreeMap;

use super::record::{FORMAT, MACHINES, Phase, Rollout, State, clipped, some};
use super::{Listing, Options, Report};
use crate::release::Version;

/// Of one machine: more than there are.
const REASONS: usize = 16;

/// What a person orders.
#[derive(Debug, Clone)]
pub struct Order {
    /// The release's.
    pub version: Version,
    /// Of its manifest.
    pub digest: String,
    /// Who.
    pub by: String,
    /// When, in milliseconds since the epoch.
    pub ordered_ms: i64,
    /// How.
    pub options: Options,
    /// Workers that stay as they are.
    pub except: Vec<String>,
    /// Also where this version has fallen back before.
    pub retry: bool,
}

/// What a machine says of itself and against the release, or why it says nothing.
pub type Asked = Result<(Report, Vec<String>), String>;

impl Rollout {
    /// Why no other may take its place.
    pub fn stands(&self) -> Option<String> {
        let away = some(self.away().map(|one| one.name.as_str()));
        match self.phase {
            Phase::Waiting | Phase::Aborted | Phase::Done if away.is_empty() => None,
            Phase::Aborted => Some(format!(
                "the rollout of {} is aborted, and still waits for {away}",
                self.version
            )),
            phase => Some(format!(
                "the rollout of {} is {}: wait for it, or end it with machinectl rollout abort",
                self.version,
                phase.word()
            )),
        }
    }

    /// The record of an order, led by the control plane that has taken it.
    pub fn begin(
        order: Order,
        leader: &str,
        before: Option<&Self>,
        (listing, asked): (&Listing, &BTreeMap<String, Asked>),
    ) -> Result<Self, Vec<String>> {
        let mut refused = order.options.problems();
        refused.extend(before.and_then(Self::stands));
        if listing.machines.len() > MACHINES {
            refused.push(format!(
                "the cluster has {} machines, and a rollout takes {MACHINES}",
                listing.machines.len()
            ));
        }
        let mut rollout = Self {
            format: FORMAT,
            version: order.version,
            digest: order.digest,
            by: order.by,
            ordered_ms: order.ordered_ms,
            options: order.options,
            phase: Phase::Running,
            message: String::new(),
            leader: leader.to_owned(),
            looked_ms: order.ordered_ms,
            machines: Vec::new(),
            others: Vec::new(),
            proved: Vec::new(),
            fell_back: before
                .map(|before| before.fell_back.clone())
                .unwrap_or_default(),
        };
        rollout.list(listing);
        if !rollout.machines.iter().any(|one| one.name == leader) {
            refused.push(format!(
                "{leader} is no node of the cluster yet: ask another control plane"
            ));
        }
        for name in &order.except {
            match rollout
                .machines
                .iter_mut()
                .find(|one| one.name == *name && one.is_worker())
            {
                Some(one) => one.enter(State::Skipped, "the order leaves it out"),
                None => refused.push(format!(
                    "--except takes workers of this cluster, and {:?} is none",
                    clipped(name)
                )),
            }
        }

        let version = rollout.version;
        let fell_back = |why: &str| {
            format!(
                "version {version} has fallen back there: {why}; --retry begins it all the same"
            )
        };
        // By reason: three hundred machines often have the same.
        let mut against: BTreeMap<String, Vec<String>> = BTreeMap::new();
        if let Some(one) = rollout
            .fell_back
            .iter()
            .find(|one| one.version == version && !order.retry)
        {
            against.insert(fell_back(&one.why), vec![one.machine.clone()]);
        }
        for one in &mut rollout.machines {
            one.retried = order.retry;
            let mut whys = Vec::new();
            match asked.get(&one.name).filter(|_| one.state != State::Skipped) {
                None => {}
                Some(Err(why)) if one.is_worker() => {
                    one.absent = true;
                    one.say(&format!("it does not answer: {why}"));
                }
                Some(Err(why)) => whys.push(format!(
                    "it does not answer, and no other machine goes without it: {why}"
                )),
                Some(Ok((report, said))) => {
                    one.running = Some(report.running);
                    whys.extend(said.iter().take(REASONS).map(|why| clipped(why)));
                    whys.extend(
                        report
                            .left(version)
                            .filter(|_| !order.retry)
                            .map(|why| fell_back(&clipped(why))),
                    );
                    if report.running > version && !rollout.options.downgrade {
                        whys.push(format!(
                            "it runs {}, a later version than {version}: --downgrade takes it back",
                            report.running
                        ));
                    }
                    if report.running == version && report.unwell().is_none() {
                        one.state = State::Done;
                    }
                }
            }
            for why in whys {
                let names = against.entry(why).or_default();
                names.extend((!names.contains(&one.name)).then(|| one.name.clone()));
            }
        }
        refused.extend(
            against
                .iter()
                .map(|(why, names)| format!("{}: {why}", some(names.iter().map(String::as_str)))),
        );
        rollout.fell_back.retain(|one| one.version != version);
        if refused.is_empty() {
            Ok(rollout)
        } else {
            Err(refused)
        }
    }
}
