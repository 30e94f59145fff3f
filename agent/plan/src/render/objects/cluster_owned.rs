//! Tracks the objects that belong to the cluster after their first apply. Users may change or
//! delete them with kubectl, and a reboot does not revert that.

use std::collections::BTreeMap;

use machine_config::MachineConfig;
use serde_json::{Value, json};

use super::{CONFLICT_POLICY_ANNOTATION, CONFLICT_POLICY_KEEP_EDITS, coredns, proxy};
use crate::formats::digest::digest;
use crate::render::format_kind_and_name;

/// Describes an object that users may change or delete once it has been applied. A deleted object
/// is recreated only when its config changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserEditableObject {
    /// A short digest of the part of the config that produced the object.
    pub config_digest: String,
    /// The key of the workload that this object supports, or the object's own key. If that workload
    /// was deleted, this object is not recreated either.
    pub workload_key: String,
}

/// The digests that record how an object was last applied. They are stored in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedDigests {
    /// A short digest of the part of the config that produced the object.
    pub config_digest: String,
    /// A short digest of the object as it was applied.
    pub object_digest: String,
}

/// Whether to apply an object from the config or to leave it alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApplyDecision {
    /// Do not apply the object. It now belongs to the cluster, whether it exists or not.
    Skip,
    /// Apply the object with server-side apply.
    Apply {
        /// Whether to overwrite fields that others have changed.
        force: bool,
    },
}

/// Returns the key that identifies an object in the stored records: its API version, kind,
/// namespace and name.
#[must_use]
pub fn object_key(object: &Value) -> String {
    let version = object["apiVersion"].as_str().unwrap_or_default();
    format!("{version} {}", format_kind_and_name(object))
}

/// Returns the add-on objects and the user's objects, by key. The objects that machines need to
/// join and authenticate are not included, because they are reapplied at every boot.
pub fn user_editable_objects(
    config: &MachineConfig,
    from_user: &[Value],
) -> BTreeMap<String, UserEditableObject> {
    let mut all = BTreeMap::new();
    if config.kube_proxy().enabled {
        let proxy_settings = config.kube_proxy();
        let source = json!({ "mode": proxy_settings.mode.as_str(), "extraConfig": proxy_settings.extra_config });
        all.extend(addon_entries(&proxy::kube_proxy_objects(config), &source));
    }
    if config.installs_coredns() {
        all.extend(addon_entries(
            &coredns::coredns_objects(config),
            &Value::Null,
        ));
    }
    all.extend(from_user.iter().map(|object| {
        let (source, workload_key) = (short_digest(object), object_key(object));
        (
            workload_key.clone(),
            UserEditableObject {
                config_digest: source,
                workload_key,
            },
        )
    }));
    all
}

/// Returns the entries for an add-on's objects. All of them refer to the add-on's workload, which
/// is the object that users delete.
fn addon_entries(objects: &[Value], source: &Value) -> BTreeMap<String, UserEditableObject> {
    let workload = objects.iter().find(|one| one["apiVersion"] == "apps/v1");
    let workload_key = workload.map(object_key).unwrap_or_default();
    let cluster_owned = UserEditableObject {
        config_digest: short_digest(source),
        workload_key,
    };
    let entry = |object| (object_key(object), cluster_owned.clone());
    objects.iter().map(entry).collect()
}

fn short_digest(value: &Value) -> String {
    digest(value.to_string().as_bytes())[..16].to_owned()
}

impl UserEditableObject {
    /// Returns the digests to store for an object that is being applied.
    #[must_use]
    pub fn applied_digests(&self, object: &Value) -> AppliedDigests {
        AppliedDigests {
            config_digest: self.config_digest.clone(),
            object_digest: short_digest(object),
        }
    }
}

/// Decides whether to apply an object, given its `current` record and the record of its `previous`
/// apply. `exists` holds two flags: whether the object exists, and whether its workload exists or
/// was never applied.
#[must_use]
pub fn decide_apply(
    object: &Value,
    current: Option<&AppliedDigests>,
    previous: Option<&AppliedDigests>,
    exists: (bool, bool),
) -> ApplyDecision {
    let force =
        object["metadata"]["annotations"][CONFLICT_POLICY_ANNOTATION] != CONFLICT_POLICY_KEEP_EDITS;
    let (Some(current), Some(previous)) = (current, previous) else {
        return ApplyDecision::Apply { force };
    };
    match exists {
        _ if current.config_digest != previous.config_digest => ApplyDecision::Apply { force },
        (_, false) => ApplyDecision::Skip,
        (true, _) if current.object_digest == previous.object_digest => ApplyDecision::Skip,
        // A new release updates the workload, but a ConfigMap keeps the changes that users made to
        // it.
        _ => ApplyDecision::Apply {
            force: force && object["kind"] != "ConfigMap",
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_edits_to_addons_are_kept_until_config_or_manifest_changes() {
        let workload =
            json!({ "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": { "name": "p" } });
        let settings =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "p" } });
        let kept_by_name = json!({ "kind": "Service", "metadata": { "annotations": { CONFLICT_POLICY_ANNOTATION: CONFLICT_POLICY_KEEP_EDITS } } });
        let applied = |config_digest: &str, object: &str| AppliedDigests {
            config_digest: config_digest.to_owned(),
            object_digest: object.to_owned(),
        };
        let (original, newer, reconfigured) =
            (applied("a", "1"), applied("a", "2"), applied("b", "2"));
        let (force, unforced) = (
            ApplyDecision::Apply { force: true },
            ApplyDecision::Apply { force: false },
        );
        for (object, now, present, expected) in [
            // The user deleted the object, either together with its workload or alone.
            (&workload, &newer, (false, false), ApplyDecision::Skip),
            (&settings, &original, (false, false), ApplyDecision::Skip),
            (&settings, &original, (true, false), ApplyDecision::Skip),
            (&settings, &original, (false, true), unforced),
            // The object exists, and the user may have edited it.
            (&workload, &original, (true, true), ApplyDecision::Skip),
            (&workload, &newer, (true, true), force),
            (&settings, &newer, (true, true), unforced),
            // The config has changed.
            (&settings, &reconfigured, (true, true), force),
            (&workload, &reconfigured, (false, false), force),
            (&kept_by_name, &reconfigured, (true, true), unforced),
        ] {
            let found = decide_apply(object, Some(now), Some(&original), present);
            assert_eq!(found, expected, "{object} {now:?} {present:?}");
        }
        for (now, before) in [(None, Some(&original)), (Some(&original), None)] {
            assert_eq!(decide_apply(&workload, now, before, (false, true)), force);
            assert_eq!(
                decide_apply(&kept_by_name, now, before, (true, true)),
                unforced
            );
        }
    }
}
