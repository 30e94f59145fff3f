//! The descriptions of a container machine and of a cluster's network.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The bridge's address, in a /24 that is reserved for documentation and so hides no real network.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

/// The file in a machine's directory that holds its enrolment bundle.
pub const ENROLMENT_FILE: &str = "enrolment";

/// The number of user and group IDs of each machine.
pub(crate) const IDS_PER_MACHINE: u32 = 1 << 20;

/// The upper part of the range that systemd reserves for containers.
const HOST_IDS: Range<u32> = 0x4000_0000..0x6ff0_0000;

/// One container machine.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MachineSpec {
    /// The directory of the machine's volumes and enrolment bundle. Missing volumes are created.
    pub directory: PathBuf,
    /// The file to which the launcher writes its PID. The path is on the launcher's command line.
    pub pid_file: PathBuf,
    /// The node image's directory, from which a missing boot volume is created.
    pub image: PathBuf,
    /// The size of a new state volume.
    pub state_bytes: u64,
    /// The machine's UUID, which becomes its machine ID.
    pub uuid: String,
    /// The host's user and group ID of the machine's root.
    pub first_host_id: u32,
    pub mac_address: String,
    /// The machine's address, in a /24 whose first address is the gateway, such as [`GATEWAY`].
    pub address: Ipv4Addr,
    /// Whether the network has an uplink, and therefore a DNS server.
    pub has_uplink: bool,
    /// The PID of the cluster's network process.
    pub network_pid: i32,
    pub forwarded_ports: Vec<ForwardedPort>,
}

/// The network between a cluster's machines.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// The file to which the network process writes its PID. The path is on its command line.
    pub pid_file: PathBuf,
    /// The PID of a launcher that is still running, whose network is then used again.
    pub running_launcher: Option<i32>,
    /// Whether the machines can reach the networks that the host can reach.
    pub has_uplink: bool,
    pub forwarded_ports: Vec<ForwardedPort>,
}

/// A TCP port on the host's loopback address that leads to an address in the cluster's network.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ForwardedPort {
    pub host_port: u16,
    pub destination: SocketAddrV4,
}

/// Chooses the first ID of a new machine's ID range. Machines must not share a range, because the
/// kernel limits keyrings and inotify instances for each user.
///
/// `taken` has the first IDs of other machines, and `subordinate_ids` is the text of `/etc/subuid`
/// and `/etc/subgid`. `random` makes a clash with another user's machines unlikely.
pub fn choose_first_host_id(random: u32, taken: &[u32], subordinate_ids: &str) -> Option<u32> {
    let parse = |line: &str| {
        let mut numbers = line.trim().split(':').skip(1).map(str::parse::<u64>);
        let (start, count) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        Some(start..start.saturating_add(count))
    };
    let reserved: Vec<_> = subordinate_ids.lines().filter_map(parse).collect();
    let is_free = |first: &u32| {
        let (start, end) = (u64::from(*first), u64::from(first + IDS_PER_MACHINE));
        !taken.contains(first)
            && reserved
                .iter()
                .all(|ids| ids.end <= start || end <= ids.start)
    };
    let count = (HOST_IDS.end - HOST_IDS.start) / IDS_PER_MACHINE;
    (0..count)
        .map(|offset| HOST_IDS.start + (random % count + offset) % count * IDS_PER_MACHINE)
        .find(is_free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_range_avoids_other_machines_and_subordinate_ids() {
        let range = |index| HOST_IDS.start + index * IDS_PER_MACHINE;
        assert_eq!(choose_first_host_id(0, &[], ""), Some(range(0)));
        let subordinate = format!("# comment\nuser:{}:1\n", range(2) - 1);
        assert_eq!(
            choose_first_host_id(0, &[range(0)], &subordinate),
            Some(range(2))
        );
        assert_eq!(choose_first_host_id(7, &[], "all:1:4294967294"), None);
    }

    #[test]
    fn id_range_search_wraps_around() {
        let last = HOST_IDS.end - IDS_PER_MACHINE;
        assert_eq!(choose_first_host_id(766, &[], ""), Some(last));
        assert_eq!(choose_first_host_id(766, &[last], ""), Some(HOST_IDS.start));
    }
}
