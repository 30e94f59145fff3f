//! Runs our drain and `kubectl drain` on the same scenarios, against a real API server.
//!
//! There is no kubelet and no controller manager: the test stops pods and releases budgets itself.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::super::{DEFAULT, merge};
use super::node;
use crate::kube::drain::{DrainLimits, DrainSession};
use crate::kube::{KubeClient, KubeError, PatchType};
use crate::testing::api_server::ApiServer;
use crate::testing::control_plane::ControlPlane;

/// Our drain timeout. The late budget and the slow pod both take longer.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const LATE: Duration = Duration::from_secs(6);
const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Scenario {
    TwoBudgets,
    DenyingWebhook,
    LateBudget,
    LongGracePeriod,
    Finalizer,
    BarePod,
    ToleratesCordon,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    /// The drain succeeded, and the pod was gone by then.
    Drained,
    /// kubectl failed or timed out, or our machine stays up.
    Failed,
    /// The drain succeeded although the pod still exists.
    PodLeftBehind,
}

/// Scenario, kubectl's outcome, ours, and a text that our events have to contain.
#[rustfmt::skip]
const TABLE: [(Scenario, Outcome, Outcome, &str); 7] = [
    (Scenario::TwoBudgets, Outcome::Failed, Outcome::Failed, "more than one PodDisruptionBudget"),
    (Scenario::DenyingWebhook, Outcome::Failed, Outcome::Failed, "replicas are not in sync"),
    (Scenario::LateBudget, Outcome::Drained, Outcome::Drained, "disruption budget one"),
    (Scenario::LongGracePeriod, Outcome::Drained, Outcome::Drained, "done: all pods were evicted"),
    // The documented limit is the grace period plus 30 s. kubectl would wait forever.
    (Scenario::Finalizer, Outcome::Failed, Outcome::PodLeftBehind, "pods still on the node"),
    (Scenario::BarePod, Outcome::Drained, Outcome::Drained, "pods without a controller"),
    (Scenario::ToleratesCordon, Outcome::Drained, Outcome::Drained, "done: all pods were evicted"),
];

/// One scenario for one of the two drains. `name` is the name of its node and its namespace.
struct Case<'a> {
    client: &'a KubeClient,
    scenario: Scenario,
    name: String,
}

impl<'a> Case<'a> {
    async fn create(client: &'a KubeClient, scenario: Scenario, drain: &str) -> Self {
        let name = format!("{scenario:?}-{drain}").to_lowercase();
        node(client, &name).await;
        let namespace = json!({"metadata": {"name": name}});
        client.post("/api/v1/namespaces", &namespace).await.unwrap();
        let case = Self {
            client,
            scenario,
            name,
        };
        let account = json!({"metadata": {"name": "default"}});
        client
            .post(&case.path("serviceaccounts"), &account)
            .await
            .unwrap();
        case.create_pod("db").await;
        match scenario {
            Scenario::TwoBudgets => {
                case.create_budget("one").await;
                case.create_budget("two").await;
            }
            Scenario::LateBudget => case.create_budget("one").await,
            Scenario::DenyingWebhook => case.wait_for_webhook().await,
            _ => {}
        }
        case
    }

    fn path(&self, rest: &str) -> String {
        format!("/api/v1/namespaces/{}/{rest}", self.name)
    }

    fn budgets(&self) -> String {
        format!(
            "/apis/policy/v1/namespaces/{}/poddisruptionbudgets",
            self.name
        )
    }

    async fn create_pod(&self, name: &str) {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "db", "uid": "1", "controller": true});
        let mut pod = json!({
            "metadata": {"name": name, "labels": {"app": "db"}, "ownerReferences": [owner]},
            "spec": {
                "nodeName": self.name,
                "terminationGracePeriodSeconds": 600,
                "automountServiceAccountToken": false,
                "containers": [{"name": "main", "image": "none"}],
            },
        });
        merge(
            &mut pod,
            match self.scenario {
                Scenario::Finalizer => json!({
                    "metadata": {"finalizers": ["example.com/never"]},
                    "spec": {"terminationGracePeriodSeconds": 1},
                }),
                Scenario::BarePod => json!({"metadata": {"ownerReferences": []}}),
                Scenario::ToleratesCordon => {
                    json!({"spec": {"tolerations": [{"operator": "Exists"}]}})
                }
                _ => json!({}),
            },
        );
        self.client.post(&self.path("pods"), &pod).await.unwrap();
        // Budgets protect only pods that are running and ready.
        let status = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        let path = self.path(&format!("pods/{name}/status"));
        self.client
            .patch(&path, PatchType::Merge, &status)
            .await
            .unwrap();
    }

    async fn create_budget(&self, name: &str) {
        let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": "db"}}});
        let budget = json!({"metadata": {"name": name}, "spec": spec});
        self.client.post(&self.budgets(), &budget).await.unwrap();
        let status = json!({"status": {
            "observedGeneration": 1, "disruptionsAllowed": 0, "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1,
        }});
        let path = format!("{}/{name}/status", self.budgets());
        self.client
            .patch(&path, PatchType::Merge, &status)
            .await
            .unwrap();
    }

    /// The API server learns of a new webhook with a delay.
    async fn wait_for_webhook(&self) {
        let eviction =
            json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "db"}});
        let path = self.path("pods/db/eviction?dryRun=All");
        for _ in 0..120 {
            if self.client.post(&path, &eviction).await.is_err() {
                return;
            }
            sleep(POLL).await;
        }
        panic!("the webhook was not called within a minute");
    }

    /// Returns `None` if the pod does not exist, and otherwise whether it is terminating.
    async fn terminating(&self, pod: &str) -> Option<bool> {
        match self
            .client
            .get::<Value>(&self.path(&format!("pods/{pod}")))
            .await
        {
            Err(KubeError::Refused { code: 404, .. }) => None,
            pod => Some(pod.unwrap()["metadata"]["deletionTimestamp"].is_string()),
        }
    }

    /// Acts as kubelet and the controllers would, and never returns.
    async fn simulate_cluster(&self) -> Outcome {
        if self.scenario == Scenario::LateBudget {
            sleep(LATE).await;
            self.client
                .delete(&format!("{}/one", self.budgets()))
                .await
                .unwrap();
        }
        while self.terminating("db").await == Some(false) {
            sleep(POLL).await;
        }
        match self.scenario {
            Scenario::LateBudget | Scenario::LongGracePeriod => sleep(LATE).await,
            Scenario::ToleratesCordon => self.create_pod("replacement").await,
            _ => {}
        }
        let now = json!({"gracePeriodSeconds": 0});
        self.client
            .delete_with_options(&self.path("pods/db"), &now)
            .await
            .unwrap();
        std::future::pending().await
    }

    /// Runs a drain that returns whether it succeeded.
    async fn run(&self, drain: impl Future<Output = bool>) -> Outcome {
        let outcome = async {
            match (drain.await, self.terminating("db").await) {
                (false, _) => Outcome::Failed,
                (true, None) => Outcome::Drained,
                (true, Some(_)) => Outcome::PodLeftBehind,
            }
        };
        let outcome = tokio::select! {
            outcome = outcome => outcome,
            never = self.simulate_cluster() => never,
        };
        if self.scenario == Scenario::ToleratesCordon {
            assert_eq!(
                self.terminating("replacement").await,
                Some(false),
                "{}",
                self.name
            );
        }
        outcome
    }
}

