//! Watches and approves kubelets' certificate signing requests (CSRs) for serving certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use data_encoding::BASE64;
use futures_util::{Stream, StreamExt, stream};
use machine_plan::action::Action;
use machine_plan::observed::Probe;
use machine_plan::serving::{SIGNER, ServingRequest};
use serde::Deserialize;
use serde_json::{Value, json};

use super::objects::{List, Metadata, ObjectCondition};
use super::watched::Watched;
use super::{ClusterAccess, Error, Kube, KubeClient, Patch, escaped};
use crate::NodeError;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

/// The maximum length of a base64-encoded request. No kubelet's request is this long, and a longer
/// one is not parsed.
const LONGEST: usize = 16 * 1024;

/// A CertificateSigningRequest, with only the fields that the agent reads.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Csr {
    metadata: Metadata,
    spec: Spec,
    status: RequestStatus,
}

/// The `spec` of a CSR. The API server itself fills in the requester's username and groups.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    signer_name: String,
    request: String,
    usages: Vec<String>,
    username: String,
    groups: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RequestStatus {
    conditions: Vec<ObjectCondition>,
    certificate: Option<String>,
}

impl Csr {
    /// Whether this is a kubelet serving CSR that has not been approved, denied, failed or issued.
    fn is_open(&self) -> bool {
        let decides =
            |c: &ObjectCondition| matches!(c.kind.as_str(), "Approved" | "Denied" | "Failed");
        self.spec.signer_name == SIGNER
            && self.status.certificate.is_none()
            && !self.status.conditions.iter().any(decides)
    }

    /// Converts the CSR to the form that the planner evaluates.
    fn seen(self) -> ServingRequest {
        let spec = self.spec;
        let made = self.metadata.creation_timestamp.unwrap_or_default();
        ServingRequest {
            name: self.metadata.name,
            uid: self.metadata.uid,
            username: spec.username,
            groups: spec.groups,
            usages: spec.usages,
            asks: asked(&spec.request).map_or_else(Probe::Unreadable, Probe::Seen),
            made: made.parse().map_or(0, jiff::Timestamp::as_second),
        }
    }
}

fn asked(request: &str) -> Result<machine_pki::RequestFacts, String> {
    if request.len() > LONGEST {
        return Err(format!("the request is longer than {LONGEST} bytes"));
    }
    let pem = BASE64.decode(request.as_bytes()).ok();
    let pem = pem.and_then(|pem| String::from_utf8(pem).ok());
    let pem = pem.ok_or("the request is not base64-encoded text")?;
    machine_pki::inspect_request(&pem).map_err(|e| e.to_string())
}

/// The reasons that were reported for not approving CSRs, by requester.
type ServingRemarks = BTreeMap<String, BTreeSet<String>>;

/// Remembers which reasons for not approving a CSR this run of the agent has already reported.
#[derive(Default)]
pub struct SaidRemarks(Mutex<ServingRemarks>);

impl SaidRemarks {
    /// Records that `why` was reported about a CSR from `requester`.
    pub fn note(&self, whom: &str, why: &str) {
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        told.entry(whom.to_owned())
            .or_default()
            .insert(why.to_owned());
    }

    /// Returns all reported reasons, after dropping those of requesters that have no pending CSR.
    pub fn of(&self, open: &Probe<Arc<[ServingRequest]>>) -> ServingRemarks {
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Probe::Seen(open) = open
            && !told.is_empty()
        {
            let whose: BTreeSet<_> = open.iter().map(ServingRequest::whom).collect();
            told.retain(|whom, _| whose.contains(whom));
        }
        told.clone()
    }
}

impl Kube {
    /// Returns the pending serving CSRs from the watch cache, or `Absent` while no watch is
    /// running, and the reasons already reported about them.
    pub fn serving(&self) -> (Probe<Arc<[ServingRequest]>>, ServingRemarks) {
        let open = self.serving.all().map_or(Probe::Absent, Probe::Seen);
        let told = self.told.of(&open);
        (open, told)
    }

