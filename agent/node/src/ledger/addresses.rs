//! Stores the last known addresses of the cluster's machines. After a power cut, a machine uses them
//! to find the control planes and to admit other nodes, even if the Kubernetes API is unreachable.

use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::LedgerError;

pub(super) const CONTROL_PLANES_FILE: &str = "control-planes";
pub(super) const PEERS_FILE: &str = "peer-addresses";
const VERSION: u32 = 1;

#[derive(Default, Serialize, Deserialize)]
struct StoredAddresses {
    version: u32,
    addresses: Vec<IpAddr>,
}

// Returns the stored addresses, or none if the file is missing or damaged. The file is only a cache
// of what the Kubernetes API reports.
pub(super) fn read(directory: &Path, file: &str) -> Vec<IpAddr> {
    let stored: StoredAddresses = std::fs::read(directory.join(file))
        .ok()
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default();
    match stored.version {
        VERSION => stored.addresses,
        _ => Vec::new(),
    }
}

pub(super) fn write(directory: &Path, file: &str, addresses: &[IpAddr]) -> Result<(), LedgerError> {
    let stored = StoredAddresses {
        version: VERSION,
        addresses: addresses.to_vec(),
    };
    super::write_json(directory, file, &stored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable;
    use crate::testing::{Scratch, cluster};

    #[test]
    fn peer_addresses_survive_a_restart_and_apply_even_if_the_write_fails() {
        let scratch = Scratch::new();
        let addresses: [IpAddr; 2] = ["10.0.0.1", "fd00::1"].map(|ip| ip.parse().unwrap());
        cluster::ledger(scratch.path()).store_peer_addresses(&addresses);
        let reopened = cluster::ledger(scratch.path());
        assert_eq!(reopened.peer_addresses(), addresses);
        assert!(reopened.control_plane_addresses().is_empty());

        // A file cannot replace a directory.
        let path = reopened.directory.join(PEERS_FILE);
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        reopened.store_peer_addresses(&addresses[..1]);
        assert_eq!(reopened.peer_addresses(), [addresses[0]]);
    }

    #[test]
    fn stored_addresses_round_trip_and_a_damaged_file_reads_as_empty() {
        let scratch = Scratch::new();
        assert_eq!(read(scratch.path(), CONTROL_PLANES_FILE), [] as [IpAddr; 0]);
        let addresses = ["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        write(scratch.path(), CONTROL_PLANES_FILE, &addresses).unwrap();
        assert_eq!(read(scratch.path(), CONTROL_PLANES_FILE), addresses);
        let frozen = std::fs::read_to_string(scratch.path().join(CONTROL_PLANES_FILE)).unwrap();
        assert_eq!(
            frozen,
            r#"{"version":1,"addresses":["10.0.0.1","fd00::1"]}"#
        );
        for damaged in ["", "{", r#"{"version":2,"addresses":["10.0.0.1"]}"#] {
            durable::write_atomically(
                &scratch.path().join(CONTROL_PLANES_FILE),
                damaged.as_bytes(),
                0o600,
            )
            .unwrap();
            assert_eq!(read(scratch.path(), CONTROL_PLANES_FILE), [] as [IpAddr; 0]);
        }
    }
}