async fn our_drain(case: &Case<'_>, budget: Duration, events: &Mutex<String>) -> bool {
    let mut drain = DrainSession::new(DrainLimits {
        drain: DRAIN_TIMEOUT,
        budget,
        ..DEFAULT
    });
    let report = |event: String| events.lock().unwrap().push_str(&(event + "\n"));
    loop {
        drain
            .run_pass(&Ok(case.client.clone()), &case.name, &report)
            .await;
        if drain.status.is_finished_or_timed_out() {
            return drain.status.held.is_empty();
        }
        sleep(POLL).await;
    }
}

async fn kubectl_drain(cluster: &ControlPlane, case: &Case<'_>, timeout: Duration) -> bool {
    let mut kubectl = cluster.kubectl_command();
    kubectl
        .args([
            "drain",
            &case.name,
            "--ignore-daemonsets",
            "--delete-emptydir-data",
            "--force",
        ])
        .arg(format!("--timeout={}s", timeout.as_secs()));
    let output = kubectl.output().await.unwrap();
    eprintln!(
        "kubectl drain {}: {}",
        case.name,
        String::from_utf8_lossy(&output.stderr)
    );
    output.status.success()
}

/// Denies evictions in the namespaces of its scenario with code 500, as Strimzi's Drain Cleaner does.
async fn denying_webhook(client: &KubeClient) -> ApiServer {
    let (server, client_config) = ApiServer::webhook(|request| {
        let review: Value = serde_json::from_slice(&request.body).unwrap();
        let status = json!({"code": 500, "message": "replicas are not in sync"});
        json!({
            "apiVersion": "admission.k8s.io/v1",
            "kind": "AdmissionReview",
            "response": {"uid": review["request"]["uid"], "allowed": false, "status": status},
        })
    })
    .await;
    let namespaces = ["denyingwebhook-ours", "denyingwebhook-kubectl"];
    let webhook = json!({"metadata": {"name": "deny"}, "webhooks": [{
        "name": "deny.example.com",
        "clientConfig": client_config,
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/eviction"]}],
        "namespaceSelector": {"matchExpressions": [
            {"key": "kubernetes.io/metadata.name", "operator": "In", "values": namespaces},
        ]},
    }]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    client.post(path, &webhook).await.unwrap();
    server
}

#[tokio::test]
async fn drain_outcome_matches_kubectl_drain_except_for_a_pod_stuck_on_a_finalizer() {
    let cluster = &ControlPlane::start().await;
    let client = &cluster.kube.client(&cluster.access).unwrap();
    let _webhook = denying_webhook(client).await;
    let row = async |(scenario, of_kubectl, of_ours, event): (Scenario, Outcome, Outcome, &str)| {
        let theirs = Case::create(client, scenario, "kubectl").await;
        let ours = Case::create(client, scenario, "ours").await;
        // A drain that has to succeed gets enough time for a busy host.
        let timeout = Duration::from_secs(if of_kubectl == Outcome::Failed {
            15
        } else {
            180
        });
        let events = Mutex::default();
        let outcomes = tokio::join!(
            Box::pin(theirs.run(kubectl_drain(cluster, &theirs, timeout))),
            Box::pin(ours.run(our_drain(&ours, timeout, &events))),
        );
        let events = events.into_inner().unwrap();
        assert_eq!(outcomes, (of_kubectl, of_ours), "{scenario:?}:\n{events}");
        assert!(events.contains(event), "{scenario:?}:\n{events}");
    };
    join_all(TABLE.map(row)).await;
}
