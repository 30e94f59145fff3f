//! Renders the list of upstream DNS servers to which CoreDNS on this machine forwards names outside
//! the cluster.

use std::fmt::Write;
use std::net::IpAddr;

use machine_config::{ComponentImageSource, MachineConfig};

use crate::facts::HostFacts;
use crate::render::files::RenderedFile;

/// The directory of the per-machine Corefile fragment that CoreDNS imports.
pub(crate) const DNS_FORWARD_DIR: &str = "/etc/kubernetes/dns";

/// The maximum number of upstream servers. The C library's resolver and kubelet have the same
/// limit.
const MAX_NAMESERVERS: usize = 3;

/// Renders this machine's Corefile fragment with its upstream DNS servers. Returns `None` if
/// CoreDNS does not run from the OS image.
///
/// `forward . /etc/resolv.conf` is not enough, for two reasons. CoreDNS exits if that file lists no
/// server, which would break cluster DNS on a machine without upstream servers. CoreDNS also reads
/// that file only once, whereas it reloads an imported file when it changes.
#[must_use]
pub fn dns_forward_file(config: &MachineConfig, facts: &HostFacts) -> Option<RenderedFile> {
    let embedded = *config.control_plane_image_source() == ComponentImageSource::Embedded;
    if !(embedded && config.installs_coredns() && config.role().is_kubernetes_node()) {
        return None;
    }
    let servers = match config.network().nameservers.as_slice() {
        [] => &facts.nameservers,
        configured => configured,
    };
    let mut text =
        "# This machine's DNS servers. The agent keeps this file up to date.\n".to_owned();
    // Inside a pod, a loopback address refers to the pod and not to the host.
    let servers: Vec<&IpAddr> = servers.iter().filter(|ip| !ip.is_loopback()).collect();
    if !servers.is_empty() {
        text.push_str("forward .");
        for ip in servers.into_iter().take(MAX_NAMESERVERS) {
            let _infallible = write!(text, " {ip}");
        }
        text.push_str(" {\n   max_concurrent 1000\n}\n");
    }
    Some(RenderedFile::world_readable(
        format!("{DNS_FORWARD_DIR}/forward.conf"),
        text,
    ))
}
