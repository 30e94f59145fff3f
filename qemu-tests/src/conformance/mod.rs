//! Kubernetes' conformance suite on our machines. Each of its tests is a process of its own with a result of its own, so that a
//! run can be continued.

mod cluster;
mod results;
mod run;
mod suite;

pub use cluster::TwoNodes;
pub use results::Results;
pub use run::{Target, run};
pub use suite::{Suite, Test};