    /// Watches serving CSRs and yields an item for each change, until the connection closes. The
    /// first item signals that the watch has started.
    pub async fn serving_changes(
        &self,
        access: &ClusterAccess,
    ) -> Result<impl Stream<Item = ()> + use<>, String> {
        let client = self.client(access)?;
        let changes = changes(&client, &self.serving).await;
        changes.map_err(|e| e.to_string())
    }

    /// Carries out the planner's decision on a CSR: approves it, or records that the reason for not
    /// approving it was reported.
    pub async fn decide(&self, access: &ClusterAccess, action: &Action) -> Result<(), NodeError> {
        match action {
            Action::ApproveServing { name, uid, node } => {
                let fail = |why: String| NodeError::Kube {
                    operation: "approve",
                    object: action.object(),
                    why,
                };
                let client = self.client(access).map_err(fail)?;
                let done = approve(&client, name, uid, node).await;
                // Remove the CSR from the cache now, so that it does not look pending until the
                // watch event arrives.
                if done.map_err(|e| fail(e.to_string()))? {
                    self.serving.gone(name);
                }
            }
            Action::TellServing { whom, why, .. } => self.told.note(whom, why),
            _ => {}
        }
        Ok(())
    }
}

async fn changes(
    client: &KubeClient,
    known: &Watched<ServingRequest>,
) -> Result<impl Stream<Item = ()> + use<>, Error> {
    let of = escaped(&format!("spec.signerName={SIGNER}"));
    let path = format!("{REQUESTS}?fieldSelector={of}");
    // List from the API server's cache, which is recent enough and puts no load on etcd.
    let cached = format!("{path}&resourceVersion=0");
    let listed = client.get::<List<Csr>>(&cached).await?;
    let events = client.watch::<Csr>(&path, listed.version()).await?;
    let open = listed.items().into_iter().filter(Csr::is_open);
    let going = known.begin(open.map(Csr::seen));
    let news = events.filter_map(move |event| {
        let csr = event.object;
        let news = match event.kind.as_str() {
            "ADDED" | "MODIFIED" if csr.is_open() => going.seen(csr.seen()),
            "ADDED" | "MODIFIED" | "DELETED" => going.gone(&csr.metadata.name),
            _ => false,
        };
        std::future::ready(news.then_some(()))
    });
    Ok(stream::once(std::future::ready(())).chain(news))
}

/// Approves a CSR and returns whether it is done with: approved, otherwise decided or deleted.
/// Returns `false` after a conflict, so that it is evaluated again.
async fn approve(client: &KubeClient, name: &str, uid: &str, node: &str) -> Result<bool, Error> {
    match approved(client, name, uid, node).await {
        Err(Error::Refused { code: 409, .. }) => Ok(false),
        Err(Error::Refused { code: 404, .. }) => Ok(true),
        done => done,
    }
}

async fn approved(client: &KubeClient, name: &str, uid: &str, node: &str) -> Result<bool, Error> {
    let path = format!("{REQUESTS}/{}", escaped(name));
    let whole = client.get::<Value>(&path).await?;
    let csr = Csr::deserialize(&whole).map_err(|e| Error::Unreadable(e.to_string()))?;
    // A CSR that was recreated under the same name has not been evaluated yet.
    if csr.metadata.uid != uid {
        return Ok(false);
    }
    if !csr.is_open() {
        return Ok(true);
    }
    let mut conditions = match &whole["status"]["conditions"] {
        Value::Array(conditions) => conditions.clone(),
        _ => Vec::new(),
    };
    conditions.push(json!({
        "type": "Approved",
        "status": "True",
        "reason": "NodeServing",
        "message": format!("its names and addresses are those of node {node}"),
    }));
    // With the resource version, a concurrent change or a recreated object causes a conflict.
    let patch = json!({
        "metadata": { "resourceVersion": csr.metadata.resource_version },
        "status": { "conditions": conditions },
    });
    let path = format!("{path}/approval");
    client.patch(&path, Patch::Merge, &patch).await?;
    Ok(true)
}

#[cfg(test)]
mod tests;
