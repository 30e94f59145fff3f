//! Distinguishes the agent's own cordon from an operator's.

use std::collections::BTreeMap;

/// The annotation that the agent adds when it cordons its node. A cordon without it is an operator's, and is never removed.
pub const MARK: &str = "machined/cordoned-in-run";

/// Whether a Node's annotations show that the agent cordoned it.
pub fn cordoned_here(annotations: &BTreeMap<String, String>) -> bool {
    annotations.contains_key(MARK)
}
