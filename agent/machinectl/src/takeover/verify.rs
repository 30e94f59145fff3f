//! Tests that a new API server and the other API servers read each other's Secrets and accept each
//! other's tokens. The result is stored on the Node last, so an interrupted test runs again.

use std::time::Duration;

use data_encoding::BASE64;
use machine_cluster::kube_objects::{is_machined_node, text};
use machine_pki::Secret;
use serde_json::json;

use super::live::{self, KubeClient, VERIFIED_ANNOTATION};
use super::steps::TakeoverSteps;
use super::survey::observe::{parse_node, query_api_server};
use crate::failure::Failure;
use crate::wait::{PollOutcome, ProgressPrinter};

const TEST_OBJECT: &str = "machined-takeover-check";
const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const ACCOUNTS: &str = "/api/v1/namespaces/kube-system/serviceaccounts";

/// The time limit for repeating a failed test. The Node may not be registered yet.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl TakeoverSteps<'_> {
    pub(crate) async fn verify(&self, name: &str, timeout: Duration) -> Result<(), Failure> {
        let takeover = self.takeover;
        let kube = live::connect_kube(self.file, &takeover.settings.config).await?;
        let others = takeover
            .nodes()
            .filter(|node| node.is_old || node.is_verified)
            .filter_map(|node| node.ready_api_server())
            .map(|server| kube.at(&server.url))
            .collect::<Result<Vec<_>, _>>()?;
        if others.is_empty() && takeover.old_nodes().any(|node| node.summary.control_plane) {
            return Err(Failure::unreachable(format!(
                "cannot verify {name}: no old API server is ready"
            ))
            .with_next_step("start an old control plane, and run machinectl apply again"));
        }
        let attempt = async || match Box::pin(verify(&kube, name, &others)).await {
            Ok(()) => PollOutcome::Finished(Ok(())),
            Err(failure) => PollOutcome::Pending {
                states: vec![(
                    "takeover".to_owned(),
                    format!("retrying: {}", failure.message),
                )],
                on_timeout: Err(failure),
            },
        };
        let timeout = VERIFY_TIMEOUT.min(timeout);
        let result = ProgressPrinter::new(name)
            .poll_until_finished(
                "the test of Secrets and tokens",
                RETRY_DELAY,
                timeout,
                attempt,
            )
            .await;
        let Err(failure) = result else {
            return Ok(());
        };
        // The account has no permissions, so a failure to delete it must not hide the test's error.
        let _ = kube.delete(&format!("{ACCOUNTS}/{TEST_OBJECT}")).await;
        Err(Failure::failed(format!(
            "{name} has joined, but failed the test of Secrets and tokens: {}",
            failure.message
        ))
        .with_next_step(format!(
            "keep {name} out of the load balancer and retire no machine; compare \
             importedEncryption and the service account flags with the old control planes and \
             apply again, or undo the join with state: removed"
        )))
    }
}

async fn verify(kube: &KubeClient, name: &str, others: &[KubeClient]) -> Result<(), Failure> {
    let node_path = format!("/api/v1/nodes/{name}");
    let node = kube.get(&node_path).await?.filter(is_machined_node);
    let node = parse_node(
        &node.ok_or_else(|| Failure::failed(format!("the Node {name} is not registered")))?,
    );
    let new = kube.at(&query_api_server(kube, &node).await?.url)?;
    // An interrupted run may have left a Secret that only its writer can read and delete. If no
    // server deletes that Secret, creating it fails below.
    for server in others.iter().chain([&new]) {
        let _ = server.delete(&format!("{SECRETS}/{TEST_OBJECT}")).await;
    }
    let account = format!("{ACCOUNTS}/{TEST_OBJECT}");
    if kube.get(&account).await?.is_none() {
        kube.create(ACCOUNTS, &json!({ "metadata": { "name": TEST_OBJECT } }))
            .await?;
    }
    for other in others {
        // The old server writes first, because an unreadable Secret disrupts the reader's watches.
        for (writer, reader) in [(other, &new), (&new, other)] {
            let failed = |what: &str, failure: Failure| {
                Failure::failed(format!(
                    "passing a {what} from {} to {}: {}",
                    writer.url(),
                    reader.url(),
                    failure.message
                ))
            };
            pass_secret(writer, reader)
                .await
                .map_err(|failure| failed("Secret", failure))?;
            pass_token(writer, reader)
                .await
                .map_err(|failure| failed("token", failure))?;
        }
    }
    kube.delete(&account).await?;
    let now = jiff::Timestamp::now().to_string();
    let patch =
        json!({ "metadata": { "uid": node.uid, "annotations": { VERIFIED_ANNOTATION: now } } });
    kube.patch(&node_path, &patch).await
}

async fn pass_secret(writer: &KubeClient, reader: &KubeClient) -> Result<(), Failure> {
    let value = machine_pki::random_id().map_err(|error| Failure::failed(error.to_string()))?;
    let data = json!({ "value": BASE64.encode(value.as_bytes()) });
    writer
        .create(
            SECRETS,
            &json!({ "metadata": { "name": TEST_OBJECT }, "data": data }),
        )
        .await?;
    let path = format!("{SECRETS}/{TEST_OBJECT}");
    let read = reader.get(&path).await;
    writer.delete(&path).await?;
    match read? {
        Some(secret) if secret["data"] == data => Ok(()),
        _ => Err(Failure::failed(
            "the Secret is missing or has another value, so the servers do not share their storage",
        )),
    }
}

async fn pass_token(issuer: &KubeClient, reader: &KubeClient) -> Result<(), Failure> {
    const API_VERSION: &str = "authentication.k8s.io/v1";
    let request = json!({ "apiVersion": API_VERSION, "kind": "TokenRequest", "spec": { "expirationSeconds": 600 } });
    let issued = issuer
        .create(&format!("{ACCOUNTS}/{TEST_OBJECT}/token"), &request)
        .await?;
    let reader = reader.with_token(Secret::new(text(&issued["status"]["token"]).to_owned()))?;
    let review = json!({ "apiVersion": API_VERSION, "kind": "SelfSubjectReview" });
    let review = reader
        .create(&format!("/apis/{API_VERSION}/selfsubjectreviews"), &review)
        .await?;
    let user = text(&review["status"]["userInfo"]["username"]);
    if user.strip_prefix("system:serviceaccount:kube-system:") == Some(TEST_OBJECT) {
        Ok(())
    } else {
        Err(Failure::failed(format!(
            "the token authenticates the wrong user, {user:?}"
        )))
    }
}
