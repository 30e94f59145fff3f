//! What is desired of the node object.

use machine_config::MachineConfig;
use serde::Serialize;

use crate::render;

/// What this machine's node object says.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeDesired {
    /// Labels of the node.
    #[serde(rename = "node_labels")]
    pub labels: Vec<(String, String)>,
    /// Annotations of the node.
    #[serde(rename = "node_annotations")]
    pub annotations: Vec<(String, String)>,
    /// Taints of the node.
    #[serde(rename = "node_taints")]
    pub taints: Vec<(String, String, String)>,
    /// Keys of taints that it does not have.
    #[serde(rename = "node_untainted")]
    pub untainted: Vec<&'static str>,
}

impl NodeDesired {
    pub(super) fn new(config: &MachineConfig) -> Self {
        let marks = render::node_marks(config);
        let taint =
            |t: &machine_config::Taint| (t.key.clone(), t.value.clone(), t.effect.to_string());
        Self {
            labels: marks.labels.into_iter().collect(),
            annotations: marks.annotations.into_iter().collect(),
            untainted: marks.untainted,
            taints: marks.taints.iter().map(taint).collect(),
        }
    }
}
