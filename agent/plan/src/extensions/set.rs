//! Sets of extensions, and the choice of a build for each name in a config.

use std::collections::BTreeMap;
use std::fmt;

use machine_config::is_extension_name;
use serde::{Deserialize, Serialize};

use super::StoredExtension;

/// Maps each extension's name to the ID of one build.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ExtensionSet(pub BTreeMap<String, String>);

/// Whether the text is a SHA-256 digest in lower-case hexadecimal, as an extension's ID is.
pub fn is_extension_id(text: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.len() == 64 && text.bytes().all(is_digit)
}

impl ExtensionSet {
    /// Parses the form that [`fmt::Display`] writes. Invalid entries are left out.
    pub fn parse(text: &str) -> Self {
        let pairs = text.split_whitespace();
        pairs.filter_map(|pair| pair.split_once('=')).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Describes the change from this set to `next`, such as "add zfs, update lvm".
    pub fn describe_change_to(&self, next: &Self) -> String {
        let added = next
            .0
            .iter()
            .filter_map(|(name, id)| match self.0.get(name) {
                None => Some(format!("add {name}")),
                Some(own) => (own != id).then(|| format!("update {name}")),
            });
        let removed = self.0.keys().filter(|name| !next.0.contains_key(*name));
        let changes: Vec<_> = added
            .chain(removed.map(|name| format!("remove {name}")))
            .collect();
        changes.join(", ")
    }
}

/// Collects names and IDs. Invalid entries are left out, because both become paths.
impl<N: AsRef<str>, I: AsRef<str>> FromIterator<(N, I)> for ExtensionSet {
    fn from_iter<T: IntoIterator<Item = (N, I)>>(pairs: T) -> Self {
        let pairs = pairs.into_iter();
        let owned = pairs.map(|(name, id)| (name.as_ref().to_owned(), id.as_ref().to_owned()));
        let valid = owned.filter(|(name, id)| is_extension_name(name) && is_extension_id(id));
        Self(valid.collect())
    }
}

impl fmt::Display for ExtensionSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self.0.iter().map(|(name, id)| format!("{name}={id}"));
        f.write_str(&pairs.collect::<Vec<_>>().join(" "))
    }
}

/// A machine has no build of some extensions for an OS image's level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingExtensions {
    pub names: Vec<String>,
    /// The builds of the other extensions.
    pub found: ExtensionSet,
}

impl MissingExtensions {
    /// Explains why the machine refuses to boot `system`, such as "version 1.2.0".
    pub fn refusal_for(&self, system: impl fmt::Display) -> String {
        format!(
            "this machine has no file of the extension {} that is built for {system}: send the \
             file with machinectl extension push, or remove the name from machine.extensions",
            self.names.join(", ")
        )
    }
}

/// Chooses a stored build of each of `names` for an OS image of `level`. Every way to another OS
/// version calls this, so that none can drop an extension.
///
/// The build that was last requested for this machine wins, then the one in `current`, then the newest.
pub fn choose_builds(
    names: &[String],
    level: &str,
    stored: &[StoredExtension],
    current: &ExtensionSet,
) -> Result<ExtensionSet, MissingExtensions> {
    let (mut found, mut missing) = (ExtensionSet::default(), Vec::new());
    for name in names {
        let builds = stored
            .iter()
            .filter(|build| build.name == *name && build.level == level);
        let best = builds.max_by_key(|build| {
            let is_current = current.0.get(name) == Some(&build.id);
            (build.requested_ms, is_current, build.received_ms, &build.id)
        });
        match best {
            Some(build) => drop(found.0.insert(name.clone(), build.id.clone())),
            None => missing.push(name.clone()),
        }
    }
    if missing.is_empty() {
        return Ok(found);
    }
    Err(MissingExtensions {
        names: missing,
        found,
    })
}
