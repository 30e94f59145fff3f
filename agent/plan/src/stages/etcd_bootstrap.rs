//! The order to begin a new cluster here: carried out, unless somebody else has begun it by now.

use std::time::Duration;

use super::etcd_order::LISTENS;
use super::etcd_start::{start, stop};
use super::look::Look;
use crate::files::RenderedFile;
use crate::verdict::Verdict;

/// For how long nobody else is told to begin in this machine's place.
pub(super) const OLD: Duration = Duration::from_secs(600);

/// The first member of a new cluster. Between the order and this there may be a power cut, and days: whoever
/// was told to begin in this machine's place has, by now.
pub(super) fn bootstrap(look: &Look<'_>, manifest: &RenderedFile) -> Verdict {
    let (observed, name) = (look.observed, &look.desired.hostname);
    let Some(other) = &observed.etcd.begun_elsewhere else {
        let old =
            observed.orders.bootstrap_earlier && look.since(observed.orders.bootstrap_since) >= OLD;
        // The power may have come back everywhere, and their etcd needs its time too.
        if old && observed.host.up < LISTENS {
            return Verdict::blocked(
                format!(
                    "this machine was told to bootstrap long ago, and has just started: it waits {} s for \
                     members that there may be by now",
                    LISTENS.as_secs()
                ),
                format!(
                    "where no other machine was told to since: machinectl etcd join -n {name} calls the order off, \
                     and machinectl bootstrap -n {name} gives it anew"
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
            "this machine was told to bootstrap the cluster, and {other} has begun it meanwhile"
        ),
        format!(
            "machinectl etcd join -n {name}: the order is called off, and it joins that cluster"
        ),
    )
}
