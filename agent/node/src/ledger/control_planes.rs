//! Stores the last known addresses of the cluster's control planes. With them, a machine can find
//! the control planes after a power cut even if the cluster's endpoint is unreachable.

use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::LedgerError;

const FILE: &str = "control-planes";
const VERSION: u32 = 1;

#[derive(Default, Serialize, Deserialize)]
struct StoredAddresses {
    version: u32,
    addresses: Vec<IpAddr>,
}

// Returns the stored control plane addresses, or none if the file is missing or damaged. The file
// is only a cache; without it, the machine uses the cluster's endpoint.
pub(super) fn read(directory: &Path) -> Vec<IpAddr> {
    let stored: StoredAddresses = std::fs::read(directory.join(FILE))
        .ok()
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .unwrap_or_default();
    match stored.version {
        VERSION => stored.addresses,
        _ => Vec::new(),
    }
}

pub(super) fn write(directory: &Path, addresses: &[IpAddr]) -> Result<(), LedgerError> {
    let stored = StoredAddresses {
        version: VERSION,
        addresses: addresses.to_vec(),
    };
    super::write_json(directory, FILE, &stored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable;
    use crate::testing::Scratch;

    #[test]
    fn stored_addresses_round_trip_and_a_damaged_file_reads_as_empty() {
        let scratch = Scratch::new();
        assert_eq!(read(scratch.path()), [] as [IpAddr; 0]);
        let addresses = ["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        write(scratch.path(), &addresses).unwrap();
        assert_eq!(read(scratch.path()), addresses);
        let frozen = std::fs::read_to_string(scratch.path().join(FILE)).unwrap();
        assert_eq!(
            frozen,
            r#"{"version":1,"addresses":["10.0.0.1","fd00::1"]}"#
        );
        for damaged in ["", "{", r#"{"version":2,"addresses":["10.0.0.1"]}"#] {
            durable::write_atomically(&scratch.path().join(FILE), damaged.as_bytes(), 0o600)
                .unwrap();
            assert_eq!(read(scratch.path()), [] as [IpAddr; 0]);
        }
    }
}
