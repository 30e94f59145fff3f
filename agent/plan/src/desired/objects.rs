//! The Kubernetes objects that should exist in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use machine_config::{ClusterSecrets, MachineConfig};
use serde_json::Value;

use crate::digest::digest;
use crate::render::{self, Kept, LeftOut, object_key};

/// The Kubernetes objects that a control plane applies to the cluster or deletes from it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Objects {
    /// The objects to apply, in order.
    pub wanted: Vec<Value>,
    /// The objects in `wanted` that belong to the cluster after their first apply, by object key.
    pub kept: BTreeMap<String, Kept>,
    /// The objects that other configs would create but this config does not, identified by kind and
    /// name. They are derived from `wanted`.
    pub unwanted: Vec<Value>,
    /// The objects that only an earlier config of this machine contained. See
    /// [`super::DesiredState::with_earlier_configs`].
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

/// Returns the objects to apply, in order and without duplicates: a user's object replaces a
/// built-in object with the same key. Also returns the objects that belong to the cluster after
/// their first apply.
// The manifests were already parsed during config validation. If they cannot be parsed now, they
// are skipped so that they do not block the other objects.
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

/// Returns a digest that identifies a list of objects.
pub fn objects_digest(objects: &[Value]) -> String {
    digest(Value::from(objects.to_vec()).to_string().as_bytes())
}
