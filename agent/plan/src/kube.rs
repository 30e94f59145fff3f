//! Decisions about a node's pods: drains and pod placement.

pub mod budgets;
pub mod drain;
pub mod pod_placement;
