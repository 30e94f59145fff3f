//! What a copy of etcd's data has that only who has its key can read.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use super::database::changes;

/// How Kubernetes begins what it has encrypted; provider and key follow.
const MARK: &[u8] = b"k8s:enc:";

/// What the keys of Secrets have before their namespace.
const SECRETS: &str = "/secrets/";

/// As much goes into one message of the machine API, with room for names.
const MOST: usize = 640 << 10;

/// A value that Kubernetes has encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encrypted {
    /// Whose: a Secret's namespace and name.
    pub name: String,
    /// All of it.
    pub value: Vec<u8>,
}

/// Those that the copy has at its end: all of them, or where that would be too much, as many of the oldest as of the newest.
/// A key holds from one change of keys to the next, so both ends tell of it. `read`: so many bytes of the file, from there on.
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
            value: read(at, length).map_err(|e| format!("cannot read {name}: {e}"))?,
        });
    }
    Ok(chosen)
}
