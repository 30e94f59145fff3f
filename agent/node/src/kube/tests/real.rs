//! Tests applying objects, updating nodes and the permissions for joining against a real API
//! server. Run them with `just adapters`.

mod admission;
mod applied;
mod encryption;
mod serving;
mod settings;
mod takeover;

use machine_plan::formats::os_version::OsVersion;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use data_encoding::BASE64;
use machine_config::generate;
use machine_plan::health::probe::Probe;
use machine_plan::render::{BOOTSTRAP_KUBECONFIG_PATH, NodePatch};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::kube::endpoint;
use crate::kube::{ApiServerConnector, KubeClient, KubeError};
use crate::testing::control_plane::{ControlPlane, stdout_of};
use crate::testing::external_etcd::{ExternalEtcd, etcdctl};
use crate::testing::{Scratch, within};

const NODE: &str = "cp1";
const BOOTSTRAP_TOKEN_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";

/// Maps the kind, namespace and name of each object that the agent applies to its resource version.
fn resource_versions(cluster: &ControlPlane) -> BTreeMap<String, String> {
    let list =
        json!({ "apiVersion": "v1", "kind": "List", "items": cluster.desired.objects.wanted });
    let seen = cluster.kubectl(&["get", "-f", "-", "-o", "json"], &list.to_string());
    let seen: Value = serde_json::from_str(&stdout_of(seen)).unwrap();
    let version = |object: &Value| {
        let version = object["metadata"]["resourceVersion"].as_str().unwrap();
        (
            machine_plan::render::format_kind_and_name(object),
            version.to_owned(),
        )
    };
    seen["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(version)
        .collect()
}

#[tokio::test]
async fn applying_cluster_objects_is_idempotent_and_reverts_edits() {
    let cluster = ControlPlane::start().await;
    let objects = &cluster.desired.objects.wanted;
    assert!(objects.len() > 10, "{}", objects.len());
    cluster
        .kube
        .server_side_apply_objects(
            &cluster.access,
            objects,
            &cluster.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap();
    let first = resource_versions(&cluster);
    assert_eq!(first.len(), objects.len());
    cluster
        .kube
        .server_side_apply_objects(
            &cluster.access,
            objects,
            &cluster.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap();
    assert_eq!(resource_versions(&cluster), first);

    // Applying again reverts a user's edit.
    let patch = r#"{"data":{"kubeconfig":"mine"}}"#;
    let change = [
        "-n",
        "kube-public",
        "patch",
        "configmap",
        "cluster-info",
        "-p",
        patch,
    ];
    stdout_of(cluster.kubectl(&change, ""));
    cluster
        .kube
        .server_side_apply_objects(
            &cluster.access,
            objects,
            &cluster.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap();
    let show = [
        "-n",
        "kube-public",
        "get",
        "configmap",
        "cluster-info",
        "-o",
        "json",
    ];
    let info: Value = serde_json::from_str(&stdout_of(cluster.kubectl(&show, ""))).unwrap();
    assert_ne!(info["data"]["kubeconfig"], "mine");
}

#[tokio::test]
async fn api_server_works_with_an_external_etcd() {
    let scratch = Scratch::new();
    let etcd = ExternalEtcd::start(&scratch);
    let url = etcd.url();
    let cluster = ControlPlane::start_on(Some(etcd)).await;
    assert!(cluster.desired.etcd.start.is_none() && cluster.desired.etcd.elsewhere);
    let secrets = &cluster.bundle.secrets.as_ref().unwrap();
    assert!(
        secrets.etcd_ca.is_none(),
        "an external etcd needs no etcd CA in the cluster secrets"
    );
    for (path, mode) in [
        ("/etc/kubernetes/pki/apiserver-etcd-client.key", 0o600),
        ("/etc/kubernetes/pki/etcd/ca.crt", 0o644),
    ] {
        let file = std::fs::metadata(cluster.path(path)).unwrap();
        assert_eq!(file.permissions().mode() & 0o777, mode, "{path}");
    }
    let objects = &cluster.desired.objects.wanted;
    cluster
        .kube
        .server_side_apply_objects(
            &cluster.access,
            objects,
            &cluster.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap();
    let shown = cluster.kubectl(
        &["-n", "kube-public", "get", "configmap", "cluster-info"],
        "",
    );
    stdout_of(shown);
    let kept = "/registry/configmaps/kube-public/cluster-info";
    let kept = etcdctl(&scratch, &url, &["get", kept, "--keys-only"]);
    assert!(stdout_of(kept).contains("cluster-info"));
    // `kubeadm join` reads the external etcd's URL from this ConfigMap.
    let shown = [
        "-n",
        "kube-system",
        "get",
        "configmap",
        "kubeadm-config",
        "-o",
        "yaml",
    ];
    let shown = stdout_of(cluster.kubectl(&shown, ""));
    assert!(shown.contains(&format!("- {url}")), "{shown}");
}

#[tokio::test]
async fn node_update_sets_labels_annotations_and_taints_and_keeps_those_set_by_others() {
    let cluster = ControlPlane::start().await;
    let (kube, access) = (&cluster.kube, &cluster.access);
    assert_eq!(kube.observe_node(access, NODE).await, Probe::Absent);
    let why = kube
        .update_node(access, NODE, &NodePatch::default())
        .await
        .unwrap_err();
    assert_eq!(
        why.to_string(),
        "cannot update node cp1: nodes \"cp1\" not found"
    );

    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": NODE, "labels": { "theirs": "stays" } },
        "spec": {
            "taints": [{ "key": "theirs", "effect": "NoExecute" }],
        },
    });
    stdout_of(cluster.kubectl(&["create", "-f", "-"], &node.to_string()));
    let cidrs = cluster.desired.next_pod_cidrs(&[]).unwrap();
    for _ in 0..2 {
        kube.assign_pod_cidrs(access, NODE, cidrs.as_slice(), NODE)
            .await
            .unwrap();
    }
    let other = ["10.244.1.0/24".parse().unwrap()];
    let refused = kube.assign_pod_cidrs(access, NODE, &other, NODE).await;
    let why = refused.unwrap_err().to_string();
    assert!(why.contains("may not change podCIDR"), "{why}");
    let (labels, taints) = (&cluster.desired.node.labels, &cluster.desired.node.taints);
    assert!(!labels.is_empty() && !taints.is_empty());
    let annotations = [("example.com/Rack".to_owned(), "r1: a, \"b\"".to_owned())];
    let set = |pairs: &[(String, String)]| {
        let pairs = pairs.iter().cloned();
        pairs.map(|(key, value)| (key, Some(value))).collect()
    };
    let change = NodePatch {
        labels: set(labels),
        annotations: set(&annotations),
        taints: taints.clone(),
        untaint: Vec::new(),
    };
    for _ in 0..2 {
        kube.update_node(access, NODE, &change).await.unwrap();
        let Probe::Seen(seen) = kube.observe_node(access, NODE).await else {
            panic!("the node must exist");
        };
        assert_eq!(seen.labels["theirs"], "stays");
        assert_eq!(seen.annotations["example.com/Rack"], annotations[0].1);
        assert!(
            labels
                .iter()
                .all(|(key, value)| seen.labels.get(key) == Some(value))
        );
        assert!(taints.iter().all(|taint| seen.taints.contains(taint)));
        let theirs = |taint: &&(String, String, String)| taint.0 == "theirs";
        assert_eq!(seen.taints.iter().filter(theirs).count(), 1);
        assert_eq!(seen.pod_cidrs, ["10.244.0.0/24".parse().unwrap()]);
        assert!(!seen.ready, "no kubelet has reported the node as ready");
    }

    // Taints are removed by key and effect.
    let (key, _, effect) = taints[0].clone();
    let back = NodePatch {
        annotations: [(annotations[0].0.clone(), None)].into(),
        untaint: vec![
            (key.clone(), effect),
            ("theirs".to_owned(), "NoSchedule".to_owned()),
        ],
        ..NodePatch::default()
    };
    for _ in 0..2 {
        kube.update_node(access, NODE, &back).await.unwrap();
        let Probe::Seen(seen) = kube.observe_node(access, NODE).await else {
            panic!("the node must exist");
        };
        assert!(!seen.annotations.contains_key(&annotations[0].0));
        let keys: Vec<_> = seen.taints.iter().map(|taint| taint.0.as_str()).collect();
        assert!(
            keys.contains(&"theirs") && !keys.contains(&key.as_str()),
            "{keys:?}"
        );
    }

    // Of two concurrent updates, one gets a conflict and retries.
    let taint = |key: String| NodePatch {
        taints: vec![(key, String::new(), "NoSchedule".to_owned())],
        ..NodePatch::default()
    };
    for round in 0..12 {
        let (one, two) = (taint(format!("one-{round}")), taint(format!("two-{round}")));
        let both = futures_util::join!(
            kube.update_node(access, NODE, &one),
            kube.update_node(access, NODE, &two)
        );
        both.0.unwrap();
        both.1.unwrap();
    }
    let Probe::Seen(seen) = kube.observe_node(access, NODE).await else {
        panic!("the node must exist");
    };
    let put = |taint: &&(String, String, String)| taint.0.contains('-') && !taint.0.contains('/');
    assert_eq!(
        seen.taints.iter().filter(put).count(),
        24,
        "{:?}",
        seen.taints
    );
}

#[tokio::test]
async fn hung_or_stopped_api_server_yields_errors_instead_of_blocking() {
    let mut cluster = ControlPlane::start().await;
    // The API server hangs, but the kernel still accepts connections.
    cluster.api_server.signal(Signal::STOP);
    let (kube, access) = (super::super::KubeApi::default(), cluster.access.clone());
    let probes = async {
        let ready = crate::probe::with_probe_timeout(kube.probe_api_server_readiness(&access));
        let node = crate::probe::with_probe_timeout(kube.observe_node(&access, NODE));
        futures_util::join!(ready, node)
    };
    let (ready, node) = within(Duration::from_secs(30), "the probes", Box::pin(probes)).await;
    for why in [format!("{ready:?}"), format!("{node:?}")] {
        assert!(why.starts_with("Unreadable"), "{why}");
    }
    cluster.api_server.signal(Signal::CONT);
    let back = async {
        while kube.probe_api_server_readiness(&access).await != Probe::Seen(()) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    within(Duration::from_secs(60), "ready again", back).await;

    cluster.api_server.kill();
    assert_eq!(
        kube.probe_api_server_readiness(&access).await,
        Probe::Absent
    );
    let node = kube.observe_node(&access, NODE).await;
    assert!(matches!(&node, Probe::Unreadable(_)), "{node:?}");
    let why = kube
        .server_side_apply_objects(
            &access,
            &cluster.desired.objects.wanted,
            &cluster.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap_err();
    assert!(
        why.to_string()
            .starts_with("cannot read Secret kube-system/machined-applied: "),
        "{why}"
    );
    let why = kube
        .update_node(&access, NODE, &NodePatch::default())
        .await
        .unwrap_err();
    assert!(
        why.to_string().starts_with("cannot update node cp1: "),
        "{why}"
    );
}

#[tokio::test]
async fn applied_objects_grant_the_permissions_that_nodes_need_to_join() {
    let cluster = ControlPlane::start().await;
    let objects = &cluster.desired.objects.wanted;
    cluster
        .kube
        .server_side_apply_objects(
            &cluster.access,
            objects,
            &cluster.desired.objects.cluster_owned,
            Some(OsVersion::default()),
        )
        .await
        .unwrap();
    check_permissions(&cluster);
    check_anonymous_cluster_info(&cluster).await;
    check_bootstrap_token(&cluster);
}

fn check_permissions(cluster: &ControlPlane) {
    let token = [
        "--as=system:bootstrap:abcdef",
        "--as-group",
        BOOTSTRAP_TOKEN_GROUP,
    ];
    let node = ["--as=system:node:w1", "--as-group", "system:nodes"];
    let kubelets = ["--as=kube-apiserver-kubelet-client", "--as-group", "none"];
    let csr = "certificatesigningrequests";
    let table: [(&[&str], bool, &[&str]); 14] = [
        (&token, true, &["create", csr]),
        // The controller manager automatically approves the requests that this permission allows.
        (&token, true, &["create", csr, "--subresource=nodeclient"]),
        (
            &token,
            false,
            &["create", csr, "--subresource=selfnodeclient"],
        ),
        (&token, false, &["update", csr, "--subresource=approval"]),
        (&token, true, &["get", "nodes"]),
        (&token, false, &["list", "nodes"]),
        (
            &token,
            true,
            &["get", "configmap/kubeadm-config", "-n", "kube-system"],
        ),
        (
            &token,
            true,
            &["get", "configmap/kubelet-config", "-n", "kube-system"],
        ),
        (
            &token,
            true,
            &["get", "secret/kubeadm-certs", "-n", "kube-system"],
        ),
        (&token, false, &["get", "secrets", "-n", "kube-system"]),
        (
            &node,
            true,
            &["create", csr, "--subresource=selfnodeclient"],
        ),
        (&node, false, &["create", csr, "--subresource=nodeclient"]),
        (
            &node,
            true,
            &["get", "configmap/kubeadm-config", "-n", "kube-system"],
        ),
        (&kubelets, true, &["get", "nodes", "--subresource=proxy"]),
    ];
    for (who, expected, what) in table {
        let output = cluster.kubectl(&[&["auth", "can-i"], what, who].concat(), "");
        let answer = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        let error = String::from_utf8_lossy(&output.stderr);
        let expected = if expected { "yes" } else { "no" };
        assert_eq!(answer, expected, "{what:?} as {who:?}: {error}");
    }
}

/// Checks what `kubeadm join` reads anonymously. kubectl is not used, because it prompts for a
/// username and password instead of connecting anonymously.
async fn check_anonymous_cluster_info(cluster: &ControlPlane) {
    let ca = std::fs::read_to_string(cluster.path("/etc/kubernetes/pki/ca.crt")).unwrap();
    let host = cluster.address.to_string();
    let server = format!("https://{host}:6443");
    let anonymous =
        KubeClient::new(ApiServerConnector::new(host.as_str(), 6443, &ca, None).unwrap());
    let get = async |place: &str| {
        let path = format!("/api/v1/namespaces/kube-public/{place}");
        anonymous.get::<Value>(&path).await
    };
    let info = get("configmaps/cluster-info").await.unwrap();
    let text = info["data"]["kubeconfig"].as_str().unwrap();
    let found: Value = serde_saphyr::from_str(text).unwrap();
    let found = &found["clusters"][0]["cluster"];
    assert_eq!(
        found["certificate-authority-data"],
        BASE64.encode(ca.as_bytes())
    );
    assert_eq!(found["server"], server);
    for more in ["configmaps", "secrets"] {
        let refused = get(more).await.unwrap_err();
        assert!(
            matches!(&refused, KubeError::Refused { code: 403, .. }),
            "{more}: {refused}"
        );
    }
}

/// Sends a worker's first request with the bootstrap kubeconfig that the agent writes.
fn check_bootstrap_token(cluster: &ControlPlane) {
    let ours =
        |file: &&machine_plan::render::files::RenderedFile| file.path == BOOTSTRAP_KUBECONFIG_PATH;
    let file = cluster.worker.authorities.iter().find(ours).unwrap();
    cluster.write(file);
    let config = cluster.path(BOOTSTRAP_KUBECONFIG_PATH);
    let request = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": { "name": "w1" },
        "spec": {
            "request": BASE64.encode(include_bytes!("w1.csr")),
            "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
            "usages": ["digital signature", "key encipherment", "client auth"],
        },
    });
    let create = ["create", "-f", "-", "-o", "json"];
    let created = cluster.with_config(&config, &create, &request.to_string());
    let created: Value = serde_json::from_str(&stdout_of(created)).unwrap();
    let name = created["spec"]["username"].as_str().unwrap();
    assert!(name.starts_with("system:bootstrap:"), "{name}");
    let groups = created["spec"]["groups"].as_array().unwrap();
    assert!(groups.contains(&BOOTSTRAP_TOKEN_GROUP.into()), "{groups:?}");

    // A token with one character changed is rejected.
    let text = std::fs::read_to_string(&config).unwrap();
    let at = text.find("token: ").unwrap() + "token: ".len();
    let token = text[at..].lines().next().unwrap();
    let other = if token.ends_with('0') { '1' } else { '0' };
    let wrong = format!("--token={}{other}", &token[..token.len() - 1]);
    let refused = cluster.kubectl_without_kubeconfig(&[&wrong, "get", "nodes"], "");
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(error.contains("Unauthorized"), "{error}");
}

#[tokio::test]
async fn cluster_endpoint_is_reachable_only_if_api_server_responds_and_has_the_same_ca() {
    let mut cluster = ControlPlane::start().await;
    let config = cluster.bundle.config.clone();
    let ours = cluster.bundle.secrets.clone().unwrap();
    let foreign = generate::generate_secrets_yaml(std::time::SystemTime::now()).unwrap();
    let foreign = machine_config::parse_secrets_file(foreign.expose().as_bytes()).unwrap();
    assert!(endpoint::is_cluster_reachable(&config, &ours).await);
    assert!(!endpoint::is_cluster_reachable(&config, &foreign).await);
    cluster.api_server.signal(Signal::STOP);
    assert!(!endpoint::is_cluster_reachable(&config, &ours).await);
    cluster.api_server.signal(Signal::CONT);
    cluster.api_server.kill();
    assert!(!endpoint::is_cluster_reachable(&config, &ours).await);
}
