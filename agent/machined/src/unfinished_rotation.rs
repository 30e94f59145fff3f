//! Reports that the machine trusts two CAs. The source is the machine's ledger, because the next
//! rollout replaces the record of an aborted rotation.

use machine_config::RotationScope;
use machine_node::conditions::{Condition, ConditionKind};
use machine_plan::pki::key_rotation::{KeyRotationState, RotationPass, ScopeRotation};

/// Returns a condition for each scope whose old and new keys are both trusted.
pub fn unfinished_rotation_conditions(state: &KeyRotationState) -> Vec<Condition> {
    state
        .unfinished()
        .map(|(scope, rotation)| condition(*scope, rotation))
        .collect()
}

fn condition(scope: RotationScope, rotation: &ScopeRotation) -> Condition {
    let message = format!(
        "the machine is in the {} pass and trusts both the old and the new {scope}, so old credentials still work",
        rotation.pass
    );
    let condition = Condition::new(ConditionKind::RotationUnfinished, scope.as_str(), message);
    if rotation.pass == RotationPass::Issue {
        return condition;
    }
    condition.with_next_step(if rotation.approval.up_to == RotationPass::Forget {
        "unless machinectl rollout status shows that the rotation is running, continue with \
         machinectl rotate finish --now"
    } else {
        "unless machinectl rollout status shows that the rotation is running, continue with \
         machinectl rotate start"
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::status::StatusBoard;

    #[test]
    fn condition_and_metric_exist_only_while_two_cas_are_trusted() {
        for (pass, approved, next) in [
            ("staged", "issue", None),
            ("trust", "trust", Some("rotate start")),
            ("trust", "forget", Some("rotate finish --now")),
            ("issue", "forget", Some("rotate finish")),
            ("forget", "forget", None),
        ] {
            let stored = json!({ "scopes": { "kubernetes": {
                "old": {}, "new": {}, "pass": pass, "since": 7,
                "approval": { "upTo": approved, "without": [] },
            } } });
            let state: KeyRotationState = serde_json::from_value(stored).unwrap();
            let conditions = unfinished_rotation_conditions(&state);
            let command = conditions
                .first()
                .and_then(|one| one.next_step.rsplit("machinectl ").next());
            assert_eq!(command, next, "{pass}");
            let text = crate::metrics::render(&StatusBoard::default(), &[], None, &[], &state);
            let sample = format!(
                r#"machined_rotation_unfinished_since_seconds{{scope="kubernetes",approved="{approved}"}} 7"#
            );
            assert_eq!(text.contains(&sample), next.is_some(), "{text}");
        }
    }
}
