//! Carries out a request to bootstrap a new cluster on this machine, unless another machine has
//! bootstrapped the cluster in the meantime.

use std::time::Duration;

use super::etcd_order::LISTENS;
use super::etcd_start::{start, stop};
use super::look::Look;
use crate::files::RenderedFile;
use crate::verdict::Verdict;

/// The age after which a bootstrap request counts as stale, because the operator may have
/// bootstrapped another machine instead.
pub(super) const OLD: Duration = Duration::from_secs(600);

/// Starts the first etcd member of a new cluster. A power failure may delay this by days after the
/// request, and another machine may have been bootstrapped by then.
pub(super) fn bootstrap(look: &Look<'_>, manifest: &RenderedFile) -> Verdict {
    let (observed, name) = (look.observed, &look.desired.hostname);
    let Some(other) = &observed.etcd.begun_elsewhere else {
        let old =
            observed.orders.bootstrap_earlier && look.since(observed.orders.bootstrap_since) >= OLD;
        // All machines may have just regained power, and their etcd members need time to start.
        if old && observed.host.up < LISTENS {
            return Verdict::blocked(
                format!(
                    "this machine has just booted with an old bootstrap request: waiting {} s in case another machine has bootstrapped the cluster since",
                    LISTENS.as_secs()
                ),
                format!(
                    "to skip the wait if no other machine was bootstrapped: cancel the request \
                     with machinectl etcd join -n {name}, then run machinectl bootstrap -n {name} \
                     again"
                ),
            );
        }
        return start(look, manifest);
    };
    let stops = stop(look);
    if !stops.is_empty() {
        return Verdict::act(stops);
    }
    Verdict::blocked(
        format!(
            "this machine has a pending bootstrap request, but {other} has already bootstrapped the cluster"
        ),
        format!(
            "machinectl etcd join -n {name} cancels the bootstrap and joins the existing cluster"
        ),
    )
}
