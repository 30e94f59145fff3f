//! Queries the minor versions that components are running, and runs the preflight checks for a
//! Kubernetes minor version upgrade.

use std::time::Duration;

use machine_config::removed_apis;
use machine_plan::formats::minor_version::parse_minor_version;
use machine_plan::reconcile::desired::DesiredState;
use machine_plan::reconcile::observed::ObservedState;
use machine_plan::render::LEADER_ELECTED_COMPONENTS;
use machine_plan::upgrade::minor_versions::{VersionedComponent, skew};
use serde_json::Value;

use crate::Node;
use crate::kube::{ClusterAccess, KubeClient, KubeError};
use crate::kube::{endpoint, pods, retire};
use crate::ledger::ConfigEntry;
use crate::upgrade::rollout::cluster;

const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// How many objects of a removed API are named in a message.
const MAX_LISTED_OBJECTS: usize = 5;

pub(crate) async fn query_api_server_minor(client: &KubeClient) -> Option<u16> {
    fetch_minor_version(client).await.ok()?
}

async fn fetch_minor_version(client: &KubeClient) -> Result<Option<u16>, KubeError> {
    let response = tokio::time::timeout(VERSION_TIMEOUT, client.get::<Value>("/version")).await;
    let response = response.map_err(|_| KubeError::Timeout(VERSION_TIMEOUT.as_secs()))??;
    Ok(response["gitVersion"]
        .as_str()
        .and_then(parse_minor_version))
}

impl Node {
    /// Returns the minor version of the API server at the cluster's endpoint. If the API server refuses
    /// anonymous requests, the request is repeated with this machine's certificate.
    pub async fn endpoint_api_server_minor(&self, entry: &ConfigEntry) -> Option<u16> {
        let config = &entry.bundle.config;
        let anonymous = endpoint::anonymous_client(config, entry.bundle.secrets.as_ref()?)?;
        match fetch_minor_version(&anonymous).await {
            Err(KubeError::Refused { .. }) => {
                let access = if config.role().is_control_plane() {
                    ClusterAccess::admin_via_cluster_endpoint(config)
                } else {
                    self.default_cluster_access(entry)
                };
                query_api_server_minor(&self.endpoint.client(&access).ok()?).await
            }
            response => response.ok()?,
        }
    }

    pub(crate) async fn api_server_minor(&self, entry: &ConfigEntry) -> Option<u16> {
        query_api_server_minor(&self.kube.client(&self.default_cluster_access(entry)).ok()?).await
    }

    /// Returns the minor version that a component is running, if it responds. The controllers do
    /// not report a version, so that of their manifests is used once their pods have started and
    /// listen; kubelet stops the previous pod first.
    pub async fn running_component_minor(
        &self,
        entry: &ConfigEntry,
        component: VersionedComponent,
        desired: &DesiredState,
        observed: &ObservedState,
    ) -> Option<u16> {
        match component {
            VersionedComponent::Etcd => {
                let own = observed.etcd.own_member_id(&desired.etcd.peer_url)?;
                parse_minor_version(&observed.etcd.told.get(&own)?.version)
            }
            VersionedComponent::ApiServer => self.api_server_minor(entry).await,
            VersionedComponent::Controllers => {
                for ((name, port), manifest) in LEADER_ELECTED_COMPONENTS
                    .into_iter()
                    .zip(&desired.controllers)
                {
                    if !pods::has_static_pod_started_from_manifest(
                        desired.pod_logs_dir(),
                        name,
                        &desired.hostname,
                        manifest,
                    ) || !retire::may_be_listening_on_localhost(port).await
                    {
                        return None;
                    }
                }
                desired.component_minor_version(component)
            }
            VersionedComponent::Kubelet => {
                parse_minor_version(&observed.kube.node.seen()?.kubelet_version)
            }
        }
    }

    /// Returns the reasons why the API servers cannot be upgraded from minor version `from` to
    /// `to`: kubelets that would be too old, and objects of removed APIs that would be lost.
    pub async fn api_server_upgrade_blockers(
        &self,
        entry: &ConfigEntry,
        from: u16,
        to: u16,
    ) -> anyhow::Result<Vec<String>> {
        let client = self.kube.client(&self.default_cluster_access(entry))?;
        let mut blockers = skew::reasons_api_server_upgrade_is_blocked(
            to,
            &cluster::list_kubelet_versions(&client).await?,
        );
        for minor in from + 1..=to {
            for api in removed_apis(minor)
                .into_iter()
                .filter(|api| !api.has_other_version)
            {
                let resource = format!("{} in {}", api.resource, api.api_version);
                let list = match client
                    .get::<Value>(&format!(
                        "/apis/{}/{}?limit={MAX_LISTED_OBJECTS}",
                        api.api_version, api.resource
                    ))
                    .await
                {
                    Err(KubeError::Refused { code: 404, .. }) => continue,
                    list => list.map_err(|e| anyhow::anyhow!("cannot list {resource}: {e}"))?,
                };
                let name = |object: &Value| {
                    let parts = ["namespace", "name"]
                        .iter()
                        .filter_map(|key| object["metadata"][key].as_str());
                    parts.collect::<Vec<_>>().join("/")
                };
                let names: Vec<_> = list["items"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .map(name)
                    .collect();
                let more = if list["metadata"]["continue"]
                    .as_str()
                    .is_some_and(|token| !token.is_empty())
                {
                    " and more"
                } else {
                    ""
                };
                if !names.is_empty() {
                    blockers.push(format!(
                        "Kubernetes v1.{minor} cannot read {resource}: delete {}{more} before \
                         upgrading",
                        names.join(", ")
                    ));
                }
            }
        }
        Ok(blockers)
    }
}
