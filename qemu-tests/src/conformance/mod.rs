//! Kubernetes' conformance suite on our machines. Each of its tests is a process of its own with a result of its own, so that a
//! run can be continued.

mod booted;
mod namespaces;
mod results;
mod run;
mod suite;

pub use booted::on_booted;
pub use namespaces::on_namespaces;
pub use results::Results;
pub use suite::{Suite, Test};
