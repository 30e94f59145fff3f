//! Tests which certificate signing requests (CSRs) for kubelet serving certificates are approved.

use std::time::UNIX_EPOCH;

use super::*;
use crate::facts::HostFacts;
use crate::reconcile::action::Action;
use crate::reconcile::desired::DesiredState;
use crate::reconcile::observed::{NodeAddresses, ObservedNode, ObservedPeerNode, ObservedState};
use crate::reconcile::stage::Stage;
use crate::reconcile::stages::plan_single_stage;
use crate::reconcile::verdict::Verdict;

const DOCUMENT: &str =
    include_str!("../../../../config/tests/documents/accepted/controlplane-with-secrets.yaml");
const NOW: i64 = 1_800_000_000;

/// Returns the desired state of a control plane with a virtual IP and an extra API server SAN.
fn desired() -> DesiredState {
    let sans = "cluster:\n  virtualIP: {address: 10.0.2.100, routerID: 7}\n  \
        apiServer: {certSANs: [api.example.org]}\n";
    let document = DOCUMENT.replacen("cluster:\n", sans, 1);
    let document = document.replacen("hostname: w1", "hostname: cp1", 1);
    let bundle = machine_config::parse_and_validate(document.as_bytes()).unwrap();
    let facts = HostFacts::with_node_ip("10.0.2.15".parse().unwrap());
    let secrets = bundle.secrets.unwrap();
    DesiredState::new(&bundle.config, &secrets, &facts, Some(UNIX_EPOCH), None)
}

fn known_by(sans: &[&str]) -> NodeAddresses {
    let mut known = NodeAddresses::default();
    for san in sans {
        match san.parse() {
            Ok(ip) => drop(known.addresses.insert(ip)),
            Err(_) => drop(known.names.insert((*san).to_owned())),
        }
    }
    known
}

fn peer(name: &str, control_plane: bool, sans: &[&str]) -> ObservedPeerNode {
    ObservedPeerNode {
        name: name.to_owned(),
        control_plane,
        known_by: known_by(sans),
        ..ObservedPeerNode::default()
    }
}

/// The cluster's nodes: this control plane and its peers, of which w1 is the first.
struct CsrFixture {
    desired: DesiredState,
    own: ObservedNode,
    peers: Vec<ObservedPeerNode>,
}

impl CsrFixture {
    fn new() -> Self {
        let desired = desired();
        let own = ObservedNode {
            known_by: known_by(&[&desired.hostname, "10.0.2.15"]),
            ..ObservedNode::default()
        };
        let w1 = ["w1", "w1.example.org", "10.0.2.16", "fd00::16"];
        let peers = vec![
            peer("w1", false, &w1),
            peer("w2", false, &["w2", "10.0.2.17"]),
            peer("cp2", true, &["cp2", "10.0.2.18"]),
        ];
        Self {
            desired,
            own,
            peers,
        }
    }

    /// Sets the names and addresses that w1 reports in its Node status.
    fn with_w1_addresses(mut self, sans: &[&str]) -> Self {
        self.peers[0].known_by = known_by(sans);
        self
    }

    fn validate(&self, request: &KubeletServingCsr) -> Result<String, CsrRejection> {
        let cluster = CsrValidationContext::new(&self.desired, Some(&self.own), &self.peers);
        request.validate_serving_csr(&cluster).map(str::to_owned)
    }

    fn observed_with(&self, requests: Vec<KubeletServingCsr>) -> ObservedState {
        let mut observed = ObservedState::default();
        observed.kube.serving = Probe::Seen(requests.into());
        observed.kube.node = Probe::Seen(self.own.clone());
        observed.kube.peers = Probe::Seen(self.peers.clone().into());
        observed
    }
}

fn request_from(node: &str, sans: &[&str]) -> KubeletServingCsr {
    let known = known_by(sans);
    let asks = CsrFacts {
        common_names: vec![format!("{NODE_USER_PREFIX}{node}")],
        organizations: vec![NODES_GROUP.to_owned()],
        dns: known.names,
        ips: known.addresses,
    };
    let usages = ["digital signature", "key encipherment", "server auth"];
    KubeletServingCsr {
        name: "csr-1".to_owned(),
        uid: "1".to_owned(),
        username: format!("{NODE_USER_PREFIX}{node}"),
        groups: [NODES_GROUP, "system:authenticated"]
            .map(str::to_owned)
            .into(),
        usages: usages.map(str::to_owned).into(),
        asks: Probe::Seen(asks),
        made: NOW - 3600,
    }
}

