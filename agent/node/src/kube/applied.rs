//! Objects that we have in the cluster: how they come, whose they are, and how they go.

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

/// Who owns the fields that we apply.
pub const MANAGER: &str = "machined";

/// What tools leave on an object that they look after, where they do not say so by server-side apply.
const OTHERS_MARKS: [&str; 2] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "meta.helm.sh/release-name",
];

#[derive(Deserialize)]
pub struct OwnedObject {
    metadata: Owned,
}

impl OwnedObject {
    /// Whether it is what we applied.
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

/// Who has written some of an object's fields.
#[derive(Deserialize)]
struct FieldManager {
    manager: String,
    operation: String,
    /// Controllers tell of an object's state by these.
    #[serde(default)]
    subresource: String,
    #[serde(default)]
    time: String,
}

impl Owned {
    /// Whether it is what we applied: nobody else applies it or, where what others change is theirs, has changed it.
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
    /// Whether we have not applied it since then, and nobody has changed it by kubectl.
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
    /// Server-side apply, in order, of what is not the cluster's own by now. One that is refused costs none of the others;
    /// the first is told. What others have changed is as it was again, unless the object says that it stays. What is there of a later
    /// release stays too; `release` is this one, once it has proved itself.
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
                // 429 and 5xx are no word about this one. The definition of a kind may be among those that come.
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

    /// Takes away, in order, what is there of these and still ours.
    pub async fn take_away(
        &self,
        access: &ClusterAccess,
        objects: &[Value],
    ) -> Result<(), NodeError> {
        let all = objects.iter().map(|object| (object, None)).collect();
        self.remove(access, all).await
    }

    /// The same for what the user's earlier configs brought. What people have changed since is theirs, and what would take more with it
    /// is for them to delete.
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
        // First: what is remembered, and not there, would be missed by nobody who wants it again.
        let gone = |(object, _): &(&Value, _)| (object_key(object), None);
        let gone: Vec<_> = objects.iter().map(gone).collect();
        self.remember(access, &gone, None).await?;
        let mut resources = Resources::default();
        for (object, left_out) in objects {
            let fail = failed("remove", object);
            let client = self.client(access).map_err(&fail)?;
            let path = match resources.path(&client, object).await {
                // Its definition is gone, and it went with that.
                Err(Error::UnknownKind { .. }) if left_out.is_some() => continue,
                path => path.map_err(|e| fail(e.to_string()))?,
            };
            let seen = match client.get::<OwnedObject>(&path).await {
                Err(Error::Refused { code: 404, .. }) => continue,
                seen => seen.map_err(|e| fail(e.to_string()))?.metadata,
            };
            if !seen.is_ours() || left_out.is_some_and(|one| !seen.was_ours_alone(one.since_ms)) {
                tracing::info!("left {}: it is somebody else's", object_name(object));
                continue;
            }
            if left_out.is_some_and(LeftOut::holds_others) {
                tracing::warn!(
                    "left {}, though the config has it no longer: others' objects or data would go with it; kubectl deletes it",
                    object_name(object)
                );
                continue;
            }
            // Of the object as it was seen: whoever takes it over meanwhile has it.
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
        assert!(is_ours(none(), &[OURS, EDITED]), "edited is not taken over");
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
