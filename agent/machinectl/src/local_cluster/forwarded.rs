//! Finds the forwarded port on this host for a local cluster's Kubernetes API. The cluster's own
//! endpoint address exists only inside the cluster, and may belong to something else on
//! this host.

use super::machine_files::MachineFiles;
use super::state;
use crate::client::target::Target;

/// Returns the localhost URL that is forwarded to the machine's API server, or to the virtual IP of
/// a cluster of containers. Returns `None` if the machine is not in a local cluster.
pub(crate) fn port_forwarded_kube_api_url(target: &Target) -> Option<String> {
    let address = target.address();
    let clusters = state::load_all_clusters().ok()?;
    let clusters = clusters
        .iter()
        .filter_map(|(folder, state)| Some((folder, state.as_ref().ok()?)));
    let machines = clusters.flat_map(|(folder, state)| {
        let machines = state.machines.iter();
        machines.map(move |machine| (folder, state, machine))
    });
    let matching = machines.filter(|(.., machine)| {
        machine.name == target.label() && format!("127.0.0.1:{}", machine.api_port) == address
    });
    // Prefer a running machine, because a stopped cluster's ports may have been given to another
    // cluster.
    let (_, state, machine) = matching.max_by_key(|(folder, _, machine)| {
        MachineFiles::new(folder, machine).running_pid().is_some()
    })?;
    let virtual_ip_port = state.shared_port.filter(|_| state.containers.is_some());
    let port = virtual_ip_port.unwrap_or(machine.kubernetes_port);
    Some(format!("https://127.0.0.1:{port}"))
}
