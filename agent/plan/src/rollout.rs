//! Plans a rollout, which upgrades a whole cluster to one version.
//!
//! The rollout record stores each machine's progress. One control plane, the leader, queries the
//! machines, calls [`plan_rollout`], and writes the record unless someone else has changed it. Only
//! after that write does the leader send requests to the machines (docs/decisions/0024).

mod begin;
mod follow;
mod gate;
mod hours;
mod leader;
mod options;
mod record;
mod route;
mod seen;
mod steer;
mod step;
#[cfg(test)]
mod tests;
mod trust;

pub use begin::{Asked, Order};
pub use gate::{EXTENDED_GATES, Gate, GateState, GateTally};
pub use hours::Hours;
pub use leader::{Follower, LEASE};
pub use options::{Bound, Options};
pub use record::{FellBack, Machine, Phase, Rollout, State};
pub use route::Goal;
pub use seen::{Answer, Listed, Listing, NEEDED, Open, Report, Seen, Trial};
pub use steer::Steer;
pub use step::{Effect, Step, step};
pub use trust::{SEALED_ROLLOUTS, Trust, TrustCheck};
