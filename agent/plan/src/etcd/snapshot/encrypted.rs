//! Finds the values in an etcd snapshot that Kubernetes encrypted at rest, which can be read only
//! with the encryption key.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use super::SnapshotError;
use super::database::for_each_key_change;

/// The prefix of every value that Kubernetes encrypted. The provider and key name follow it.
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";

/// The part of a Secret's etcd key that precedes its namespace.
const SECRETS_KEY_SEGMENT: &str = "/secrets/";

/// The maximum total size of the returned names and values, so that they fit into one machine API
/// message.
const MAX_SAMPLE_BYTES: usize = 640 << 10;

/// A value in etcd that Kubernetes encrypted at rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptedValue {
    /// The Secret's `namespace/name`, or the whole etcd key for other resources.
    pub name: String,
    /// The complete encrypted value, including its prefix.
    pub value: Vec<u8>,
}

/// Returns the encrypted values in a snapshot's final state. If they exceed the size limit, takes
/// the oldest and the newest values alternately. An encryption key is in use from one key rotation
/// to the next, so both ends are relevant. `read` returns the given number of bytes at an offset of
/// the file.
pub fn sample_encrypted_values(
    mut read: impl FnMut(u64, usize) -> io::Result<Vec<u8>>,
) -> Result<Vec<EncryptedValue>, SnapshotError> {
    let (mut found, mut sequence) = (BTreeMap::new(), 0_u64);
    for_each_key_change(&mut read, |change| {
        sequence += 1;
        match change
            .value_location
            .filter(|_| change.value_prefix.starts_with(ENCRYPTED_PREFIX))
        {
            Some(location) => {
                found.insert(change.key.to_vec(), (sequence, location));
            }
            None => {
                found.remove(change.key);
            }
        }
    })?;
    let mut found: Vec<_> = found.into_iter().collect();
    found.sort_unstable_by_key(|(_, (sequence, _))| *sequence);
    let mut found = VecDeque::from(found);
    let (mut chosen, mut budget, mut oldest) = (Vec::new(), MAX_SAMPLE_BYTES, true);
    while let Some((key, (_, (offset, length)))) = if oldest {
        found.pop_front()
    } else {
        found.pop_back()
    } {
        oldest = !oldest;
        let key = String::from_utf8_lossy(&key);
        // The etcd key must be recoverable from the name, because AES-GCM authenticates it. A
        // namespace or a custom resource may also be called `secrets`.
        let name = key
            .split_once(SECRETS_KEY_SEGMENT)
            .filter(|(prefix, _)| prefix.matches('/').count() <= 1)
            .map_or(&*key, |(_, name)| name);
        let Some(rest) = budget.checked_sub(length + name.len()) else {
            continue;
        };
        budget = rest;
        chosen.push(EncryptedValue {
            name: name.to_owned(),
            value: read(offset, length).map_err(|error| SnapshotError::ReadEncryptedValue {
                name: name.to_owned(),
                error,
            })?,
        });
    }
    Ok(chosen)
}
