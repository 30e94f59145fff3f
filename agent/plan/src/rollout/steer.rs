//! What people say to a rollout.

use super::record::{Phase, Rollout, State, some};
use crate::minors::Part;

/// An order about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Steer {
    /// No machine begins; those that have are followed.
    Pause,
    /// It goes on.
    Resume {
        /// With those that failed; else without them.
        retry: bool,
    },
    /// No machine begins any more, and those that have not gone down yet stay.
    Abort,
}

impl Rollout {
    /// As it is after the order. One that is carried out already changes nothing.
    pub fn steered(mut self, steer: Steer, by: &str) -> Result<Self, String> {
        (self.phase, self.message) = match (steer, self.phase) {
            (Steer::Abort, Phase::Aborted) | (Steer::Pause, Phase::Paused | Phase::Stopped) => {
                return Ok(self);
            }
            (_, Phase::Aborted | Phase::Done) => {
                return Err(format!(
                    "the rollout of {} is {}: machinectl rollout start begins another",
                    self.version,
                    self.phase.as_str()
                ));
            }
            (Steer::Abort, _) => (Phase::Aborted, format!("by {by}")),
            (Steer::Pause, _) => (Phase::Paused, format!("by {by}")),
            (Steer::Resume { retry }, phase) => {
                self.go_on(retry)?;
                if phase.goes_on() {
                    return Ok(self);
                }
                (Phase::Running, format!("resumed by {by}"))
            }
        };
        Ok(self)
    }

    fn go_on(&mut self, retry: bool) -> Result<(), String> {
        let needed = self
            .machines
            .iter()
            .filter(|one| one.state == State::Failed && !one.is_worker());
        let needed = some(needed.map(|one| one.name.as_str()));
        if !retry && !needed.is_empty() {
            return Err(format!(
                "it cannot go on without {needed}: machinectl rollout resume --retry tries that again"
            ));
        }
        for one in self
            .machines
            .iter_mut()
            .filter(|one| one.state == State::Failed)
        {
            if retry {
                one.enter(State::Pending, "");
                one.retried = true;
            } else {
                one.state = State::Skipped;
            }
        }
        Ok(())
    }

    /// What a person can do about how it stands.
    pub fn next_step(&self) -> String {
        let failed = |worker| {
            self.machines
                .iter()
                .any(|one| one.state == State::Failed && one.is_worker() == worker)
        };
        let kubernetes = self.steps.last().filter(|last| last.part == Part::Kubelet);
        match (self.phase, kubernetes) {
            (Phase::Done, Some(last)) => {
                return format!(
                    "name {} in cluster.kubernetesVersion of your configs: new machines begin with what that says",
                    last.part.version(last.minor)
                );
            }
            (Phase::Done, None) if are_version_flags(&self.offers) => {
                return format!(
                    "this version has later minors: machinectl rollout start {}",
                    self.offers
                );
            }
            _ => {}
        }
        match self.phase {
            Phase::Stopped if failed(false) => "machinectl rollout resume --retry tries it again; machinectl rollout abort ends it",
            Phase::Stopped if failed(true) => {
                "machinectl rollout resume goes on without what failed, and with --retry tries that again; machinectl rollout abort ends it"
            }
            Phase::Stopped => "what failed is well on the new version by now: machinectl rollout resume",
            Phase::Paused => "machinectl rollout resume",
            Phase::Waiting => "for a machine that is gone for good: kubectl delete node",
            _ => "",
        }
        .to_owned()
    }
}

/// The record's text goes into a command that people paste into a shell, so it must be nothing but these flags.
fn are_version_flags(text: &str) -> bool {
    let is_version = |word: &str| word.bytes().all(|byte| b"v.0123456789".contains(&byte));
    let mut words = text.split(' ');
    !text.is_empty()
        && words.all(|word| ["--etcd", "--kubernetes"].contains(&word) || is_version(word))
}