fn valid_request() -> KubeletServingCsr {
    request_from("w1", &["w1", "10.0.2.16", "fd00::16"])
}

fn csr_facts(request: &mut KubeletServingCsr) -> &mut CsrFacts {
    match &mut request.asks {
        Probe::Seen(asks) => asks,
        other => panic!("{other:?}"),
    }
}

fn add_dns_name(request: &mut KubeletServingCsr, name: &str) {
    csr_facts(request).dns.insert(name.to_owned());
}

#[test]
fn csr_for_a_nodes_own_names_and_addresses_is_approved() {
    let fixture = CsrFixture::new();
    let name = fixture.desired.hostname.clone();
    for (node, sans) in [
        ("w1", &["w1", "10.0.2.16", "fd00::16"][..]),
        ("w1", &["w1"]),
        ("w1", &["10.0.2.16"]),
        ("w1", &["w1.example.org"]),
        ("w1", &["W1.example.org"]),
        ("cp2", &["cp2", "10.0.2.18"]),
        // This machine may request its own address, which is reserved against other nodes.
        (&name, &[&name, "10.0.2.15"]),
    ] {
        let result = fixture.validate(&request_from(node, sans));
        assert_eq!(result, Ok(node.to_owned()), "{sans:?}");
    }
    let mut ecdsa = valid_request();
    ecdsa.usages.remove(1);
    assert!(fixture.validate(&ecdsa).is_ok());
}

#[test]
fn csr_with_invalid_requester_subject_usage_or_name_is_never_approved() {
    type Change = fn(&mut KubeletServingCsr);
    let table: [(Change, &str); 18] = [
        (
            |r| r.username = "alice".to_owned(),
            "the certificate requester is not a node",
        ),
        (
            |r| r.username = NODE_USER_PREFIX.to_owned(),
            "the certificate requester is not a node",
        ),
        (
            |r| r.groups.clear(),
            "the certificate requester is not a node",
        ),
        // The requester or the subject names another node.
        (
            |r| r.username = "system:node:w2".to_owned(),
            "the requested subject is CN system:node:w1, O",
        ),
        (
            |r| csr_facts(r).common_names = vec!["system:node:w2".to_owned()],
            "the requested subject is CN system:node:w2, O",
        ),
        (
            |r| csr_facts(r).common_names.push("system:node:w2".to_owned()),
            "the requested subject is CN system:node:w1 and system:node:w2, O",
        ),
        (
            |r| csr_facts(r).organizations.push("system:masters".to_owned()),
            "the requested subject is CN system:node:w1, O system:nodes and system:masters",
        ),
        (
            |r| csr_facts(r).organizations.clear(),
            "the requested subject is CN system:node:w1, O ,",
        ),
        (
            |r| r.usages.push("client auth".to_owned()),
            "the requested key usage is not allowed: client auth",
        ),
        (
            |r| drop(r.usages.remove(2)),
            "the request lacks a required key usage: server auth",
        ),
        (
            |r| drop(r.usages.remove(0)),
            "the request lacks a required key usage: digital signature",
        ),
        (
            |r| *csr_facts(r) = csr_facts(&mut request_from("w1", &[])).clone(),
            "the request contains no DNS name and no IP address",
        ),
        (|r| r.asks = Probe::Unreadable("cut".to_owned()), "cut"),
        (
            |r| add_dns_name(r, "*.example.org"),
            "the requested name *.example.org is not a plain host name",
        ),
        (
            |r| add_dns_name(r, "w1."),
            "the requested name w1. is not a plain host name",
        ),
        (
            |r| add_dns_name(r, ""),
            "the requested name  is not a plain host name",
        ),
        (
            |r| add_dns_name(r, "10.0.2.16"),
            "the requested name 10.0.2.16 is not a plain host name",
        ),
        (
            |r| add_dns_name(r, "a\u{1b}[2J\n"),
            "the requested name a [2J  is not a plain host name",
        ),
    ];
    // Invalid names are rejected even if the node reports them in its status.
    let fixture = CsrFixture::new().with_w1_addresses(&[
        "w1",
        "10.0.2.16",
        "fd00::16",
        "*.example.org",
        "w1.",
        "",
    ]);
    for (change, expected) in table {
        let mut request = valid_request();
        change(&mut request);
        let rejection = fixture.validate(&request).unwrap_err();
        assert!(
            rejection.why.starts_with(expected),
            "{expected}: {}",
            rejection.why
        );
        assert!(rejection.permanent, "{expected}");
    }
}

