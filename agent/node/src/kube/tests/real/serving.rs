//! Tests the approval of kubelet serving certificate requests (CSRs) against a real API server.

use std::process::Output;
use std::time::Duration;

use data_encoding::BASE64;
use futures_util::{Stream, StreamExt};
use machine_pki::{TlsUsage, inspect_certificate};
use machine_plan::health::probe::Probe;
use machine_plan::reconcile::action::Action;
use machine_plan::reconcile::observed::ObservedState;
use machine_plan::reconcile::serving::KUBELET_SERVING_SIGNER;
use machine_plan::reconcile::stage::Stage;
use machine_plan::reconcile::stages::plan_single_stage;
use machine_plan::reconcile::verdict::Verdict;
use serde_json::json;

use crate::crash_matrix::{assert_tested_cells, kind};
use crate::kube::PatchType;
use crate::testing::control_plane::{ControlPlane, stdout_of};
use crate::testing::within;

const VALID_CSR: &[u8] = include_bytes!("serving/right.csr");
const USAGES: [&str; 3] = ["digital signature", "key encipherment", "server auth"];
/// A timestamp so far in the future that every waiting period of the planner has passed.
const FAR_FUTURE: i64 = 1 << 40;

/// Creates a CSR as the node's kubelet would.
fn create_csr(cluster: &ControlPlane, name: &str, node: &str, request: &[u8], usages: &[&str]) {
    stdout_of(try_create_csr(cluster, name, node, request, usages));
}

fn try_create_csr(
    cluster: &ControlPlane,
    name: &str,
    node: &str,
    request: &[u8],
    usages: &[&str],
) -> Output {
    let object = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": { "name": name },
        "spec": { "request": BASE64.encode(request), "signerName": KUBELET_SERVING_SIGNER, "usages": usages },
    });
    let impersonation = format!("--as=system:node:{node}");
    let create = [
        "create",
        "-f",
        "-",
        &impersonation,
        "--as-group",
        "system:nodes",
    ];
    let create = [&create[..], &["--as-group", "system:authenticated"]].concat();
    cluster.kubectl(&create, &object.to_string())
}

fn status_field(cluster: &ControlPlane, name: &str, what: &str) -> String {
    let what = format!("jsonpath={{.status.{what}}}");
    stdout_of(cluster.kubectl(&["get", "csr", name, "-o", &what], ""))
}

fn conditions(cluster: &ControlPlane, name: &str) -> String {
    status_field(cluster, name, "conditions[*].type")
}

/// Waits until the watch has `count` pending CSRs, and returns the planned actions.
async fn planned(
    cluster: &ControlPlane,
    updates: &mut (impl Stream<Item = ()> + Unpin),
    count: usize,
) -> Vec<Action> {
    let (kube, access) = (&cluster.kube, &cluster.access);
    let known = || match kube.pending_serving_csrs() {
        (Probe::Seen(open), _) => open.len(),
        other => panic!("{other:?}"),
    };
    let all = async {
        while known() != count {
            updates.next().await.unwrap();
        }
    };
    within(Duration::from_secs(30), "the watch to report all CSRs", all).await;
    let (serving, serving_reported) = kube.pending_serving_csrs();
    let mut observed = ObservedState::default();
    observed.kube.serving = serving;
    observed.kube.serving_reported = serving_reported;
    observed.kube.peers = kube
        .list_other_nodes(access, &cluster.desired.hostname)
        .await;
    match plan_single_stage(Stage::Serving, &cluster.desired, &observed, FAR_FUTURE).unwrap() {
        Verdict::Act { actions } => actions,
        Verdict::Settled => Vec::new(),
        other => panic!("{other:?}"),
    }
}

/// Creates node w1 with a hostname and an address, and node w2 with neither.
async fn create_nodes(cluster: &ControlPlane) {
    for node in ["w1", "w2"] {
        let object = json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": node } });
        stdout_of(cluster.kubectl(&["create", "-f", "-"], &object.to_string()));
    }
    let addresses = json!([
        { "type": "InternalIP", "address": "10.0.2.16" },
        { "type": "Hostname", "address": "w1" },
    ]);
    let client = cluster.kube.client(&cluster.access).unwrap();
    let status = json!({ "status": { "addresses": addresses } });
    let path = "/api/v1/nodes/w1/status";
    client.patch(path, PatchType::Merge, &status).await.unwrap();
}

