//! Decides for each object from the config whether to apply it, and applies it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use machine_plan::action::object_name;
use machine_plan::render::{Applied, Fate, Kept, fate, object_key};
use serde_json::Value;

use super::applied::{MANAGER, OwnedObject};
use super::remembered::Remembered;
use super::resource::Resources;
use super::{Error, KubeClient, Patch};

/// Applies the config's objects, taking into account the cluster's record of what was applied
/// before.
pub struct Wanted<'a> {
    client: KubeClient,
    resources: Resources,
    objects: &'a [Value],
    kept: &'a BTreeMap<String, Kept>,
    before: Remembered,
    /// Whether the objects in the cluster come from a newer release than this machine's.
    newer: bool,
    /// The keys of add-on workloads that users deleted before the first `machined` node joined the
    /// cluster.
    gone: BTreeSet<String>,
}

impl<'a> Wanted<'a> {
    pub async fn new(
        client: KubeClient,
        objects: &'a [Value],
        kept: &'a BTreeMap<String, Kept>,
        before: Remembered,
        newer: bool,
    ) -> Result<Self, Error> {
        let mut wanted = Self {
            client,
            resources: Resources::default(),
            objects,
            kept,
            before,
            newer,
            gone: BTreeSet::new(),
        };
        for object in objects
            .iter()
            .filter(|one| one["kind"] == "ClusterRoleBinding")
        {
            if let Some(wish) = kept.get(&object_key(object))
                && wish.serves != object_key(object)
                && wanted.before.get(&wish.serves).is_none()
                && wanted.is_left_of_another(object, &wish.serves).await?
            {
                wanted.gone.insert(wish.serves.clone());
            }
        }
        Ok(wanted)
    }

    /// Whether the add-on's ClusterRoleBinding was created by another tool, such as kubeadm, and
    /// its workload no longer exists.
    async fn is_left_of_another(&mut self, access: &Value, serves: &str) -> Result<bool, Error> {
        let path = self.resources.path(&self.client, access).await?;
        match self.client.get::<OwnedObject>(&path).await {
            Ok(access) if !access.is_ours() => {}
            Ok(_) | Err(Error::Refused { code: 404, .. }) => return Ok(false),
            Err(why) => return Err(why),
        }
        let mut objects = self.objects.iter();
        let Some(workload) = objects.find(|one| object_key(one) == serves) else {
            return Ok(false);
        };
        // kubeadm deploys CoreDNS as a Deployment.
        for kind in ["DaemonSet", "Deployment"] {
            let mut workload = workload.clone();
            workload["kind"] = kind.into();
            let path = self.resources.path(&self.client, &workload).await?;
            if self.there(&path).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Applies one object, unless it should be left alone. Returns the entry to store in the
    /// record, or `None` to leave the record unchanged.
    pub async fn apply(&mut self, object: &Value) -> Result<Option<Applied>, Error> {
        let path = self.resources.path(&self.client, object).await?;
        let key = object_key(object);
        let now = self.kept.get(&key).map(|wish| wish.applied(object));
        if self
            .kept
            .get(&key)
            .is_some_and(|wish| self.gone.contains(&wish.serves))
        {
            return Ok(now);
        }
        // Leave a newer release's object alone, unless the config's settings for it have changed.
        let word = |one: Option<&Applied>| one.map(|one| one.said.clone());
        if self.newer
            && word(now.as_ref()) == word(self.before.get(&key))
            && self.there(&path).await?
        {
            return Ok(None);
        }
        let there = match (self.before.get(&key), self.kept.get(&key)) {
            (Some(_), Some(wish)) => (
                self.there(&path).await?,
                self.is_served(&wish.serves).await?,
            ),
            _ => (false, true),
        };
        let Fate::Apply { force } = fate(object, now.as_ref(), self.before.get(&key), there) else {
            return Ok(None);
        };
        let mut object = Cow::Borrowed(object);
        let said = |one: &Applied| one.said.clone();
        if there.0 && self.before.get(&key).map(said) == now.as_ref().map(said) {
            self.keep_replicas(&path, &mut object).await?;
        }
        let path = format!("{path}?fieldManager={MANAGER}&force={force}");
        match self.client.patch(&path, Patch::Apply, &object).await {
            Err(Error::Refused { code: 409, .. }) if !force => {
                let object = object_name(&object);
                tracing::info!("did not apply {object}: another field manager owns conflicting fields");
            }
            done => done?,
        }
        Ok(now)
    }

    /// Keeps the existing replica count, which a user or an autoscaler may have changed.
    async fn keep_replicas(&self, path: &str, object: &mut Cow<'_, Value>) -> Result<(), Error> {
        if object["spec"]["replicas"].is_number() {
            let there = self.client.get::<Value>(path).await?;
            object.to_mut()["spec"]["replicas"] = there["spec"]["replicas"].clone();
        }
        Ok(())
    }

    /// Whether the workload with this key exists, or has never been applied.
    async fn is_served(&mut self, key: &str) -> Result<bool, Error> {
        let known = self.before.get(key).is_some();
        let mut objects = self.objects.iter();
        match objects.find(|one| known && object_key(one) == key) {
            Some(object) => {
                let path = self.resources.path(&self.client, object).await?;
                self.there(&path).await
            }
            None => Ok(true),
        }
    }

    async fn there(&self, path: &str) -> Result<bool, Error> {
        match self.client.check(path).await {
            Err(Error::Refused { code: 404, .. }) => Ok(false),
            answer => answer.map(|()| true),
        }
    }
}
