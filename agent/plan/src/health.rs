//! The results of probes and health checks, and the rule that keeps or rolls back a change on trial.

pub mod probe;
pub mod snapshot;
pub mod trial_rules;
