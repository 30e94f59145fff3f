//! Applies the pause, resume and abort commands to a rollout, and suggests the operator's next
//! command.

use super::record::{Phase, Rollout, State, some};
use crate::minors::Part;

/// An operator's command to an existing rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Steer {
    /// Starts no more machines, but keeps tracking the machines that are already upgrading.
    Pause,
    /// Continues a paused or stopped rollout.
    Resume {
        /// Whether to retry the failed machines instead of skipping them.
        retry: bool,
    },
    /// Ends the rollout and cancels the upgrades of machines that have not rebooted yet.
    Abort,
}

impl Rollout {
    /// Returns the rollout after applying the command. Repeating a command changes nothing.
    pub fn steered(mut self, steer: Steer, by: &str) -> Result<Self, String> {
        (self.phase, self.message) = match (steer, self.phase) {
            (Steer::Abort, Phase::Aborted) | (Steer::Pause, Phase::Paused | Phase::Stopped) => {
                return Ok(self);
            }
            (_, Phase::Aborted | Phase::Done) => {
                return Err(format!(
                    "the rollout of {} is already {}: start a new one with machinectl rollout start",
                    self.version,
                    self.phase.as_str()
                ));
            }
            (Steer::Abort, _) => (Phase::Aborted, format!("requested by {by}")),
            (Steer::Pause, _) => (Phase::Paused, format!("requested by {by}")),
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
                "the rollout cannot skip a failed control plane or etcd machine ({needed}): retry it with machinectl rollout resume --retry"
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

    /// Returns a hint about what the operator can do in the current phase, or an empty string.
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
                    "set cluster.kubernetesVersion to {} in your configs, because new machines start with the version given there",
                    last.part.version(last.minor)
                );
            }
            (Phase::Done, None) if are_version_flags(&self.offers) => {
                return format!(
                    "this release includes newer minor versions; upgrade to them with: machinectl rollout start {}",
                    self.offers
                );
            }
            _ => {}
        }
        match self.phase {
            Phase::Stopped if failed(false) => "retry the failed machine with machinectl rollout resume --retry, or end the rollout with machinectl rollout abort",
            Phase::Stopped if failed(true) => {
                "skip the failed workers with machinectl rollout resume, retry them by adding --retry, or end the rollout with machinectl rollout abort"
            }
            Phase::Stopped => "the failed machines are now healthy on the new version; continue with: machinectl rollout resume",
            Phase::Paused => "machinectl rollout resume",
            Phase::Waiting => "if a machine is permanently gone, remove it with: kubectl delete node",
            _ => "",
        }
        .to_owned()
    }
}

/// Whether the text contains only `--etcd` and `--kubernetes` flags with versions. The text comes
/// from the stored record and goes into a command that operators paste into a shell.
fn are_version_flags(text: &str) -> bool {
    let is_version = |word: &str| word.bytes().all(|byte| b"v.0123456789".contains(&byte));
    let mut words = text.split(' ');
    !text.is_empty()
        && words.all(|word| ["--etcd", "--kubernetes"].contains(&word) || is_version(word))
}
