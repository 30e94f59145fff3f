//! Runs the preflight checks for a new rollout and creates its record. All failed checks are
//! reported together.

use std::collections::BTreeMap;

use super::record::{MACHINES, Phase, Rollout, State, clipped, some};
use super::route::Said;
use super::{Goal, Listing, Options, Report};
use crate::minors::Part;
use crate::release::Version;

/// The maximum number of preflight failures that are accepted from one machine. Real machines
/// report fewer.
const REASONS: usize = 16;

/// An operator's request to start a rollout.
#[derive(Debug, Clone)]
pub struct Order {
    /// The OS version of the release. Without a release, the version of the control plane that
    /// receives the request.
    pub version: Version,
    /// The digest of the release manifest. Empty if the request has no release.
    pub digest: String,
    /// The etcd and Kubernetes minor versions to upgrade to after the OS upgrade.
    pub goal: Goal,
    /// The identity of the client that requested the rollout.
    pub by: String,
    /// The time of the request, in Unix milliseconds.
    pub ordered_ms: i64,
    pub options: Options,
    /// The names of the workers that the rollout skips.
    pub except: Vec<String>,
    /// Whether to upgrade machines that have already rolled back from this version.
    pub retry: bool,
}

/// A machine's status report and its failed preflight checks for the release, or the error if the
/// machine did not respond.
pub type Asked = Result<(Report, Vec<String>), String>;

impl Rollout {
    /// Returns why a new rollout cannot replace this one yet, or `None` if it can.
    pub fn stands(&self) -> Option<String> {
        let away = some(self.away().map(|one| one.name.as_str()));
        match self.phase {
            Phase::Waiting | Phase::Aborted | Phase::Done if away.is_empty() => None,
            Phase::Aborted => Some(format!(
                "the rollout of {} was aborted, but is still waiting for these machines to finish upgrading: {away}",
                self.version
            )),
            phase => Some(format!(
                "the rollout of {} is {}: wait for it to finish, or end it with machinectl rollout abort",
                self.version,
                phase.as_str()
            )),
        }
    }

    /// Creates the record of a new rollout, led by the control plane that received the request.
    /// Fails with the list of all failed preflight checks.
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
                "the cluster has {} machines, but a rollout supports at most {MACHINES}",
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
                "{leader} is not a node of the cluster yet: send the rollout request to another control plane"
            ));
        }
        for name in &order.except {
            match rollout
                .machines
                .iter_mut()
                .find(|one| one.name == *name && one.is_worker())
            {
                Some(one) => one.enter(State::Skipped, "excluded from the rollout with --except"),
                None => refused.push(format!(
                    "--except accepts only workers of this cluster, and {:?} is not one of them",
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

    /// Records the machines' preflight replies and returns all reasons to refuse the rollout.
    fn take_in(&mut self, asked: &BTreeMap<String, Asked>, retry: bool) -> Vec<String> {
        let (version, has_release) = (self.version, self.has_release());
        let fell_back = |why: &str| {
            format!(
                "an earlier upgrade to version {version} was rolled back: {why}; pass --retry to try it again"
            )
        };
        // Group the machines by reason, because hundreds of machines often report the same one.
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
                    one.say(&format!("the machine is not responding: {why}"));
                }
                Some(Err(why)) => whys.push(format!(
                    "the machine is not responding, and no upgrade can start while a control plane or etcd machine is down: {why}"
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
                        whys.push(format!("the machine runs version {}, but the rollout leader {} runs {version}: specify the release that all machines should run", report.running, self.leader));
                    } else if report.running > version && !self.options.downgrade {
                        whys.push(format!(
                            "the machine runs version {}, which is newer than {version}: pass --downgrade to downgrade it",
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

/// Refuses the rollout if etcd has exactly two members, because neither can restart without losing
/// quorum. The check applies only if every machine that could be a member has replied.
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
            "etcd has only two members, {}, and loses quorum if either restarts: add a third member",
            members.join(" and ")
        )
    })
}
