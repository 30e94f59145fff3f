//! Applies objects in a cluster that kubeadm or Talos created: only the missing objects during the
//! takeover, and all objects, in place of the old add-ons, at its end.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use machine_plan::formats::os_version::OsVersion;
use machine_plan::health::probe::Probe;
use machine_plan::render::{
    Adoption, KEEP_WORKER_LABEL, OldDnsDecision, UserEditableObject, decide_adoption,
    decide_old_dns, format_kind_and_name, object_key, old_nodes_hint, takeover_marker,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::applied::{FIELD_MANAGER, OTHER_MANAGER_ANNOTATIONS, kube_error};
use super::applied_record::AppliedObjectsRecord;
use super::resource::DiscoveryCache;
use super::{
    ClusterAccess, KubeApi, KubeClient, KubeError, NODES_PATH, NodeError, NodeObject, ObjectList,
    PatchType,
};

/// Limits one reconcile pass's wait for the first new CoreDNS pod. Later passes continue the wait.
const DNS_WAIT: Duration = Duration::from_secs(20);
const DNS_POLL_INTERVAL: Duration = Duration::from_secs(1);

const CONTROL_PLANES_PATH: &str =
    "/api/v1/nodes?labelSelector=node-role.kubernetes.io%2Fcontrol-plane";
const SYSTEM_SERVICES_PATH: &str = "/api/v1/namespaces/kube-system/services";

impl KubeApi {
    /// Returns the name of a control plane that runs another OS, according to the first of the
    /// `servers` that lists the Nodes.
    pub(crate) async fn find_old_control_plane(servers: Vec<ClusterAccess>) -> Probe<String> {
        let mut requests = FuturesUnordered::new();
        for access in servers {
            requests.push(async move {
                let client = Self::default().client(&access)?;
                list_old_nodes(&client, CONTROL_PLANES_PATH).await
            });
        }
        let mut last_error = KubeError::NoResponse;
        while let Some(response) = requests.next().await {
            match response {
                Ok(names) => return names.into_iter().next().map_or(Probe::Absent, Probe::Seen),
                Err(error) => last_error = error,
            }
        }
        Probe::Unreadable(last_error.to_string())
    }

    /// Creates those of the objects that do not exist. If an object is rejected, the rest are still
    /// created and the first error is returned.
    pub async fn create_missing_objects(
        &self,
        access: &ClusterAccess,
        objects: &[Value],
    ) -> Result<(), NodeError> {
        let mut cluster = ObjectClient::new(self, access)?;
        let mut first_error = Ok(());
        for object in objects {
            let Err(why) = cluster.create_if_missing(object).await else {
                continue;
            };
            first_error = first_error.and(Err(NodeError::Apply {
                object: format_kind_and_name(object),
                why: why.to_string(),
            }));
            if !why.is_specific_to_object() {
                break;
            }
        }
        first_error
    }

    /// Applies the objects like [`KubeApi::server_side_apply_objects`]. If the cluster has an
    /// unfinished takeover, the built-in `addons` also replace the old add-ons. Changes nothing
    /// while old machines still depend on those add-ons.
    pub async fn apply_and_finish_takeover(
        &self,
        access: &ClusterAccess,
        objects: &[Value],
        cluster_owned: &BTreeMap<String, UserEditableObject>,
        addons: &[Value],
        release: Option<OsVersion>,
    ) -> Result<(), NodeError> {
        let mut cluster = ObjectClient::new(self, access)?;
        let marker = cluster.read(&takeover_marker()).await?;
        let old_nodes = cluster.find_old_nodes(marker.is_some()).await;
        let old_nodes = old_nodes.map_err(|why| apply_error(why.to_string()))?;
        if let Some(name) = old_nodes.first() {
            return Err(apply_error(format!(
                "Node {name} does not run machined and needs the existing add-ons; to keep a \
                 worker, give its Node the label {KEEP_WORKER_LABEL}=true; {}",
                old_nodes_hint(&old_nodes)
            )));
        }
        let Some(marker) = marker else {
            return self
                .server_side_apply_objects(access, objects, cluster_owned, release)
                .await;
        };
        // A user's manifest can replace a built-in object.
        let mut addons = addons.to_vec();
        addons.retain(|object| objects.contains(object));
        let mut objects = objects.to_vec();
        for workload in &mut objects {
            if workload["apiVersion"] == "apps/v1" && addons.contains(workload) {
                Box::pin(cluster.adopt_addon(workload, &addons, cluster_owned)).await?;
            }
        }
        self.server_side_apply_objects(access, &objects, cluster_owned, release)
            .await?;
        Box::pin(cluster.delete_old_dns(&addons)).await?;
        cluster.delete(&marker).await
    }
}

async fn list_old_nodes(client: &KubeClient, path: &str) -> Result<Vec<String>, KubeError> {
    let nodes = client.get::<ObjectList<NodeObject>>(path).await?.items();
    Ok(nodes
        .iter()
        .filter(|node| node.to_kept_worker().is_none())
        .map(NodeObject::to_observed_peer)
        .filter(|node| node.runs_other_os)
        .map(|node| node.name)
        .collect())
}

fn apply_error(why: String) -> NodeError {
    NodeError::Kube {
        operation: "apply",
        object: "the cluster's objects".to_owned(),
        why,
    }
}

fn as_deployment(workload: &Value) -> Value {
    let mut deployment = workload.clone();
    deployment["kind"] = "Deployment".into();
    deployment
}

/// An object as it was read from the API server.
struct LiveObject {
    path: String,
    value: Value,
}

/// Reads and changes objects of any kind.
struct ObjectClient {
    client: KubeClient,
    resources: DiscoveryCache,
}

impl ObjectClient {
    fn new(kube: &KubeApi, access: &ClusterAccess) -> Result<Self, NodeError> {
        Ok(Self {
            client: kube
                .client(access)
                .map_err(|why| apply_error(why.to_string()))?,
            resources: DiscoveryCache::default(),
        })
    }

    async fn create_if_missing(&mut self, object: &Value) -> Result<(), KubeError> {
        let path = self.resources.object_path(&self.client, object).await?;
        match self.client.check_get_succeeds(&path).await {
            Err(KubeError::Refused { code: 404, .. }) => {}
            exists => return exists,
        }
        let path = format!("{path}?fieldManager={FIELD_MANAGER}&force=false");
        self.client.patch(&path, PatchType::Apply, object).await
    }

    /// Returns the names of the Nodes that depend on another tool's add-ons. Outside a takeover, these
    /// can only be control planes of a cluster in which no agent has applied objects yet.
    async fn find_old_nodes(&self, in_takeover: bool) -> Result<Vec<String>, KubeError> {
        if in_takeover {
            list_old_nodes(&self.client, NODES_PATH).await
        } else if AppliedObjectsRecord::read(&self.client).await?.is_empty() {
            list_old_nodes(&self.client, CONTROL_PLANES_PATH).await
        } else {
            Ok(Vec::new())
        }
    }

    /// Takes over the existing objects of the add-on that `workload` runs, and copies the existing
    /// replica count to `workload`.
    ///
    /// `ObjectApplier` treats another tool's ClusterRoleBinding without a workload as an add-on that
    /// the user deleted. The binding is therefore adopted only if the workload exists, and before
    /// the workload may be deleted for its recreation.
    async fn adopt_addon(
        &mut self,
        workload: &mut Value,
        addons: &[Value],
        cluster_owned: &BTreeMap<String, UserEditableObject>,
    ) -> Result<(), NodeError> {
        let mut old = self.read(workload).await?;
        if old.is_none() {
            old = self.read(&as_deployment(workload)).await?;
        }
        let Some(old) = old else {
            return Ok(());
        };
        if let Some(replicas) = workload.pointer_mut("/spec/replicas") {
            replicas.clone_from(&old.value["spec"]["replicas"]);
        }
        let key = object_key(workload);
        for object in addons {
            let policy = cluster_owned.get(&object_key(object));
            if policy.is_some_and(|policy| policy.workload_key == key) {
                self.adopt(object).await?;
            }
        }
        Ok(())
    }

    async fn adopt(&mut self, wanted: &Value) -> Result<(), NodeError> {
        let Some(live) = self.read(wanted).await? else {
            return Ok(());
        };
        match decide_adoption(wanted, &live.value, FIELD_MANAGER) {
            Adoption::Keep => Ok(()),
            Adoption::Recreate => self.delete(&live).await,
            Adoption::TakeFields(mut patch) => {
                for annotation in OTHER_MANAGER_ANNOTATIONS {
                    patch["metadata"]["annotations"][annotation] = Value::Null;
                }
                let patched = self
                    .client
                    .patch(&live.path, PatchType::Merge, &patch)
                    .await;
                patched.map_err(|why| kube_error("take over", wanted)(why.to_string()))
            }
        }
    }

    /// Deletes the old CoreDNS Deployment once the DaemonSet in `addons` can replace it.
    async fn delete_old_dns(&mut self, addons: &[Value]) -> Result<(), NodeError> {
        let (Some(daemon_set), Some(service)) = (
            find_object(addons, "DaemonSet kube-system/coredns"),
            find_object(addons, "Service kube-system/kube-dns"),
        ) else {
            return Ok(());
        };
        let deployment = as_deployment(daemon_set);
        let deadline = Instant::now() + DNS_WAIT;
        while Instant::now() < deadline {
            let old = self.read(&deployment).await?;
            let new = self.read(daemon_set).await?;
            let (Some(old), Some(new)) = (old, new) else {
                return Ok(());
            };
            let services = self
                .client
                .get::<ObjectList<Value>>(SYSTEM_SERVICES_PATH)
                .await;
            let services = services.map_err(|why| kube_error("read", service)(why.to_string()))?;
            match decide_old_dns(&old.value, &new.value, &services.items()) {
                OldDnsDecision::Delete => return self.delete(&old).await,
                OldDnsDecision::Wait => tokio::time::sleep(DNS_POLL_INTERVAL).await,
                OldDnsDecision::Keep => {
                    tracing::warn!(
                        "kept the old CoreDNS Deployment, because a DNS Service in kube-system \
                         does not select the new pods; set the Service's selector to \
                         k8s-app=kube-dns, then delete the Deployment"
                    );
                    return Ok(());
                }
            }
        }
        let why = "no pod of the new CoreDNS DaemonSet is available yet; if this persists, check \
                   that the Corefile works: kubectl -n kube-system logs daemonset/coredns";
        Err(kube_error("remove the old", &deployment)(why.to_owned()))
    }

    async fn read(&mut self, object: &Value) -> Result<Option<LiveObject>, NodeError> {
        let fail = kube_error("read", object);
        let path = self.resources.object_path(&self.client, object).await;
        let path = path.map_err(|why| fail(why.to_string()))?;
        let response = self.client.get::<Value>(&path).await;
        match response {
            Ok(value) => Ok(Some(LiveObject { path, value })),
            Err(KubeError::Refused { code: 404, .. }) => Ok(None),
            Err(why) => Err(fail(why.to_string())),
        }
    }

    /// Deletes the object, unless another control plane has already deleted or recreated it.
    async fn delete(&self, live: &LiveObject) -> Result<(), NodeError> {
        let options = json!({ "preconditions": { "uid": live.value["metadata"]["uid"] } });
        match self.client.delete_with_options(&live.path, &options).await {
            Ok(())
            | Err(KubeError::Refused {
                code: 404 | 409, ..
            }) => Ok(()),
            Err(why) => Err(kube_error("remove", &live.value)(why.to_string())),
        }
    }
}

fn find_object<'a>(objects: &'a [Value], kind_and_name: &str) -> Option<&'a Value> {
    objects
        .iter()
        .find(|object| format_kind_and_name(object) == kind_and_name)
}
