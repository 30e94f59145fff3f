//! Finds the forwarded port on this host for a local cluster's Kubernetes API. The cluster's own
//! endpoint address exists only inside the virtual machines, and may belong to something else on
//! this host.

use super::state;
use super::vm::VmFiles;
use crate::target::Target;

/// Returns the localhost URL that is forwarded to the machine's API server, or `None` if the
/// machine is not in a local cluster.
pub(crate) fn port_forwarded_kube_api_url(target: &Target) -> Option<String> {
    let address = target.address();
    let clusters = state::load_all_clusters().ok()?;
    let clusters = clusters
        .iter()
        .filter_map(|(folder, state)| Some((folder, state.as_ref().ok()?)));
    let machines = clusters
        .flat_map(|(folder, state)| state.machines.iter().map(move |machine| (folder, machine)));
    let matching = machines.filter(|(_, machine)| {
        machine.name == target.label() && format!("127.0.0.1:{}", machine.api_port) == address
    });
    // Prefer a running machine, because a stopped cluster's ports may have been given to another
    // cluster.
    let (_, machine) = matching
        .max_by_key(|(folder, machine)| VmFiles::new(folder, machine).running_pid().is_some())?;
    Some(format!("https://127.0.0.1:{}", machine.kubernetes_port))
}