#[test]
fn node_cannot_claim_names_of_the_cluster_or_of_other_nodes() {
    let service = "kubernetes.default.svc.cluster.local";
    // Each row has the names or addresses that w1 both reports and requests.
    for (sans, expected) in [
        (
            &["kubernetes"][..],
            "the requested name kubernetes is reserved for the cluster",
        ),
        (
            &["kubernetes.default.svc"],
            "the requested name kubernetes.default.svc is reserved for the cluster",
        ),
        (
            &[service],
            "the requested name kubernetes.default.svc.cluster.local is reserved",
        ),
        (
            &["hook.apps.svc"],
            "the requested name hook.apps.svc is reserved for the cluster",
        ),
        (
            &["api.example.org"],
            "the requested name api.example.org is reserved for the cluster",
        ),
        (
            &["API.example.ORG"],
            "the requested name API.example.ORG is reserved for the cluster",
        ),
        (
            &["localhost"],
            "the requested name localhost is reserved for the cluster",
        ),
        (
            &["10.0.2.100"],
            "the requested address 10.0.2.100 is reserved for the cluster",
        ),
        (
            &["10.96.0.1"],
            "the requested address 10.96.0.1 is reserved for the cluster",
        ),
        (
            &["10.111.0.9"],
            "the requested address 10.111.0.9 is reserved for the cluster",
        ),
        (
            &["10.244.3.9"],
            "the requested address 10.244.3.9 is reserved for the cluster",
        ),
        (
            &["127.0.0.1"],
            "the requested address 127.0.0.1 is reserved for the cluster",
        ),
        (
            &["::1"],
            "the requested address ::1 is reserved for the cluster",
        ),
        (
            &["10.0.2.15"],
            "the requested address 10.0.2.15 is reserved for the cluster",
        ),
        (
            &["10.0.2.17"],
            "the requested address 10.0.2.17 also belongs to node w2",
        ),
        (
            &["10.0.2.18"],
            "the requested address 10.0.2.18 also belongs to node cp2",
        ),
        (&["w2"], "the requested name w2 also belongs to node w2"),
        (&["cp2"], "the requested name cp2 also belongs to node cp2"),
    ] {
        let lowercase: Vec<_> = sans.iter().map(|san| san.to_lowercase()).collect();
        let lowercase: Vec<_> = lowercase.iter().map(String::as_str).collect();
        let fixture = CsrFixture::new().with_w1_addresses(&lowercase);
        let rejection = fixture.validate(&request_from("w1", sans)).unwrap_err();
        assert!(
            rejection.why.starts_with(expected),
            "{sans:?}: {}",
            rejection.why
        );
        let unreported = CsrFixture::new()
            .validate(&request_from("w1", sans))
            .unwrap_err();
        assert!(
            unreported
                .why
                .contains("does not belong to the requesting node"),
            "{}",
            unreported.why
        );
    }
    // A joining machine chooses its own node name, so it could choose a reserved name.
    for name in [
        "kubernetes",
        "kubernetes.default.svc",
        "localhost",
        "api.example.org",
    ] {
        let mut fixture = CsrFixture::new();
        fixture.peers.push(peer(name, false, &[name]));
        let rejection = fixture.validate(&request_from(name, &[name])).unwrap_err();
        assert!(
            rejection.why.ends_with("is reserved for the cluster"),
            "{}",
            rejection.why
        );
    }
}

#[test]
fn csr_for_own_node_name_or_control_plane_ip_is_approved_even_if_a_worker_claims_it() {
    // w2 claims the names and addresses of w1 and cp2.
    let mut fixture = CsrFixture::new();
    fixture.peers[1].known_by =
        known_by(&["w1", "w1.example.org", "cp2", "10.0.2.16", "10.0.2.18"]);
    assert!(fixture.validate(&request_from("w1", &["w1"])).is_ok());
    assert!(
        fixture
            .validate(&request_from("cp2", &["cp2", "10.0.2.18"]))
            .is_ok()
    );
    for (sans, expected) in [
        (
            ["10.0.2.16"],
            "the requested address 10.0.2.16 also belongs to node w2",
        ),
        (
            ["w1.example.org"],
            "the requested name w1.example.org also belongs to node w2",
        ),
    ] {
        let rejection = fixture.validate(&request_from("w1", &sans)).unwrap_err();
        assert_eq!(rejection.why, expected);
    }
    // A bootstrap token is enough to register under a control plane's name, so that name gives no
    // right to the cluster's reserved names.
    for sans in [
        "kubernetes.default.svc",
        "localhost",
        "api.example.org",
        "10.96.0.1",
        "127.0.0.1",
        "10.0.2.100",
    ] {
        let mut fixture = CsrFixture::new();
        let known = fixture
            .peers
            .iter_mut()
            .find(|peer| peer.name == "cp2")
            .unwrap();
        known.known_by = known_by(&["cp2", sans]);
        let rejection = fixture.validate(&request_from("cp2", &[sans])).unwrap_err();
        assert!(
            rejection.why.ends_with("is reserved for the cluster"),
            "{}",
            rejection.why
        );
    }
    // A worker has registered under a name that belongs to a control plane.
    fixture.peers[2].known_by = known_by(&["cp2", "w1"]);
    let rejection = fixture.validate(&request_from("w1", &["w1"])).unwrap_err();
    assert_eq!(
        rejection.why,
        "the requested name w1 also belongs to node cp2"
    );
}

