//! Renders keepalived's config for the virtual IP, which one control plane with a ready API server
//! holds at a time.

use std::collections::BTreeSet;
use std::net::IpAddr;

use machine_config::{MachineConfig, VirtualIp};

use super::API_SERVER_PORT;
use crate::facts::HostFacts;
use crate::render::files::RenderedFile;

const CONFIG_PATH: &str = "/etc/keepalived/keepalived.conf";
/// The environment file of the unit that watches the API server's readiness. See `machined readyz`.
pub const READYZ_ENV_FILE: &str = "/etc/keepalived/readyz.env";
/// The file to which the readiness watcher writes its result, where 0 means ready. The watcher's
/// unit creates the directory.
pub const READYZ_RESULT_FILE: &str = "/run/machined-readyz/unready";

/// The shortest interval of the readiness watcher, which otherwise follows the VRRP advertisement
/// interval. The watcher's timeouts are multiples of its interval, and a busy API server would miss
/// shorter ones.
const MIN_READYZ_INTERVAL_MILLISECONDS: u32 = 100;

/// The timeout of a `/readyz` request, as a number of check intervals.
const READYZ_TIMEOUT_INTERVALS: u32 = 10;

/// The highest VRRP priority below 255, which is reserved for the owner of an address.
const HIGHEST_PRIORITY: usize = 254;

/// The difference between two control planes' VRRP priorities. Their takeovers are then an eighth of
/// an advertisement interval apart.
const PRIORITY_STEP: usize = 32;

/// The maximum TTL. Every router decrements the TTL, so a packet with this value was not forwarded.
pub(super) const UNFORWARDED_TTL: u8 = 255;

/// Renders keepalived's config and the readiness watcher's environment file. Returns `None` if this
/// machine has no virtual IP to hold, or no interface with an address of the same IP family.
#[must_use]
pub fn keepalived_files(config: &MachineConfig, facts: &HostFacts) -> Option<Vec<RenderedFile>> {
    let virtual_ip = config.virtual_ip()?;
    // The old machines do not take part in this VRRP election, so two machines would hold the address.
    if config
        .takeover()
        .is_some_and(|takeover| !takeover.virtual_ip_released)
    {
        return None;
    }
    let interface = facts.interface.as_deref()?;
    let same_family = virtual_ip.address.is_ipv4() == facts.node_ip.is_ipv4();
    (config.role().is_control_plane() && same_family).then(|| {
        let text = config_text(virtual_ip, config, facts, interface);
        let interval = virtual_ip
            .advert_interval_milliseconds
            .max(MIN_READYZ_INTERVAL_MILLISECONDS);
        let readyz = format!(
            "READYZ_SERVER={}\nREADYZ_INTERVAL_MILLISECONDS={interval}\n\
             READYZ_PATIENCE_MILLISECONDS={}\n",
            std::net::SocketAddr::new(facts.node_ip, API_SERVER_PORT),
            interval * READYZ_TIMEOUT_INTERVALS,
        );
        vec![
            RenderedFile::world_readable(CONFIG_PATH, text),
            RenderedFile::world_readable(READYZ_ENV_FILE, readyz),
        ]
    })
}

/// Returns the addresses from which the other control planes send VRRP advertisements.
pub(super) fn vrrp_peers(config: &MachineConfig, facts: &HostFacts) -> BTreeSet<IpAddr> {
    let own = facts.node_ip;
    // Include the control planes that only the config lists: a machine whose Node was deleted may
    // still hold the virtual IP.
    let all = facts
        .control_planes
        .iter()
        .chain(config.control_plane_addresses());
    let others = all.filter(|ip| **ip != own && ip.is_ipv4() == own.is_ipv4());
    others.copied().collect()
}

/// Returns this machine's VRRP priority, which is higher for a higher address.
///
/// The priority sets how long a machine waits before it replaces a lost holder. With equal
/// priorities, all machines would take the virtual IP at once, and clients might learn the hardware
/// address of a machine that then gives it up.
fn vrrp_priority(own: IpAddr, peers: &BTreeSet<IpAddr>) -> usize {
    let rank = peers.iter().filter(|peer| **peer > own).count();
    // Priority 0 would mean that the machine resigns.
    HIGHEST_PRIORITY.saturating_sub(rank * PRIORITY_STEP).max(1)
}

/// Renders `keepalived.conf`.
///
/// - No machine preempts, so the address moves only when its holder cannot serve.
/// - Peers are listed explicitly to avoid multicast. With no peers, keepalived would fall back to
///   multicast and disturb other VRRP groups on the link. A machine without peers therefore lists
///   itself, so that nothing leaves the machine.
/// - Five gratuitous ARPs are sent 0.2 s apart, and repeated after one second. Linux ignores an
///   update to a neighbour entry that is less than a second old (`locktime`), and would otherwise
///   keep using the old holder until the default repeat after 5 s.
/// - Only unforwarded packets from the listed peers are accepted, because a pod's traffic is
///   masqueraded with its node's address, which may be a control plane's.
fn config_text(
    virtual_ip: &VirtualIp,
    config: &MachineConfig,
    facts: &HostFacts,
    interface: &str,
) -> String {
    let own = facts.node_ip;
    let mut peers = vrrp_peers(config, facts);
    let priority = vrrp_priority(own, &peers);
    if peers.is_empty() {
        peers.insert(own);
    }
    let peers = peers
        .iter()
        .map(|ip| format!("        {ip} min_ttl {UNFORWARDED_TTL}\n"));
    let peers: String = peers.collect();
    let vip_interface = facts.shared_interface.as_deref().unwrap_or(interface);
    let prefix_len = if own.is_ipv4() { 32 } else { 128 };
    let seconds = f64::from(virtual_ip.advert_interval_milliseconds) / 1000.0;
    let second = virtual_ip.second.map(|ip| {
        let prefix_len = if ip.is_ipv4() { 32 } else { 128 };
        format!(
            "    virtual_ipaddress_excluded {{\n        {ip}/{prefix_len} dev \
                 {vip_interface}\n    }}\n"
        )
    });
    format!(
        "global_defs {{
    router_id {hostname}
    vrrp_version 3
    vrrp_garp_master_delay 1
    vrrp_garp_interval 0.2
    vrrp_garp_master_refresh 10
}}

track_file unready {{
    file \"{READYZ_RESULT_FILE}\"
    weight 0
    init_file 1
}}

vrrp_instance kube-apiserver {{
    state BACKUP
    nopreempt
    interface {interface}
    virtual_router_id {id}
    priority {priority}
    advert_int {seconds}
    unicast_src_ip {own}
    unicast_ttl {UNFORWARDED_TTL}
    unicast_peer {{
{peers}    }}
    track_file {{
        unready
    }}
    virtual_ipaddress {{
        {address}/{prefix_len} dev {vip_interface}
    }}
{second}}}
",
        hostname = config.hostname(),
        id = virtual_ip.router_id,
        address = virtual_ip.address,
        second = second.unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn priorities(machines: u8) -> Vec<usize> {
        let all = (1..=machines).map(|last| IpAddr::from([192, 0, 2, last]));
        let priority = |own| vrrp_priority(own, &all.clone().filter(|ip| *ip != own).collect());
        all.clone().map(priority).collect()
    }

    #[test]
    fn up_to_nine_control_planes_have_different_priorities() {
        assert_eq!(priorities(1), [254]);
        assert_eq!(priorities(3), [190, 222, 254]);
        assert!(priorities(9).is_sorted_by(|lower, higher| lower < higher));
        assert!(priorities(100).iter().all(|one| (1..=254).contains(one)));
    }
}
