//! Binds the confirmation of a plan to the config generations that the operator has reviewed.

use super::observed::Survey;
use super::plan::{Action, Step};
use crate::failure::Failure;

/// Refuses to update or reset a machine that has received more configs since the `reviewed` survey
/// than the `own_updates` of this run.
pub(super) fn check_generation(
    step: &Step,
    reviewed: &Survey,
    current: &Survey,
    own_updates: usize,
) -> Result<(), Failure> {
    let (Action::UpdateConfig | Action::Reset, Some(name)) = (step.action, &step.machine) else {
        return Ok(());
    };
    // A machine that this run enrols starts with generation 1.
    let newest_in = |survey: &Survey| {
        let found = survey
            .machine(name)
            .and_then(|machine| machine.configured());
        found.map_or(1, |found| found.newest_generation)
    };
    let newest = newest_in(current);
    if newest <= newest_in(reviewed) + own_updates as u64 {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "apply stopped: {name} received config generation {newest} after the plan was shown"
    ))
    .with_next_step("run machinectl apply again to review the new plan"))
}
