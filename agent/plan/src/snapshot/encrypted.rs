//! Finds the values in an etcd snapshot that Kubernetes encrypted at rest, which can be read only
//! with the encryption key.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use super::database::changes;

/// The prefix of every value that Kubernetes encrypted. The provider and key name follow it.
const MARK: &[u8] = b"k8s:enc:";

/// The part of a Secret's etcd key that precedes its namespace.
const SECRETS: &str = "/secrets/";

/// The maximum total size of the returned names and values, so that they fit into one machine API
/// message.
const MOST: usize = 640 << 10;

/// A value in etcd that Kubernetes encrypted at rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encrypted {
    /// The Secret's `namespace/name`, or the whole etcd key for other resources.
    pub name: String,
    /// The complete encrypted value, including its prefix.
    pub value: Vec<u8>,
}

/// Returns the encrypted values in a snapshot's final state. If they exceed the size limit, takes
/// the oldest and the newest values alternately. An encryption key is in use from one key rotation
/// to the next, so both ends are relevant. `read` returns the given number of bytes at an offset of
/// the file.
pub fn encrypted(
    mut read: impl FnMut(u64, usize) -> io::Result<Vec<u8>>,
) -> Result<Vec<Encrypted>, String> {
    let (mut found, mut age) = (BTreeMap::new(), 0_u64);
    changes(&mut read, |change| {
        age += 1;
        match change.value.filter(|_| change.beginning.starts_with(MARK)) {
            Some(place) => {
                found.insert(change.key.to_vec(), (age, place));
            }
            None => {
                found.remove(change.key);
            }
        }
    })?;
    let mut found: Vec<_> = found.into_iter().collect();
    found.sort_unstable_by_key(|(_, (age, _))| *age);
    let mut found = VecDeque::from(found);
    let (mut chosen, mut left, mut oldest) = (Vec::new(), MOST, true);
    while let Some((key, (_, (at, length)))) = if oldest {
        found.pop_front()
    } else {
        found.pop_back()
    } {
        oldest = !oldest;
        let key = String::from_utf8_lossy(&key);
        let name = key.split_once(SECRETS).map_or(&*key, |(_, name)| name);
        let Some(rest) = left.checked_sub(length + name.len()) else {
            continue;
        };
        left = rest;
        chosen.push(Encrypted {
            name: name.to_owned(),
            value: read(at, length).map_err(|e| format!("cannot read the encrypted value of {name} from the etcd snapshot: {e}"))?,
        });
    }
    Ok(chosen)
}
