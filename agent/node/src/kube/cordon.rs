//! Distinguishes the agent's own cordon from an operator's.

use std::collections::BTreeMap;

/// The annotation that the agent adds when it cordons its node. A cordon without it is an operator's, and is never removed.
pub const CORDON_ANNOTATION: &str = "machined/cordoned-in-run";

/// Whether a Node's annotations show that the agent cordoned it.
pub fn is_cordoned_by_agent(annotations: &BTreeMap<String, String>) -> bool {
    annotations.contains_key(CORDON_ANNOTATION)
}
