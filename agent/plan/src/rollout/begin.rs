//! Whether a rollout may begin: all that speaks against it at once.

use std::collections::BTreeMap;

use super::record::{MACHINES, Phase, Rollout, State, clipped, some};
use super::route::Said;
use super::{Goal, Listing, Options, Report};
use crate::minors::Part;
use crate::release::Version;

/// Of one machine: more than there are.
const REASONS: usize = 16;

/// What a person orders.
#[derive(Debug, Clone)]
pub struct Order {
    /// The release's, or without one that of the control plane that takes the order.
    pub version: Version,
    /// Of its manifest; empty without one.
    pub digest: String,
    /// The minors that the cluster is raised to then.
    pub goal: Goal,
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
                phase.as_str()
            )),
        }
    }

    /// The record of an order, led by the control plane that has taken it.
    pub fn begin(
        order: Order,
        leader: &str,
        before: Option<&Self>,
        listing: &Listing,
        asked: &BTreeMap<String, Asked>,
    ) -> Result<Self, Vec<String>> {
        let mut refused = order.options.problems();
        refused.extend(before.and_then(Self::stands));
        if listing.machines.len() > MACHINES {
            refused.push(format!(
                "the cluster has {} machines, and a rollout takes {MACHINES}",
                listing.machines.len()
            ));
        }
        let said = asked
            .iter()
            .filter(|(name, _)| !order.except.contains(name));
        let said = said
            .filter_map(|(name, asked)| {
                Some((name.as_str(), asked.as_ref().ok()?.0.minors.as_ref()?))
            })
            .collect();
        let (steps, against) = order.goal.route(&said);
        refused.extend(against);
        refused.extend(two_members(listing, &said));
        let mut rollout = Self {
            format: if steps.is_empty() && !order.digest.is_empty() {
                1
            } else {
                2
            },
            steps,
            opened: 0,
            offers: order.goal.offers(&said),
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

        refused.extend(rollout.take_in(asked, order.retry));
        if refused.is_empty() {
            rollout.go_on_to_next_step();
            Ok(rollout)
        } else {
            Err(refused)
        }
    }

    /// What the machines say before it begins; all that speaks against it.
    fn take_in(&mut self, asked: &BTreeMap<String, Asked>, retry: bool) -> Vec<String> {
        let (version, has_release) = (self.version, self.has_release());
        let fell_back = |why: &str| {
            format!(
                "version {version} has fallen back there: {why}; --retry begins it all the same"
            )
        };
        // By reason: three hundred machines often have the same.
        let mut against: BTreeMap<String, Vec<String>> = BTreeMap::new();
        if let Some(one) = self
            .fell_back
            .iter()
            .find(|one| one.version == version && !retry && has_release)
        {
            against.insert(fell_back(&one.why), vec![one.machine.clone()]);
        }
        for one in &mut self.machines {
            one.retried = retry;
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
                            .filter(|_| !retry)
                            .map(|why| fell_back(&clipped(why))),
                    );
                    if report.running != version && !has_release {
                        whys.push(format!("it runs {}, and {} runs {version}: name the release that all are to run", report.running, self.leader));
                    } else if report.running > version && !self.options.downgrade {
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
        self.fell_back.retain(|one| one.version != version);
        against
            .iter()
            .map(|(why, names)| format!("{}: {why}", some(names.iter().map(String::as_str))))
            .collect()
    }
}

/// Neither could restart. It is known where all that may have a member have said so.
fn two_members(listing: &Listing, said: &Said<'_>) -> Option<String> {
    let mut members = Vec::new();
    for one in listing
        .machines
        .iter()
        .filter(|one| Part::Etcd.is_of(one.role))
    {
        members.extend(
            said.get(one.name.as_str())?
                .parts
                .contains_key(&Part::Etcd)
                .then_some(one.name.as_str()),
        );
    }
    (members.len() == 2).then(|| {
        format!(
            "{} are all members that etcd has, and it can spare neither: add a third",
            members.join(" and ")
        )
    })
}
