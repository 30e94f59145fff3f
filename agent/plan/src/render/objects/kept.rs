//! Tracks the objects that belong to the cluster after their first apply. Users may change or
//! delete them with kubectl, and a reboot does not revert that.

use std::collections::BTreeMap;

use machine_config::MachineConfig;
use serde_json::{Value, json};

use super::{IF_CHANGED, KEEP, coredns, proxy};
use crate::action::object_name;
use crate::digest::digest;

/// Describes an object that users may change or delete once it has been applied. A deleted object
/// is recreated only when its config changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kept {
    /// A short digest of the part of the config that produced the object.
    pub said: String,
    /// The key of the workload that this object supports, or the object's own key. If that workload
    /// was deleted, this object is not recreated either.
    pub serves: String,
}

/// The digests that record how an object was last applied. They are stored in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// A short digest of the part of the config that produced the object.
    pub said: String,
    /// A short digest of the object as it was applied.
    pub object: String,
}

/// Whether to apply an object from the config or to leave it alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Do not apply the object. It now belongs to the cluster, whether it exists or not.
    Leave,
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
    format!("{version} {}", object_name(object))
}

/// Returns the add-on objects and the user's objects, by key. The objects that machines need to
/// join and authenticate are not included, because they are reapplied at every boot.
pub fn kept(config: &MachineConfig, users: &[Value]) -> BTreeMap<String, Kept> {
    let mut all = BTreeMap::new();
    if config.proxy().enabled {
        let wish = config.proxy();
        let said = json!({ "mode": wish.mode.as_str(), "extraConfig": wish.extra_config });
        all.extend(addon(&proxy::proxy(config), &said));
    }
    if config.has_dns() {
        all.extend(addon(&coredns::coredns(config), &Value::Null));
    }
    all.extend(users.iter().map(|object| {
        let (said, serves) = (short(object), object_key(object));
        (serves.clone(), Kept { said, serves })
    }));
    all
}

/// Returns the entries for an add-on's objects. All of them refer to the add-on's workload, which
/// is the object that users delete.
fn addon(objects: &[Value], said: &Value) -> BTreeMap<String, Kept> {
    let workload = objects.iter().find(|one| one["apiVersion"] == "apps/v1");
    let serves = workload.map(object_key).unwrap_or_default();
    let kept = Kept {
        said: short(said),
        serves,
    };
    let named = |object| (object_key(object), kept.clone());
    objects.iter().map(named).collect()
}

fn short(value: &Value) -> String {
    digest(value.to_string().as_bytes())[..16].to_owned()
}

impl Kept {
    /// Returns the digests to store for an object that is being applied.
    #[must_use]
    pub fn applied(&self, object: &Value) -> Applied {
        Applied {
            said: self.said.clone(),
            object: short(object),
        }
    }
}

/// Decides whether to apply an object, given its `current` record and the record of its `previous`
/// apply. `exists` holds two flags: whether the object exists, and whether its workload exists or
/// was never applied.
#[must_use]
pub fn fate(
    object: &Value,
    now: Option<&Applied>,
    before: Option<&Applied>,
    there: (bool, bool),
) -> Fate {
    let force = object["metadata"]["annotations"][IF_CHANGED] != KEEP;
    let (Some(now), Some(before)) = (now, before) else {
        return Fate::Apply { force };
    };
    match there {
        _ if now.said != before.said => Fate::Apply { force },
        (_, false) => Fate::Leave,
        (true, _) if now.object == before.object => Fate::Leave,
        // A new release updates the workload, but a ConfigMap keeps the changes that users made to
        // it.
        _ => Fate::Apply {
            force: force && object["kind"] != "ConfigMap",
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_applied_by_the_same_word_is_the_clusters() {
        let workload =
            json!({ "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": { "name": "p" } });
        let settings =
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "p" } });
        let kept_by_name =
            json!({ "kind": "Service", "metadata": { "annotations": { IF_CHANGED: KEEP } } });
        let applied = |said: &str, object: &str| Applied {
            said: said.to_owned(),
            object: object.to_owned(),
        };
        let (then, newer, other) = (applied("a", "1"), applied("a", "2"), applied("b", "2"));
        let (force, ask) = (Fate::Apply { force: true }, Fate::Apply { force: false });
        for (object, now, there, expected) in [
            // The user deleted the object, either together with its workload or alone.
            (&workload, &newer, (false, false), Fate::Leave),
            (&settings, &then, (false, false), Fate::Leave),
            (&settings, &then, (true, false), Fate::Leave),
            (&settings, &then, (false, true), ask),
            // The object exists, and the user may have edited it.
            (&workload, &then, (true, true), Fate::Leave),
            (&workload, &newer, (true, true), force),
            (&settings, &newer, (true, true), ask),
            // The config has changed.
            (&settings, &other, (true, true), force),
            (&workload, &other, (false, false), force),
            (&kept_by_name, &other, (true, true), ask),
        ] {
            let found = fate(object, Some(now), Some(&then), there);
            assert_eq!(found, expected, "{object} {now:?} {there:?}");
        }
        for (now, before) in [(None, Some(&then)), (Some(&then), None)] {
            assert_eq!(fate(&workload, now, before, (false, true)), force);
            assert_eq!(fate(&kept_by_name, now, before, (true, true)), ask);
        }
    }
}
