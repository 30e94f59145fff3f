//! Finds the forwarded port on this host for a local cluster's Kubernetes API. The cluster's own
//! endpoint address exists only inside the virtual machines, and may belong to something else on
//! this host.

use super::state;
use super::vm::Place;
use crate::target::Target;

/// Returns the localhost URL that is forwarded to the machine's API server, or `None` if the
/// machine is not in a local cluster.
pub(crate) fn kubernetes_api(target: &Target) -> Option<String> {
    let address = target.address();
    let clusters = state::all().ok()?;
    let clusters = clusters
        .iter()
        .filter_map(|(folder, state)| Some((folder, state.as_ref().ok()?)));
    let machines = clusters
        .flat_map(|(folder, state)| state.machines.iter().map(move |machine| (folder, machine)));
    let meant = machines.filter(|(_, machine)| {
        machine.name == target.label() && format!("127.0.0.1:{}", machine.api_port) == address
    });
    // Prefer a running machine, because a stopped cluster's ports may have been given to another
    // cluster.
    let (_, machine) =
        meant.max_by_key(|(folder, machine)| Place::new(folder, machine).process().is_some())?;
    Some(format!("https://127.0.0.1:{}", machine.kubernetes_port))
}
