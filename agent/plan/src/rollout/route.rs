//! Plans the minor version upgrades that follow a rollout's OS upgrade: first etcd, then the API
//! servers and controllers for each Kubernetes minor version, then the kubelets.
//!
//! A step starts only after every available machine has completed the previous step, so the
//! Kubernetes version skew policy always holds.

use std::collections::BTreeMap;

use super::record::{Machine, Rollout, State, some};
use crate::minors::{Has, Minors, Part, Raise};

/// The etcd and Kubernetes minor versions that the operator asks a rollout to upgrade to.
#[derive(Debug, Clone, Default)]
pub struct Goal {
    /// The target Kubernetes minor version, such as 37 for 1.37.
    pub kubernetes: Option<u16>,
    /// The target etcd minor version, such as 6 for 3.6.
    pub etcd: Option<u16>,
    /// The minor versions bundled in the rollout's release, if the rollout has a release.
    pub release: Option<Has>,
}

/// The minor versions that each machine reported, by machine name.
pub(super) type Said<'a> = BTreeMap<&'a str, &'a Minors>;

/// Returns the lowest and highest minor version of these components across all machines.
fn range(said: &Said<'_>, parts: &[Part]) -> Option<(u16, u16)> {
    let all = said
        .values()
        .flat_map(|minors| parts.iter().filter_map(|part| minors.parts.get(part)));
    let all = all.map(|runs| runs.desired);
    all.clone().min().zip(all.max())
}

impl Goal {
    /// Returns the final upgrade of each component. Machines run their preflight checks against
    /// these upgrades before the rollout starts.
    pub fn ends(&self) -> impl Iterator<Item = Raise> {
        let ends = [
            (Part::Etcd, self.etcd),
            (Part::ApiServer, self.kubernetes),
            (Part::Kubelet, self.kubernetes),
        ];
        ends.into_iter().filter_map(|(part, minor)| {
            Some(Raise {
                part,
                minor: minor?,
            })
        })
    }

    /// Returns the upgrade steps that reach the target versions, and all reasons to refuse them.
    pub(super) fn route(&self, said: &Said<'_>) -> (Vec<Raise>, Vec<String>) {
        let (mut steps, mut refused) = (Vec::new(), Vec::new());
        for (flag, goal, parts) in [
            ("--etcd", self.etcd, &[Part::Etcd][..]),
            (
                "--kubernetes",
                self.kubernetes,
                &[Part::ApiServer, Part::Controllers],
            ),
        ] {
            let Some(goal) = goal else { continue };
            let shown = |minor| parts[0].version(minor);
            match range(said, parts) {
                None => refused.push(format!(
                    "{flag}: no machine runs the {} that is bundled with the OS; a component pulled from a registry follows cluster.kubernetesVersion instead",
                    parts[0].program()
                )),
                Some((_, highest)) if highest > goal => {
                    refused.push(format!("{flag} {}: the cluster already runs {}, and minor versions cannot be downgraded", shown(goal), shown(highest)));
                }
                Some((lowest, _)) => {
                    steps.extend((lowest + 1..=goal).flat_map(|minor| parts.iter().map(move |part| Raise { part: *part, minor })));
                    steps.extend((parts[0] == Part::ApiServer).then_some(Raise { part: Part::Kubelet, minor: goal }));
                }
            }
        }
        for program in [&[Part::Etcd][..], &Part::ALL[1..]] {
            refused.extend(
                steps
                    .iter()
                    .filter(|step| program.contains(&step.part))
                    .find_map(|step| self.lacks(*step, said)),
            );
        }
        (steps, refused)
    }

    fn lacks(&self, step: Raise, said: &Said<'_>) -> Option<String> {
        let wanted = step.part.version(step.minor);
        if let Some(release) = &self.release {
            return Some(format!(
                "the release includes {}, but not {wanted}",
                release.lacks(step)?
            ));
        }
        let concerned = said.iter().filter(|(_, minors)| {
            minors
                .parts
                .get(&step.part)
                .is_some_and(|runs| runs.desired < step.minor)
        });
        let lacking: Vec<_> = concerned
            .filter_map(|(name, minors)| Some((*name, minors.has.lacks(step)?)))
            .collect();
        let (_, has) = lacking.first()?;
        Some(format!(
            "{}: the installed OS includes {has}, but not {wanted}: specify a release that includes it",
            some(lacking.iter().map(|(name, _)| *name))
        ))
    }

    /// Returns the command-line flags for a later rollout to the release's newest minor versions.
    /// Empty if this rollout already reaches them.
    pub(super) fn offers(&self, said: &Said<'_>) -> String {
        let offer = |(flag, part, goal): (&str, Part, Option<u16>)| {
            let newest = *self.release.as_ref()?.of(part).iter().max()?;
            (goal.unwrap_or(range(said, &[part])?.0) < newest)
                .then(|| format!("{flag} {}", part.version(newest)))
        };
        let all = [
            ("--etcd", Part::Etcd, self.etcd),
            ("--kubernetes", Part::ApiServer, self.kubernetes),
        ];
        all.into_iter()
            .filter_map(offer)
            .collect::<Vec<_>>()
            .join(" ")
    }
}

impl Rollout {
    /// Whether the rollout installs an OS release. If not, it only upgrades minor versions.
    pub fn has_release(&self) -> bool {
        !self.digest.is_empty()
    }

    /// Returns the minor version upgrade that the machine is working on, or `None` if it is still
    /// at the OS upgrade.
    pub fn raise_of(&self, machine: &Machine) -> Option<Raise> {
        self.steps.get(machine.step.checked_sub(1)?).copied()
    }

    /// Returns a description of every step and the index of the current step. The list is empty if
    /// the rollout only installs an OS release.
    pub fn route(&self) -> (Vec<String>, usize) {
        let release = (self.has_release() && !self.steps.is_empty())
            .then(|| format!("version {}", self.version));
        let all = release
            .into_iter()
            .chain(self.steps.iter().map(ToString::to_string));
        (
            all.collect(),
            self.opened.saturating_sub(usize::from(!self.has_release())),
        )
    }

    /// Moves each finished machine to its next step, and opens the cluster's next step when no
    /// machine has work left. Unavailable workers do not delay the next step.
    pub(super) fn go_on_to_next_step(&mut self) {
        loop {
            for one in self
                .machines
                .iter_mut()
                .filter(|one| one.state == State::Done)
            {
                let mut open = self.steps.iter().zip(1..).take(self.opened).skip(one.step);
                if let Some((_, step)) = open.find(|(raise, _)| raise.part.is_of(one.role)) {
                    one.step = step;
                    one.enter(State::Pending, "");
                }
            }
            if self.opened >= self.steps.len()
                || self.next().is_some()
                || self.away().next().is_some()
            {
                return;
            }
            self.opened += 1;
            self.proved.clear();
        }
    }
}
