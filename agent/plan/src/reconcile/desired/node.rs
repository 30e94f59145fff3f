//! The desired state of this machine's Kubernetes Node object.

use machine_config::MachineConfig;
use serde::Serialize;

use crate::extensions::ExtensionFacts;
use crate::render;

/// The labels, annotations and taints that this machine's Node object should have.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct DesiredNodeMetadata {
    /// The node's labels, as key and value.
    #[serde(rename = "node_labels")]
    pub labels: Vec<(String, String)>,
    /// The node's annotations, as key and value.
    #[serde(rename = "node_annotations")]
    pub annotations: Vec<(String, String)>,
    /// The node's taints, as key, value and effect.
    #[serde(rename = "node_taints")]
    pub taints: Vec<(String, String, String)>,
    /// The keys of the taints that the node must not have.
    #[serde(rename = "node_untainted")]
    pub untainted: Vec<&'static str>,
}

impl DesiredNodeMetadata {
    pub(super) fn new(config: &MachineConfig, extensions: &ExtensionFacts) -> Self {
        let metadata = render::desired_node_metadata(config, extensions);
        let taint =
            |t: &machine_config::Taint| (t.key.clone(), t.value.clone(), t.effect.to_string());
        Self {
            labels: metadata.labels.into_iter().collect(),
            annotations: metadata.annotations.into_iter().collect(),
            untainted: metadata.untainted,
            taints: metadata.taints.iter().map(taint).collect(),
        }
    }
}
