//! Runs the Kubernetes conformance suite on machined nodes. Each test runs in its own process and
//! has its own result, so an interrupted run can be resumed.

mod booted;
mod namespaces;
mod results;
mod run;
mod suite;

pub use booted::on_booted;
pub use namespaces::on_namespaces;
pub use results::Results;
pub use suite::{Suite, Test};
