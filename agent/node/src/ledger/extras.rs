//! With which generation's extra settings each program has run, and which it has refused. A program that ends over
//! those of a new one goes on with those of before, also after a power cut.

use std::collections::BTreeMap;
use std::path::Path;

use machine_config::KubernetesVersion;
use serde::{Deserialize, Serialize};

use super::LedgerError;

const FILE: &str = "extras";
const VERSION: u32 = 1;

/// All that is kept of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    version: u32,
    /// Who has run, by name, and with what.
    pub ran: BTreeMap<String, Ran>,
    /// Who has not.
    pub refused: BTreeMap<String, RefusedSettings>,
}

/// What a program has run with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ran {
    /// The generation that said so.
    pub generation: u64,
    /// The image's Kubernetes then: another may refuse the same.
    pub kubernetes: Option<String>,
}

impl Ran {
    /// On this system's image.
    pub fn on(generation: u64, image: Option<KubernetesVersion>) -> Self {
        Self {
            generation,
            kubernetes: image.map(|version| version.to_string()),
        }
    }
}

/// What a program has refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedSettings {
    /// The generation that said so; a later one is tried anew.
    pub generation: u64,
    /// What the program said last.
    pub log: Vec<String>,
}

// None where it was never kept. Of what is damaged, or a later release's, nothing is known.
pub(super) fn read(directory: &Path) -> Option<Extras> {
    let bytes = match std::fs::read(directory.join(FILE)) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return None,
        read => read.unwrap_or_default(),
    };
    let kept = serde_json::from_slice::<Extras>(&bytes).ok();
    let kept = kept.filter(|kept| kept.version == VERSION);
    Some(kept.unwrap_or_default())
}

pub(super) fn keep(directory: &Path, extras: &Extras) -> Result<(), LedgerError> {
    let version = VERSION;
    let extras = Extras {
        version,
        ..extras.clone()
    };
    super::write(directory, FILE, &extras)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::durable;
    use crate::testing::Scratch;

    #[test]
    fn what_was_kept_is_read_for_ever_and_what_is_damaged_says_nothing() {
        let scratch = Scratch::new();
        assert_eq!(read(scratch.path()), None);
        let text = r#"{"version":1,"ran":{"kubelet":{"generation":3,"kubernetes":"v1.37.3"}},"refused":{"kube-apiserver":{"generation":4,"log":["bye"]}}}"#;
        let path = scratch.path().join(FILE);
        durable::replace(&path, text.as_bytes(), 0o600).unwrap();
        let kept = read(scratch.path()).unwrap();
        assert_eq!(kept.ran["kubelet"].generation, 3);
        assert_eq!(kept.refused["kube-apiserver"].log, ["bye"]);
        keep(scratch.path(), &kept).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        for damaged in ["", "{", &text.replace("\"version\":1", "\"version\":2")] {
            durable::replace(&path, damaged.as_bytes(), 0o600).unwrap();
            assert_eq!(read(scratch.path()), Some(Extras::default()));
        }
    }
}
