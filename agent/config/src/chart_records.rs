//! Recognises and redacts the records of Helm charts in a machine config.

use machine_pki::REDACTED;

/// The start of the manifest that holds a chart's record. `cluster.extraManifests` has one such
/// manifest for each chart, then one manifest with each chart's objects, then the user's manifests.
pub const CHART_RECORD_PREFIX: &str = "# Record of Helm chart ";

/// Precedes a record's payload without a space, so that a line break cannot separate the two.
pub const CHART_PAYLOAD_MARKER: &str = "helm-chart-record:";

/// Replaces the payload of each record in a config, a diff or any other text.
#[must_use]
pub fn redact_chart_records(text: &str) -> String {
    let is_base64 =
        |character: char| character.is_ascii_alphanumeric() || "+/=".contains(character);
    let mut pieces = text.split(CHART_PAYLOAD_MARKER);
    let mut shown = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        shown.push_str(REDACTED);
        shown.push_str(piece.trim_start_matches(is_base64));
    }
    shown
}
