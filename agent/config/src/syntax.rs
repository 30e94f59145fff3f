//! Documents below their meaning: trees that know where everything was written, paths into them, and a writer. Importers read other
//! tools' files with them, under the same limits and with the same messages as configs.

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

/// The `MachineConfig` document of a stream, with its short forms written out. No rule is asked.
pub fn machine_document(text: &str) -> Option<Value> {
    let node = Stream::parse(text).take(MACHINE_CONFIG)?;
    let mut report = Report::new(&node, true);
    Some(structure::walk(&node, MACHINE_CONFIG, &mut report).value)
}
