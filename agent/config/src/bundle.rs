//! A validated document stream, and its redacted form for display.

use std::ops::Range;

use machine_pki::{REDACTED, Secret};

use crate::machine::MachineConfig;
use crate::secrets::{ClusterSecrets, MachineRecoveryKey};

/// A validated document stream: a machine config and, optionally, the cluster secrets.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigBundle {
    /// The machine's desired state.
    pub config: MachineConfig,
    /// The cluster secrets, if the stream has a `ClusterSecrets` document.
    pub secrets: Option<ClusterSecrets>,
    /// The original text of the stream.
    pub(crate) source: Secret,
    /// The byte ranges of the secrets in `source`, sorted and not overlapping.
    pub(crate) secret_ranges: Vec<Range<usize>>,
}

impl ConfigBundle {
    /// Returns the machine's disk recovery key, if the config has `machine.encryption` and secrets.
    #[must_use]
    pub fn disk_recovery_key(&self) -> Option<&MachineRecoveryKey> {
        let key = self.secrets.as_ref()?.disk_recovery.machine_key.as_ref();
        key.filter(|_| self.config.encrypts_disks())
    }

    /// Returns the original text, including comments, with every secret replaced by `<redacted>`.
    #[must_use]
    pub fn redacted_yaml(&self) -> String {
        let source = self.source.expose();
        let mut text = String::with_capacity(source.len());
        let mut from = 0;
        for range in &self.secret_ranges {
            let (Some(before), Some(hidden)) =
                (source.get(from..range.start), source.get(range.clone()))
            else {
                continue;
            };
            text.push_str(before);
            text.push_str(REDACTED);
            // A block scalar's range extends to the next key. Keep its trailing whitespace to
            // preserve the layout.
            text.push_str(hidden.get(hidden.trim_end().len()..).unwrap_or_default());
            from = range.end;
        }
        text.push_str(source.get(from..).unwrap_or_default());
        self.scrub(text)
    }

    /// Redacts copies of secret values elsewhere in the text, for example in comments.
    fn scrub(&self, mut text: String) -> String {
        let Some(secrets) = &self.secrets else {
            return text;
        };
        for secret in secrets.secret_values() {
            let lines = secret.expose().lines().map(str::trim);
            for line in lines.filter(|line| line.len() >= 12 && !line.starts_with("-----")) {
                if text.contains(line) {
                    text = text.replace(line, REDACTED);
                }
            }
        }
        text
    }
}
