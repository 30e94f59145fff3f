//! Finds programs that hold a port of etcd, the control plane or kubelet.

use machine_config::MachineConfig;
use machined_proto::v1::{HostCheck, HostListener};

use super::Subject;
use crate::diagnostics::network::read_listeners;

/// A component's name and its default TCP ports.
type ComponentPorts = (&'static str, &'static [u32]);

pub(super) async fn check_ports(config: &MachineConfig) -> Vec<HostCheck> {
    let role = config.role();
    let components: [(bool, ComponentPorts); 6] = [
        (config.has_etcd_member(), ("etcd", &[2379, 2380, 2381])),
        (role.is_control_plane(), ("kube-apiserver", &[6443])),
        (
            role.is_control_plane(),
            ("kube-controller-manager", &[10257]),
        ),
        (role.is_control_plane(), ("kube-scheduler", &[10259])),
        (role.is_kubernetes_node(), ("kubelet", &[10248, 10250])),
        (config.has_node_load_balancer(), ("haproxy", &[7445])),
    ];
    let listeners = match read_listeners(config).await {
        Ok(listeners) => listeners,
        Err(error) => {
            return vec![
                Subject::new("port", "")
                    .skipped(format!("cannot list the listening ports: {error:#}")),
            ];
        }
    };
    let hostname = config.hostname().to_string();
    let components = components.into_iter().filter(|(runs_here, _)| *runs_here);
    let mut checks: Vec<_> = components
        .flat_map(|(_, component)| find_conflicts(component, &hostname, &listeners))
        .collect();
    if checks.is_empty() {
        checks.push(
            Subject::new("port", "")
                .ok("no other unit or pod holds a port of the cluster's components"),
        );
    }
    checks
}

fn find_conflicts(
    (component, ports): ComponentPorts,
    hostname: &str,
    listeners: &[HostListener],
) -> Vec<HostCheck> {
    let rightful = [
        format!("{component}.service"),
        format!("kube-system/{component}-{hostname}"),
    ];
    let conflicts = ports.iter().filter_map(|port| {
        let mut holders = listeners
            .iter()
            .filter(|listener| listener.protocol == "tcp" && listener.port == *port);
        // Two programs can share a port on different addresses.
        if holders
            .clone()
            .any(|holder| rightful.contains(&holder.owner))
        {
            return None;
        }
        let HostListener { owner, address, .. } =
            holders.find(|holder| !holder.owner.is_empty())?;
        Some(Subject::new("port", port).failed(
            format!(
                "{component} needs this TCP port, but {owner} listens on it (address {address})"
            ),
            &format!("stop {owner}, or move it to another port"),
        ))
    });
    conflicts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_is_a_conflict_only_if_another_program_holds_it_alone() {
        let conflicts = |holders: &[(&str, &str)]| {
            let listeners = holders.iter().map(|(protocol, owner)| HostListener {
                protocol: (*protocol).to_owned(),
                address: "*".to_owned(),
                port: 2379,
                owner: (*owner).to_owned(),
            });
            find_conflicts(("etcd", &[2379]), "cp1", &listeners.collect::<Vec<_>>())
        };
        assert!(
            conflicts(&[("tcp", "shop/etcd-0")])[0]
                .message
                .contains("shop/etcd-0")
        );
        assert_eq!(
            conflicts(&[("tcp", "shop/etcd-0"), ("tcp", "kube-system/etcd-cp1")]),
            []
        );
        assert_eq!(conflicts(&[("tcp", "etcd.service")]), []);
        assert_eq!(conflicts(&[("udp", "shop/etcd-0"), ("tcp", "")]), []);
    }
}
