//! Runs the Kubernetes conformance suite on machined nodes. Each test runs in its own process and
//! has its own result, so an interrupted run can be resumed.

mod booted;
mod containers;
mod results;
mod run;
mod suite;

pub use booted::on_booted;
pub use containers::{on_container_workers, on_containers};
pub use results::Results;
pub use suite::{Suite, Test};
