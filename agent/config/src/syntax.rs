//! The YAML layer without validation: trees with source positions, paths into those trees, and a
//! writer. The importers use it to read other tools' files with the same limits and error messages
//! as machine configs.

use serde_json::Value;

pub use crate::document::{API_VERSION, MACHINE_CONFIG};
pub use crate::path::{Path, Step, quote};
pub use crate::read::text;
use crate::report::Report;
pub use crate::scalar::older;
use crate::stream::Stream;
use crate::structure;
pub use crate::suggest::nearest;
pub use crate::write::Writer;
pub use crate::yaml::{Body, Key, Node, Place, parse_resolved};

/// Returns the input's `MachineConfig` document as JSON with shorthand forms expanded. No
/// validation rules are run.
pub fn machine_document(text: &str) -> Option<Value> {
    let node = Stream::parse(text).take(MACHINE_CONFIG)?;
    let mut report = Report::new(&node, true);
    Some(structure::walk(&node, MACHINE_CONFIG, &mut report).value)
}
