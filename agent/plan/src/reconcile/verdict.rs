//! The result types of planning: a verdict for each stage, and the plan that combines them.

use serde::Serialize;

use crate::reconcile::action::Action;
use crate::reconcile::stage::Stage;

/// The result of planning one stage in one reconcile pass.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "verdict", rename_all = "kebab-case")]
pub enum Verdict {
    /// The stage is in its desired state.
    Settled,
    /// The stage needs these actions, in order. At the first failure the remaining actions are
    /// dropped, and the next reconcile pass plans again.
    Act {
        /// The actions to run. The list is never empty.
        actions: Vec<Action>,
    },
    /// The stage cannot act now, and waits for time to pass, another machine or an operator.
    Blocked {
        /// The machine-readable category of the reason.
        cause: BlockedCause,
        /// A human-readable explanation of why the stage is blocked.
        reason: String,
        /// A hint about what the operator can do, if anything is known to help.
        next_step: Option<String>,
    },
    /// The stage was not planned, because a stage that it depends on is not settled.
    Held {
        /// The dependency that is not settled.
        by: Stage,
    },
}

impl Verdict {
    /// Returns a verdict that runs `actions`, or `Settled` if the list is empty.
    pub fn from_actions(actions: Vec<Action>) -> Self {
        if actions.is_empty() {
            Self::Settled
        } else {
            Self::Act { actions }
        }
    }

    /// Appends an independent action, which runs even if the rest of the stage is blocked.
    pub(crate) fn followed_by(self, action: Option<Action>) -> Self {
        match (self, action) {
            (verdict, None) => verdict,
            (Self::Act { mut actions }, Some(action)) => {
                actions.push(action);
                Self::Act { actions }
            }
            (_, Some(action)) => Self::from_actions(vec![action]),
        }
    }

    /// Returns a `Blocked` verdict that is expected to clear without an operator's action.
    pub fn waiting(reason: impl Into<String>) -> Self {
        Self::Blocked {
            cause: BlockedCause::Waits,
            reason: reason.into(),
            next_step: None,
        }
    }

    /// Returns a `Blocked` verdict that needs an operator, with a hint about what to do.
    pub fn needs_operator(reason: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self::Blocked {
            cause: BlockedCause::NeedsHelp,
            reason: reason.into(),
            next_step: Some(next_step.into()),
        }
    }

    /// Returns a `Blocked` verdict that lasts until an operator bootstraps the cluster on one
    /// machine.
    pub fn needs_bootstrap(reason: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self::Blocked {
            cause: BlockedCause::NeedsBootstrap,
            reason: reason.into(),
            next_step: Some(next_step.into()),
        }
    }
}

/// The category of what a blocked stage waits for. Unlike messages, these values are stable across
/// versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum BlockedCause {
    /// The stage waits for time to pass or for another machine.
    Waits,
    /// The stage waits for an operator to carry out the suggested next step.
    NeedsHelp,
    /// The stage waits for `machinectl bootstrap`.
    NeedsBootstrap,
    /// The restarted components run with their new settings and are ready. The stage only waits to
    /// see whether they stay up, which is not needed if another machine has survived the same change.
    Observing,
}

impl BlockedCause {
    /// Returns the cause's stable name in status output.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waits => "waits",
            Self::NeedsHelp => "needs-help",
            Self::NeedsBootstrap => "needs-bootstrap",
            Self::Observing => "observing",
        }
    }
}

/// The result of planning one reconcile pass: a verdict for each stage.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ReconcilePlan {
    /// Each stage with its verdict, exactly once and in planning order.
    pub stages: Vec<(Stage, Verdict)>,
}

impl ReconcilePlan {
    /// Whether every stage is settled, so that nothing is left to do or to wait for.
    pub fn is_settled(&self) -> bool {
        self.stages
            .iter()
            .all(|(_, verdict)| *verdict == Verdict::Settled)
    }

    /// Returns the verdict of `stage`.
    pub fn verdict(&self, stage: Stage) -> Option<&Verdict> {
        self.stages
            .iter()
            .find(|(s, _)| *s == stage)
            .map(|(_, verdict)| verdict)
    }
}
