//! The steps after the release: etcd, then API servers and controllers for each minor of Kubernetes, then kubelets. One begins when no
//! machine is left that could take the one before, so that the version skew policy holds throughout.

use std::collections::BTreeMap;

use super::record::{Machine, Rollout, State, some};
use crate::minors::{Has, Minors, Part, Raise};

/// The minors that a person asks for.
#[derive(Debug, Clone, Default)]
pub struct Goal {
    /// Of Kubernetes 1.
    pub kubernetes: Option<u16>,
    /// Of etcd 3.
    pub etcd: Option<u16>,
    /// Those of the release, where there is one.
    pub release: Option<Has>,
}

/// What the machines say of their minors, by name.
pub(super) type Said<'a> = BTreeMap<&'a str, &'a Minors>;

/// The lowest and the highest that machines have of these parts.
fn range(said: &Said<'_>, parts: &[Part]) -> Option<(u16, u16)> {
    let all = said
        .values()
        .flat_map(|minors| parts.iter().filter_map(|part| minors.parts.get(part)));
    let all = all.map(|runs| runs.desired);
    all.clone().min().zip(all.max())
}

impl Goal {
    /// What machines are asked about before the order is taken.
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

    /// The steps that lead there, and all that speaks against them.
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
                    "{flag}: no machine runs {} from its own system: one from a registry follows cluster.kubernetesVersion",
                    parts[0].program()
                )),
                Some((_, highest)) if highest > goal => {
                    refused.push(format!("{flag} {}: the cluster has {}, and a minor does not go back", shown(goal), shown(highest)));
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
                "the release has {}, and not {wanted}",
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
            "{}: the system has {has}, and not {wanted}: name a release that has it",
            some(lacking.iter().map(|(name, _)| *name))
        ))
    }

    /// What a person could order afterwards, as flags: minors of the release that the cluster is not raised to.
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
    /// Whether machines are given a release; else they have the version already, and only minors are raised.
    pub fn has_release(&self) -> bool {
        !self.digest.is_empty()
    }

    /// What a machine is at; none while that is the release.
    pub fn raise_of(&self, machine: &Machine) -> Option<Raise> {
        self.steps.get(machine.step.checked_sub(1)?).copied()
    }

    /// Every step in words, and the place of the one that the cluster is at. Nothing for a release alone.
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

    /// Machines that are done go on to their next step, and where none could, the cluster does. Workers that are off hold nothing up.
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
