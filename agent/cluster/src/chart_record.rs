//! Reads the records of Helm charts in a control plane's config.

use machine_config::chart_records::{CHART_PAYLOAD_MARKER, CHART_RECORD_PREFIX};
use machine_pki::Secret;

/// A chart's record, as a machine returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChartRecord {
    pub name: String,
    /// Counts the changes, so that a run after an interruption finds the newest record.
    pub serial: u64,
    /// Whether the chart was applied with `state: released`.
    pub released: bool,
    /// The chart's content as compressed JSON in Base64, with all passwords and keys.
    pub payload: Secret,
}

impl ChartRecord {
    /// Returns the records in a machine's config.
    pub fn all_in(config: &str) -> Vec<Self> {
        if !config.contains(CHART_RECORD_PREFIX) {
            return Vec::new();
        }
        let config = machine_config::syntax::machine_config_as_json(config).unwrap_or_default();
        let manifests = config["cluster"]["extraManifests"]
            .as_array()
            .into_iter()
            .flatten();
        manifests
            .filter_map(|manifest| Self::parse(manifest.as_str()?))
            .collect()
    }

    fn parse(manifest: &str) -> Option<Self> {
        let mut words = manifest
            .strip_prefix(CHART_RECORD_PREFIX)?
            .split_whitespace();
        Some(Self {
            name: words.next()?.to_owned(),
            serial: words.next()?.parse().ok()?,
            released: words.next()? == "released",
            payload: Secret::new(
                words
                    .next()?
                    .trim_start_matches(CHART_PAYLOAD_MARKER)
                    .to_owned(),
            ),
        })
    }
}
