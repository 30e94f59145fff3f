//! Gates: conditions on Kubernetes objects that must hold before a rollout upgrades the next
//! machine.

mod error;
mod parse;
mod path;
mod predicate;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::error::GateSyntaxError;
use self::predicate::Predicate;

/// The feature name that an agent reports if it can parse gates with [extended
/// syntax](RolloutGate::uses_extended_syntax).
pub const EXTENDED_GATES_FEATURE: &str = "extended-gates";

/// The maximum number of distinct values listed in the description of an open gate.
const MAX_VALUES_SHOWN: usize = 5;

/// A condition on Kubernetes objects that must hold before a rollout upgrades the next machine. The
/// syntax resembles `kubectl wait`: `RESOURCE[.GROUP][/NAME] [-n NAMESPACE] [-l SELECTOR] [--where
/// TEST] [--none] TEST`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RolloutGate {
    text: String,
    /// The resource type in lower case, in any form that kubectl accepts: plural, singular, kind or
    /// short name.
    pub resource: String,
    /// The resource's API group. `None` searches all API groups.
    pub group: Option<String>,
    /// The name of the object to check. `None` selects all objects.
    pub name: Option<String>,
    /// The namespace to search. `None` selects all namespaces.
    pub namespace: Option<String>,
    /// A label selector that limits which objects are checked.
    pub selector: Option<String>,
    /// A field selector that limits which objects are checked.
    pub field_selector: Option<String>,
    filter: Option<Predicate>,
    /// Whether the gate requires that no object passes the test (`--none`). By default, all objects
    /// must pass.
    none: bool,
    /// The test for each object. With `None`, every object passes, as `--for=create` and
    /// `--for=delete` require.
    test: Option<Predicate>,
    extended: bool,
}

/// The running totals for the objects that a gate has checked so far.
#[derive(Debug, Default)]
pub struct GateObjectCounts {
    checked: usize,
    blocking: usize,
    first_reason: Option<String>,
    values: BTreeSet<String>,
}

/// The result of evaluating a gate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GateState {
    /// The gate is open. The text describes what was found.
    Open(String),
    /// The gate is closed for this reason.
    Closed(String),
    /// The gate needs at least one matching object, and none exists.
    NoObjects,
}

impl RolloutGate {
    /// Tests one object and adds the result to the tally.
    ///
    /// An object that lacks a tested field closes the gate, even in a filter or with `--none`.
    /// Otherwise a typo in the field name would open the gate.
    pub fn tally_object(&self, object: &Value, tally: &mut GateObjectCounts) {
        let test = |predicate: &Option<Predicate>| {
            predicate
                .as_ref()
                .map(|one| one.test_object(object))
                .transpose()
        };
        let blocks = match (test(&self.filter), test(&self.test)) {
            (Ok(Some(filter)), _) if !filter.passes => return,
            (Err(missing), _) | (_, Err(missing)) => Some(missing.to_string()),
            (_, Ok(None)) => self.none.then(|| " exists".to_owned()),
            (_, Ok(Some(result))) if result.passes == self.none => {
                Some(format!(": {}", result.text))
            }
            (_, Ok(Some(result))) => {
                if tally.values.len() < MAX_VALUES_SHOWN {
                    tally.values.insert(result.text);
                }
                None
            }
        };
        tally.checked += 1;
        if let Some(reason) = blocks {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            tally.blocking += 1;
            tally
                .first_reason
                .get_or_insert_with(|| format!("{}/{name}{reason}", self.resource));
        }
    }

    /// Returns the gate's state after all objects were counted.
    pub fn state_from_tally(&self, tally: GateObjectCounts) -> GateState {
        let GateObjectCounts {
            checked,
            blocking,
            first_reason,
            values,
        } = tally;
        match first_reason {
            Some(first) if blocking > 1 => GateState::Closed(format!(
                "{first}, and {} more of the {checked} objects fail the gate's test",
                blocking - 1
            )),
            Some(first) => GateState::Closed(first),
            None if checked == 0 && !self.none => GateState::NoObjects,
            None => {
                let parts: Vec<_> = [format!("objects checked: {checked}")]
                    .into_iter()
                    .chain(values)
                    .collect();
                GateState::Open(parts.join("; "))
            }
        }
    }

    /// Whether the gate uses syntax that agents without [`EXTENDED_GATES_FEATURE`] cannot parse.
    pub const fn uses_extended_syntax(&self) -> bool {
        self.extended
    }

    /// Returns an error message if the gate's test is a likely mistake that would leave the gate
    /// always open. New rollouts must reject such a gate. Parsing accepts it, because a stored
    /// rollout may contain it.
    pub fn describe_always_open_mistake(&self) -> Option<String> {
        self.test
            .iter()
            .chain(&self.filter)
            .find_map(Predicate::describe_always_open_mistake)
    }
}

impl FromStr for RolloutGate {
    type Err = ParseGateError;

    fn from_str(text: &str) -> Result<Self, ParseGateError> {
        parse::parse_gate(text).map_err(|why| ParseGateError { why })
    }
}

impl fmt::Display for RolloutGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The text is not a [`RolloutGate`]. The message ends with examples.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{why}: a gate looks like 'cephclusters -n rook-ceph .status.ceph.health=HEALTH_OK' or 'deployment/web -n shop condition=Available'"
)]
pub struct ParseGateError {
    why: GateSyntaxError,
}

#[cfg(test)]
mod tests;
