//! Records which generation's extra settings each component has run with, and which it has
//! rejected. A component that crashes with new settings falls back to the previous ones, also after
//! a power cut.

use std::collections::BTreeMap;
use std::path::Path;

use machine_config::KubernetesVersion;
use serde::{Deserialize, Serialize};

use super::LedgerError;

const FILE: &str = "extras";
const VERSION: u32 = 1;

/// The stored history of which extra settings worked for each component and which did not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    version: u32,
    /// The last settings with which each component ran successfully, by component name.
    pub ran: BTreeMap<String, Ran>,
    /// The settings with which each component crashed, by component name.
    pub refused: BTreeMap<String, RefusedSettings>,
}

/// Identifies the extra settings with which a component ran successfully.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ran {
    /// The config generation that contained the settings.
    pub generation: u64,
    /// The image's Kubernetes version at the time. Another version may reject the same settings.
    pub kubernetes: Option<String>,
}

impl Ran {
    /// Creates a record for `generation` and the running image's Kubernetes version.
    pub fn on(generation: u64, image: Option<KubernetesVersion>) -> Self {
        Self {
            generation,
            kubernetes: image.map(|version| version.to_string()),
        }
    }
}

/// Identifies the extra settings with which a component crashed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedSettings {
    /// The config generation that contained the settings. The settings of a later generation are
    /// tried again.
    pub generation: u64,
    /// The component's last log lines before it exited.
    pub log: Vec<String>,
}

// Returns `None` if the file was never written, and an empty history if it is damaged or from a
// newer release.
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
