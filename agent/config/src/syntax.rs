//! The YAML layer without validation: trees with source positions, paths into those trees, and a
//! writer. The importers use it to read other tools' files with the same limits and error messages
//! as machine configs.

use serde_json::Value;

pub use crate::document::{API_VERSION, MACHINE_CONFIG_KIND};
pub use crate::path::{DocumentPath, DocumentPathSegment, quote_and_truncate};
pub use crate::read::checked_utf8_text;
use crate::report::ProblemReport;
pub use crate::scalar::parse_yaml11_scalar;
use crate::stream::DocumentStream;
use crate::structure;
pub use crate::suggest::closest_match;
pub use crate::write::{YamlWriter, to_yaml};
pub use crate::yaml::{SourcePosition, YamlKey, YamlNode, YamlValue, parse_expanding_aliases};

/// Returns the input's `MachineConfig` document as JSON with shorthand forms expanded. No
/// validation rules are run.
pub fn machine_config_as_json(text: &str) -> Option<Value> {
    let node = DocumentStream::parse(text).take_document_of_kind(MACHINE_CONFIG_KIND)?;
    let mut report = ProblemReport::new(&node, true);
    Some(structure::check_against_schema(&node, MACHINE_CONFIG_KIND, &mut report).value)
}
