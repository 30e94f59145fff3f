//! Applies and removes the Kubernetes objects that the agent manages, and decides whether an object
//! still belongs to the agent.

use std::collections::BTreeMap;

use machine_plan::action::object_name;
use machine_plan::release::Version;
use machine_plan::render::{Applied, IF_CHANGED, KEEP, Kept, LeftOut, object_key};
use serde::Deserialize;
use serde_json::{Value, json};

use super::objects::Metadata;
use super::remembered::{self, Remembered};
use super::resource::Resources;
use super::wanted::Wanted;
use super::{ClusterAccess, Error, Kube, NodeError};

/// The field manager name that the agent uses for server-side apply.
pub const MANAGER: &str = "machined";

/// The annotations that mark an object as managed by a tool that does not use server-side apply.
const OTHERS_MARKS: [&str; 2] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "meta.helm.sh/release-name",
];

/// A Kubernetes object, reduced to the metadata that shows who manages it.
#[derive(Deserialize)]
pub struct OwnedObject {
    metadata: Owned,
}

impl OwnedObject {
    /// Whether the agent applied this object and no other manager has taken it over.
    pub fn is_ours(&self) -> bool {
        self.metadata.is_ours()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Owned {
    #[serde(default)]
    managed_fields: Vec<FieldManager>,
    #[serde(flatten)]
    common: Metadata,
}

/// One entry of an object's `managedFields`.
#[derive(Deserialize)]
struct FieldManager {
    manager: String,
    operation: String,
    /// The subresource that was written, such as `status`, which controllers update. Empty for the
    /// object itself.
    #[serde(default)]
    subresource: String,
    #[serde(default)]
    time: String,
}

impl Owned {
    /// Whether the agent applied the object and nobody else applies it. If the object is annotated
    /// to keep others' changes, any other write also takes it over.
    fn is_ours(&self) -> bool {
        let annotations = &self.common.annotations;
        let kept = annotations.get(IF_CHANGED).is_some_and(|word| word == KEEP);
        let (ours, others): (Vec<_>, Vec<_>) = self
            .managed_fields
            .iter()
            .filter(|by| by.subresource.is_empty())
            .partition(|by| by.manager == MANAGER && by.operation == "Apply");
        let taken = |by: &&FieldManager| kept || by.operation == "Apply";
        let marked = OTHERS_MARKS
            .iter()
            .any(|mark| annotations.contains_key(*mark));
        !ours.is_empty() && !marked && !others.iter().any(taken)
    }
}

impl Owned {
    /// Whether the agent has not applied the object since `since_ms`, and nobody has changed it
    /// with kubectl.
    fn was_ours_alone(&self, since_ms: i64) -> bool {
        let later = |by: &FieldManager| {
            let time = by.time.parse::<jiff::Timestamp>();
            time.map_or(true, |time| time.as_millisecond() >= since_ms)
        };
        !self
            .managed_fields
            .iter()
            .any(|by| by.manager.starts_with("kubectl") || (by.manager == MANAGER && later(by)))
    }
}

impl Kube {
    /// Applies the objects in order with server-side apply, except those that the cluster has taken
    /// over. If an object is rejected, the rest are still applied and the first error is returned.
    ///
    /// Changes by others are reverted unless the object is annotated to keep them. Objects from a
    /// newer release are left alone. `release` is the running release, once it has passed its
    /// health checks.
    pub async fn apply(
        &self,
        access: &ClusterAccess,
        objects: &[Value],
        kept: &BTreeMap<String, Kept>,
        release: Option<Version>,
    ) -> Result<(), NodeError> {
        let fail = failed("read", &remembered::object());
        let client = self.client(access).map_err(&fail)?;
        let before = Remembered::read(&client).await;
        let before = before.map_err(|e| fail(e.to_string()))?;
        let newer = before.is_newer_than(release);
        let wanted = Wanted::new(client, objects, kept, before, newer).await;
        let mut wanted = wanted.map_err(|e| fail(e.to_string()))?;
        let (mut applied, mut refused) = (Vec::new(), Ok(()));
        for object in objects {
            let fail = |why| NodeError::Apply {
                object: object_name(object),
                why,
            };
            match Box::pin(wanted.apply(object)).await {
                Ok(now) => applied.extend(now.map(|now| (object_key(object), Some(now)))),
                // Continue only after errors that are specific to this object, which 429 and 5xx
                // are not. An unknown kind may be defined by a later object.
                Err(
                    why @ (Error::UnknownKind { .. }
                    | Error::Refused {
                        code: 400..=428, ..
                    }),
                ) => {
                    refused = refused.and(Err(fail(why.to_string())));
                }
                Err(why) => return Err(fail(why.to_string())),
            }
        }
        let release = release.filter(|_| !newer);
        self.remember(access, &applied, release).await?;
        refused
    }

    async fn remember(
        &self,
        access: &ClusterAccess,
        changes: &[(String, Option<Applied>)],
        release: Option<Version>,
    ) -> Result<(), NodeError> {
        let fail = failed("change", &remembered::object());
        let client = self.client(access).map_err(&fail)?;
        let done = remembered::remember(&client, changes, release).await;
        done.map_err(|e| fail(e.to_string()))
    }

    /// Deletes, in order, those of the objects that exist and are still managed by the agent.
    pub async fn take_away(
        &self,
        access: &ClusterAccess,
        objects: &[Value],
    ) -> Result<(), NodeError> {
        let all = objects.iter().map(|object| (object, None)).collect();
        self.remove(access, all).await
    }

    /// Deletes objects that an earlier config applied and the active config omits. Keeps an object
    /// that a user has changed since, or whose deletion would also delete other objects or data.
    pub async fn take_left_out(
        &self,
        access: &ClusterAccess,
        left_out: &[LeftOut],
    ) -> Result<(), NodeError> {
        let all = left_out.iter().map(|one| (&one.object, Some(one)));
        self.remove(access, all.collect()).await
    }

    async fn remove(
        &self,
        access: &ClusterAccess,
        objects: Vec<(&Value, Option<&LeftOut>)>,
    ) -> Result<(), NodeError> {
        // Update the record first. Otherwise a deleted object could stay recorded as applied, and
        // would not be created when it is wanted again.
        let gone = |(object, _): &(&Value, _)| (object_key(object), None);
        let gone: Vec<_> = objects.iter().map(gone).collect();
        self.remember(access, &gone, None).await?;
        let mut resources = Resources::default();
        for (object, left_out) in objects {
            let fail = failed("remove", object);
            let client = self.client(access).map_err(&fail)?;
            let path = match resources.path(&client, object).await {
                // The CRD was deleted, and the object with it.
                Err(Error::UnknownKind { .. }) if left_out.is_some() => continue,
                path => path.map_err(|e| fail(e.to_string()))?,
            };
            let seen = match client.get::<OwnedObject>(&path).await {
                Err(Error::Refused { code: 404, .. }) => continue,
                seen => seen.map_err(|e| fail(e.to_string()))?.metadata,
            };
            if !seen.is_ours() || left_out.is_some_and(|one| !seen.was_ours_alone(one.since_ms)) {
                tracing::info!("did not delete {}: someone else now manages it", object_name(object));
                continue;
            }
            if left_out.is_some_and(LeftOut::holds_others) {
                tracing::warn!(
                    "did not delete {}, although it was removed from the config, because that would also delete other objects or data; delete it with kubectl",
                    object_name(object)
                );
                continue;
            }
            // The preconditions keep the object if someone takes it over after it was read.
            let as_seen = json!({ "preconditions": {
                "uid": seen.common.uid,
                "resourceVersion": seen.common.resource_version,
            } });
            match client.delete_if(&path, &as_seen).await {
                Err(Error::Refused { code: 404, .. }) => {}
                gone => gone.map_err(|e| fail(e.to_string()))?,
            }
        }
        Ok(())
    }
}

fn failed(operation: &'static str, object: &Value) -> impl Fn(String) -> NodeError + use<> {
    let object = object_name(object);
    move |why| NodeError::Kube {
        operation,
        object: object.clone(),
        why,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_ours(annotations: Value, managers: &[(&str, &str, &str)]) -> bool {
        let managers: Vec<Value> = managers
            .iter()
            .map(|(manager, operation, subresource)| {
                json!({ "manager": manager, "operation": operation, "subresource": subresource })
            })
            .collect();
        let metadata =
            json!({ "name": "coredns", "annotations": annotations, "managedFields": managers });
        serde_json::from_value::<Owned>(metadata).unwrap().is_ours()
    }

    #[test]
    fn what_others_made_or_took_over_is_theirs() {
        const OURS: (&str, &str, &str) = ("machined", "Apply", "");
        const STATUS: (&str, &str, &str) = ("kube-controller-manager", "Update", "status");
        const EDITED: (&str, &str, &str) = ("kubectl-edit", "Update", "");
        let none = || json!({});
        assert!(is_ours(none(), &[OURS, STATUS]));
        assert!(is_ours(none(), &[OURS, EDITED]), "an edit does not transfer ownership");
        assert!(!is_ours(none(), &[]));
        assert!(!is_ours(
            none(),
            &[("kubectl-create", "Update", ""), STATUS]
        ));
        assert!(!is_ours(none(), &[OURS, ("flux", "Apply", "")]));
        for mark in OTHERS_MARKS {
            assert!(!is_ours(json!({ mark: "x" }), &[OURS, EDITED]), "{mark}");
        }
        let keep = || json!({ IF_CHANGED: KEEP });
        assert!(is_ours(keep(), &[OURS, STATUS]));
        assert!(!is_ours(keep(), &[OURS, EDITED]));
    }

    #[test]
    fn what_was_applied_later_or_changed_by_people_is_not_taken_back() {
        let by = |manager: &str, time: &str| json!({ "manager": manager, "operation": "Update", "time": time });
        let alone = |managers: &[Value]| {
            let metadata = json!({ "name": "a", "managedFields": managers });
            let owned: Owned = serde_json::from_value(metadata).unwrap();
            owned.was_ours_alone(1_800_000_000_000)
        };
        let (before, after) = ("2027-01-15T07:59:59Z", "2027-01-15T08:00:00Z");
        assert!(alone(&[
            by(MANAGER, before),
            by("kube-controller-manager", after)
        ]));
        assert!(!alone(&[by(MANAGER, after)]));
        assert!(!alone(&[by(MANAGER, "")]));
        assert!(!alone(&[by(MANAGER, before), by("kubectl-edit", before)]));
    }
}
