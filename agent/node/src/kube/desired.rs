//! Decides for each object from the config whether to apply it, and applies it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use machine_plan::render::format_kind_and_name;
use machine_plan::render::{
    AppliedDigests, ApplyDecision, UserEditableObject, decide_apply, object_key,
};
use serde_json::Value;

use super::applied::{FIELD_MANAGER, ObjectOwnership};
use super::applied_record::AppliedObjectsRecord;
use super::resource::DiscoveryCache;
use super::{KubeClient, KubeError, PatchType};

/// Applies the config's objects, taking into account the cluster's record of what was applied
/// before.
pub struct ObjectApplier<'a> {
    client: KubeClient,
    resources: DiscoveryCache,
    objects: &'a [Value],
    cluster_owned: &'a BTreeMap<String, UserEditableObject>,
    record: AppliedObjectsRecord,
    /// Whether the objects in the cluster come from a newer release than this machine's.
    cluster_is_newer: bool,
    /// The keys of add-on workloads that users deleted before the first `machined` node joined the
    /// cluster.
    deleted_workloads: BTreeSet<String>,
}

impl<'a> ObjectApplier<'a> {
    pub async fn new(
        client: KubeClient,
        objects: &'a [Value],
        cluster_owned: &'a BTreeMap<String, UserEditableObject>,
        record: AppliedObjectsRecord,
        cluster_is_newer: bool,
    ) -> Result<Self, KubeError> {
        let mut applier = Self {
            client,
            resources: DiscoveryCache::default(),
            objects,
            cluster_owned,
            record,
            cluster_is_newer,
            deleted_workloads: BTreeSet::new(),
        };
        for object in objects
            .iter()
            .filter(|item| item["kind"] == "ClusterRoleBinding")
        {
            if let Some(policy) = cluster_owned.get(&object_key(object))
                && policy.workload_key != object_key(object)
                && applier
                    .record
                    .digests_for_object(&policy.workload_key)
                    .is_none()
                && applier
                    .is_orphaned_binding(object, &policy.workload_key)
                    .await?
            {
                applier
                    .deleted_workloads
                    .insert(policy.workload_key.clone());
            }
        }
        Ok(applier)
    }

    /// Whether the add-on's ClusterRoleBinding was created by another tool, such as kubeadm, and
    /// its workload no longer exists.
    async fn is_orphaned_binding(
        &mut self,
        binding: &Value,
        workload_key: &str,
    ) -> Result<bool, KubeError> {
        let path = self.resources.object_path(&self.client, binding).await?;
        match self.client.get::<ObjectOwnership>(&path).await {
            Ok(binding) if !binding.is_managed_by_agent() => {}
            Ok(_) | Err(KubeError::Refused { code: 404, .. }) => return Ok(false),
            Err(why) => return Err(why),
        }
        let mut objects = self.objects.iter();
        let Some(workload) = objects.find(|item| object_key(item) == workload_key) else {
            return Ok(false);
        };
        // kubeadm deploys CoreDNS as a Deployment.
        for kind in ["DaemonSet", "Deployment"] {
            let mut workload = workload.clone();
            workload["kind"] = kind.into();
            let path = self.resources.object_path(&self.client, &workload).await?;
            if self.exists(&path).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Applies one object, unless it should be left alone. Returns the entry to store in the
    /// record, or `None` to leave the record unchanged.
    pub async fn apply_object_unless_exempt(
        &mut self,
        object: &Value,
    ) -> Result<Option<AppliedDigests>, KubeError> {
        let path = self.resources.object_path(&self.client, object).await?;
        let key = object_key(object);
        let digests = self
            .cluster_owned
            .get(&key)
            .map(|policy| policy.applied_digests(object));
        if self
            .cluster_owned
            .get(&key)
            .is_some_and(|policy| self.deleted_workloads.contains(&policy.workload_key))
        {
            return Ok(digests);
        }
        // Leave a newer release's object alone, unless the config's settings for it have changed.
        let settings_of =
            |item: Option<&AppliedDigests>| item.map(|item| item.config_digest.clone());
        if self.cluster_is_newer
            && settings_of(digests.as_ref()) == settings_of(self.record.digests_for_object(&key))
            && self.exists(&path).await?
        {
            return Ok(None);
        }
        let existing = match (
            self.record.digests_for_object(&key),
            self.cluster_owned.get(&key),
        ) {
            (Some(_), Some(policy)) => (
                self.exists(&path).await?,
                self.workload_not_deleted(&policy.workload_key).await?,
            ),
            _ => (false, true),
        };
        let ApplyDecision::Apply { force } = decide_apply(
            object,
            digests.as_ref(),
            self.record.digests_for_object(&key),
            existing,
        ) else {
            return Ok(None);
        };
        let mut object = Cow::Borrowed(object);
        let settings_digest = |item: &AppliedDigests| item.config_digest.clone();
        if existing.0
            && self.record.digests_for_object(&key).map(settings_digest)
                == digests.as_ref().map(settings_digest)
        {
            self.keep_replicas(&path, &mut object).await?;
        }
        let path = format!("{path}?fieldManager={FIELD_MANAGER}&force={force}");
        match self.client.patch(&path, PatchType::Apply, &object).await {
            Err(KubeError::Refused { code: 409, .. }) if !force => {
                let object = format_kind_and_name(&object);
                tracing::info!(
                    "did not apply the Kubernetes object {object}: another field manager owns conflicting fields"
                );
            }
            done => done?,
        }
        Ok(digests)
    }

    /// Keeps the existing replica count, which a user or an autoscaler may have changed.
    async fn keep_replicas(
        &self,
        path: &str,
        object: &mut Cow<'_, Value>,
    ) -> Result<(), KubeError> {
        if object["spec"]["replicas"].is_number() {
            let existing = self.client.get::<Value>(path).await?;
            object.to_mut()["spec"]["replicas"] = existing["spec"]["replicas"].clone();
        }
        Ok(())
    }

    /// Whether the workload with this key exists, or has never been applied.
    async fn workload_not_deleted(&mut self, key: &str) -> Result<bool, KubeError> {
        let was_applied = self.record.digests_for_object(key).is_some();
        let mut objects = self.objects.iter();
        match objects.find(|item| was_applied && object_key(item) == key) {
            Some(object) => {
                let path = self.resources.object_path(&self.client, object).await?;
                self.exists(&path).await
            }
            None => Ok(true),
        }
    }

    async fn exists(&self, path: &str) -> Result<bool, KubeError> {
        match self.client.check_get_succeeds(path).await {
            Err(KubeError::Refused { code: 404, .. }) => Ok(false),
            response => response.map(|()| true),
        }
    }
}