#[tokio::test]
async fn serving_csr_is_approved_only_for_the_nodes_own_names_and_addresses() {
    let cluster = ControlPlane::start().await;
    let (kube, access) = (&cluster.kube, &cluster.access);
    create_nodes(&cluster).await;
    let more = [&USAGES[..], &["client auth"]].concat();
    let (name, no_name): (&[u8], &[u8]) = (
        include_bytes!("serving/anothers_name.csr"),
        include_bytes!("serving/no_name.csr"),
    );
    let (address, mail): (&[u8], &[u8]) = (
        include_bytes!("serving/foreign_address.csr"),
        include_bytes!("serving/mail.csr"),
    );
    // The API server itself rejects a CSR for another node's identity (NodeRestriction, since
    // 1.31).
    for (node, request) in [("w1", name), ("w2", VALID_CSR)] {
        let refused = try_create_csr(&cluster, "another", node, request, &USAGES).stderr;
        let refused = String::from_utf8(refused).unwrap();
        let why = format!("with CN=system:node:{node}");
        assert!(refused.contains(&why), "{refused}");
    }
    let bad: [(&str, &str, &[u8], &[&str]); 4] = [
        ("foreign-address", "w1", address, &USAGES),
        ("more-usages", "w1", VALID_CSR, &more),
        ("no-name", "w1", no_name, &USAGES),
        ("mail", "w1", mail, &USAGES),
    ];
    for (name, node, request, usages) in &bad[..2] {
        create_csr(&cluster, name, node, request, usages);
    }
    let mut updates = std::pin::pin!(kube.watch_serving_csrs(access).await.unwrap());
    assert_eq!(planned(&cluster, &mut updates, 2).await.len(), 2);
    for (name, node, request, usages) in &bad[2..] {
        create_csr(&cluster, name, node, request, usages);
    }
    for name in ["right", "denied"] {
        create_csr(&cluster, name, "w1", VALID_CSR, &USAGES);
    }
    let actions = planned(&cluster, &mut updates, 6).await;
    // Before the actions, the same actions are planned again.
    assert_eq!(planned(&cluster, &mut updates, 6).await, actions);
    // A CSR that someone has denied meanwhile stays denied.
    stdout_of(cluster.kubectl(&["certificate", "deny", "denied"], ""));
    let mut approved = Vec::new();
    for _ in 0..2 {
        for action in &actions {
            eprintln!("{action}");
            kube.apply_csr_decision(access, action).await.unwrap();
            if let Action::ApproveServing { name, .. } = action {
                approved.push(name.as_str());
            }
        }
        assert_eq!(conditions(&cluster, "right"), "Approved");
        assert_eq!(conditions(&cluster, "denied"), "Denied");
        // After the actions, neither approvals nor reports are planned again.
        assert_eq!(planned(&cluster, &mut updates, bad.len()).await, []);
    }
    approved.sort_unstable();
    assert_eq!(approved, ["denied", "denied", "right", "right"]);
    for (name, ..) in bad {
        assert_eq!(conditions(&cluster, name), "", "{name}");
        let reports = |a: &&Action| kind(a) == "TellServing" && a.target_name().ends_with(name);
        assert!(actions.iter().any(|a| reports(&a)), "{name}");
    }
    assert_tested_cells("ApproveServing", [true, false, true, false, false, false]);
    assert_tested_cells("TellServing", [false; 6]);

    // The signer issues a certificate only for the approved CSR.
    let _signer = cluster.controller_manager();
    let signed = async {
        loop {
            match status_field(&cluster, "right", "certificate") {
                none if none.is_empty() => tokio::time::sleep(Duration::from_millis(500)).await,
                text => return BASE64.decode(text.as_bytes()).unwrap(),
            }
        }
    };
    let signed = within(Duration::from_secs(120), "a certificate", signed).await;
    let facts = inspect_certificate(&String::from_utf8(signed).unwrap()).unwrap();
    assert_eq!(facts.common_name, "system:node:w1");
    assert_eq!(facts.usage, Some(TlsUsage::Server));
    assert_eq!(facts.dns, ["w1".to_owned()].into());
    assert_eq!(facts.ips, ["10.0.2.16".parse().unwrap()].into());
    assert_eq!(status_field(&cluster, "foreign-address", "certificate"), "");
}