fn actions(observed: &ObservedState, desired: &DesiredState, now: i64) -> Vec<Action> {
    match plan_single_stage(Stage::Serving, desired, observed, now).unwrap() {
        Verdict::Act { actions } => actions,
        Verdict::Settled => Vec::new(),
        other => panic!("{other:?}"),
    }
}

fn descriptions(actions: &[Action]) -> Vec<String> {
    actions.iter().map(ToString::to_string).collect()
}

#[test]
fn valid_csrs_are_approved_and_invalid_csrs_are_reported_once() {
    let fixture = CsrFixture::new();
    let mut early = request_from("w9", &["w9"]);
    let mut alice = valid_request();
    (early.made, alice.username) = (NOW, "alice".to_owned());
    let again = KubeletServingCsr {
        name: "csr-2".to_owned(),
        ..alice.clone()
    };
    let mut observed = fixture.observed_with(vec![alice, again, early, valid_request()]);
    let all = actions(&observed, &fixture.desired, NOW);
    let skipped = "skip approval of certificate request csr-1 from alice: the certificate requester is not a node";
    let approve =
        "approve certificate request csr-1 for the kubelet serving certificate of node w1";
    assert_eq!(descriptions(&all), [approve, skipped]);
    assert!(matches!(&all[0], Action::ApproveServing { uid, .. } if uid == "1"));
    for action in all {
        if let Action::TellServing { whom, why, .. } = action {
            observed
                .kube
                .serving_reported
                .entry(whom)
                .or_default()
                .insert(why);
        }
    }
    assert_eq!(
        descriptions(&actions(&observed, &fixture.desired, NOW)),
        [approve]
    );
    // A request from an unknown node is reported only after the node has had time to register.
    let later = actions(&observed, &fixture.desired, NOW + 60);
    let skipped = "skip approval of certificate request csr-1 from node w9: the requesting node does not exist";
    assert_eq!(descriptions(&later), [approve, skipped]);
}

#[test]
fn csr_approvals_and_events_are_limited_per_reconcile_pass() {
    let fixture = CsrFixture::new();
    let named = |n: usize| format!("host-{n}");
    let invalid = (0..100).map(|n| request_from("w1", &[&named(n)]));
    let valid = (0..100).map(|_| valid_request());
    let observed = fixture.observed_with(invalid.chain(valid).collect());
    let all = actions(&observed, &fixture.desired, NOW);
    let approved = |action: &&Action| matches!(action, Action::ApproveServing { .. });
    assert_eq!(all.iter().filter(approved).count(), 16);
    assert_eq!(all.len(), 16 + 8);
}

#[test]
fn csrs_are_ignored_on_workers_and_when_nodes_or_csrs_cannot_be_listed() {
    let fixture = CsrFixture::new();
    let full = fixture.observed_with(vec![valid_request(), request_from("w9", &["w9"])]);
    assert_eq!(actions(&full, &fixture.desired, NOW).len(), 2);
    let unreadable = || Probe::Unreadable("silent".to_owned());
    let changes: [fn(&mut ObservedState); 4] = [
        |o| o.kube.peers = Probe::Unreadable("silent".to_owned()),
        |o| o.kube.peers = Probe::Absent,
        |o| o.kube.node = Probe::Unreadable("silent".to_owned()),
        |o| o.kube.serving = Probe::Absent,
    ];
    for change in changes {
        let mut observed = full.clone();
        change(&mut observed);
        assert_eq!(actions(&observed, &fixture.desired, NOW), []);
    }
    let mut unread = full.clone();
    unread.kube.serving = unreadable();
    assert_eq!(actions(&unread, &fixture.desired, NOW), []);
    let mut worker = desired();
    worker.role = machine_config::Role::Worker;
    assert_eq!(actions(&full, &worker, NOW), []);
}
