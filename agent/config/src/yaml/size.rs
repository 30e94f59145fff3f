//! Measures a YAML tree, so that limits apply after aliases are expanded.

use super::{YamlNode, YamlValue};

/// The approximate memory that a key or value needs in addition to its text.
const BYTES_PER_VALUE: usize = 64;

#[derive(Clone, Copy, Default)]
pub struct TreeSize {
    /// The number of keys and values.
    pub values: usize,
    /// The approximate memory use.
    pub bytes: usize,
    /// The levels of nested lists and mappings.
    pub depth: usize,
}

impl TreeSize {
    pub fn of(node: &YamlNode) -> Self {
        let mut size = Self::default();
        size.add_node(node, 1);
        size
    }

    fn add_node(&mut self, node: &YamlNode, level: usize) {
        self.add_value(node.text());
        match &node.body {
            YamlValue::List(entries) => {
                for entry in entries {
                    self.add_node(entry, level + 1);
                }
            }
            YamlValue::Map(entries) => {
                for (key, value) in entries {
                    self.add_value(key.text.as_deref());
                    self.add_node(value, level + 1);
                }
            }
            _ => return,
        }
        self.depth = self.depth.max(level);
    }

    fn add_value(&mut self, text: Option<&str>) {
        self.values += 1;
        self.bytes += BYTES_PER_VALUE + text.map_or(0, str::len);
    }
}
