//! What the cluster is to have.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use machine_config::{ClusterSecrets, MachineConfig};
use serde_json::Value;

use crate::digest::digest;
use crate::render::{self, Kept, LeftOut, object_key};

/// What a control plane keeps in the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Objects {
    /// Objects to apply, in order.
    pub wanted: Vec<Value>,
    /// Which of them are the cluster's own once they were applied, by their keys.
    pub kept: BTreeMap<String, Kept>,
    /// Those of other configs that this one does not want, by kind and name. They follow from the ones above.
    pub unwanted: Vec<Value>,
    /// Those that an earlier config of this machine brought, see [`super::Desired::after`].
    pub left_out: Vec<LeftOut>,
}

impl Objects {
    pub(super) fn new(
        config: &MachineConfig,
        secrets: &ClusterSecrets,
        token_expires: Option<SystemTime>,
    ) -> Self {
        let (wanted, kept) = objects(config, secrets, token_expires);
        Self {
            unwanted: render::unwanted_objects(config, &wanted),
            wanted,
            kept,
            left_out: Vec::new(),
        }
    }
}

/// In order, each once: what the user brings stands in the place of ours. And which are the cluster's own once they were applied.
// Manifests were read once when the document became valid; one that cannot be
// read now is left out rather than blocking the others.
fn objects(
    config: &MachineConfig,
    secrets: &ClusterSecrets,
    token_expires: Option<SystemTime>,
) -> (Vec<Value>, BTreeMap<String, Kept>) {
    let mut objects = render::cluster_objects(config, secrets, token_expires);
    let users = render::user_objects(config).unwrap_or_default();
    let kept = render::kept(config, &users);
    objects.extend(users);
    let mut later = BTreeSet::new();
    objects.reverse();
    objects.retain(|object| later.insert(object_key(object)));
    objects.reverse();
    (objects, kept)
}

/// Identifies a set of objects.
pub fn objects_digest(objects: &[Value]) -> String {
    digest(Value::from(objects.to_vec()).to_string().as_bytes())
}
