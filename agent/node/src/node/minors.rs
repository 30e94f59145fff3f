//! Queries the minor versions that components are running, and runs the preflight checks for a
//! Kubernetes minor version upgrade.

use std::time::Duration;

use machine_config::removed_apis;
use machine_plan::desired::Desired;
use machine_plan::minors::{Part, minor_of, skew};
use machine_plan::observed::Observed;
use machine_plan::render::CONTROLLERS;
use serde_json::Value;

use crate::Node;
use crate::kube::{ClusterAccess, Error, KubeClient};
use crate::kube::{endpoint, pods, retire};
use crate::ledger::Entry;
use crate::upgrade::rollout::cluster;

const ANSWERS: Duration = Duration::from_secs(5);

/// How many objects of a removed API are named in a message.
const NAMED: usize = 5;

pub(crate) async fn of_api_server(client: &KubeClient) -> Option<u16> {
    version(client).await.ok()?
}

async fn version(client: &KubeClient) -> Result<Option<u16>, Error> {
    let answer = tokio::time::timeout(ANSWERS, client.get::<Value>("/version")).await;
    let answer = answer.map_err(|_| Error::Slow(ANSWERS.as_secs()))??;
    Ok(answer["gitVersion"].as_str().and_then(minor_of))
}

impl Node {
    /// Returns the minor version of the API server at the cluster's endpoint. If the API server refuses
    /// anonymous requests, the request is repeated with this machine's certificate.
    pub async fn cluster_minor(&self, entry: &Entry) -> Option<u16> {
        let config = &entry.bundle.config;
        let anonymous = endpoint::client(config, entry.bundle.secrets.as_ref()?)?;
        match version(&anonymous).await {
            Err(Error::Refused { .. }) => {
                let access = if config.role().is_control_plane() {
                    ClusterAccess::elsewhere(config)
                } else {
                    self.access(entry)
                };
                of_api_server(&self.endpoint.client(&access).ok()?).await
            }
            answer => answer.ok()?,
        }
    }

    pub(crate) async fn api_server_minor(&self, entry: &Entry) -> Option<u16> {
        of_api_server(&self.kube.client(&self.access(entry)).ok()?).await
    }

    /// Returns the minor version that a component is running, if it responds. The controllers do
    /// not report a version, so that of their manifests is used once their pods have started and
    /// listen; kubelet stops the previous pod first.
    pub async fn answers(
        &self,
        entry: &Entry,
        part: Part,
        desired: &Desired,
        observed: &Observed,
    ) -> Option<u16> {
        match part {
            Part::Etcd => {
                let own = observed.etcd.own_id(&desired.etcd.peer_url)?;
                minor_of(&observed.etcd.told.get(&own)?.version)
            }
            Part::ApiServer => self.api_server_minor(entry).await,
            Part::Controllers => {
                for ((name, port), wanted) in CONTROLLERS.into_iter().zip(&desired.controllers) {
                    if !pods::has_begun(desired.pod_logs(), name, &desired.hostname, wanted)
                        || !retire::listens(port).await
                    {
                        return None;
                    }
                }
                desired.minor(part)
            }
            Part::Kubelet => minor_of(&observed.kube.node.seen()?.kubelet_version),
        }
    }

    /// Returns the reasons why the API servers cannot be upgraded from minor version `from` to
    /// `to`: kubelets that would be too old, and objects of removed APIs that would be lost.
    pub async fn objections(
        &self,
        entry: &Entry,
        from: u16,
        to: u16,
    ) -> Result<Vec<String>, String> {
        let client = self.kube.client(&self.access(entry))?;
        let mut found = skew::against(to, &cluster::kubelets(&client).await?);
        for minor in from + 1..=to {
            for api in removed_apis(minor).into_iter().filter(|api| !api.lives_on) {
                let what = format!("{} in {}", api.resource, api.api_version);
                let list = match client
                    .get::<Value>(&format!(
                        "/apis/{}/{}?limit={NAMED}",
                        api.api_version, api.resource
                    ))
                    .await
                {
                    Err(Error::Refused { code: 404, .. }) => continue,
                    list => list.map_err(|e| format!("cannot list {what}: {e}"))?,
                };
                let name = |object: &Value| {
                    let words = ["namespace", "name"]
                        .iter()
                        .filter_map(|key| object["metadata"][key].as_str());
                    words.collect::<Vec<_>>().join("/")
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
                    found.push(format!(
                        "Kubernetes v1.{minor} cannot read {what}: delete {}{more}",
                        names.join(", ")
                    ));
                }
            }
        }
        Ok(found)
    }
}
