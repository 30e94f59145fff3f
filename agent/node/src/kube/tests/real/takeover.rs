//! Tests how a takeover treats the old cluster's add-ons. Run these tests with `just adapters`.

use machine_plan::formats::os_version::OsVersion;
use machine_plan::health::probe::Probe;
use machine_plan::render::{addon_objects, takeover_marker};
use serde_json::{Value, json};

use crate::NodeError;
use crate::kube::{ClusterAccess, KubeApi};
use crate::testing::control_plane::{ControlPlane, stdout_of};

fn kubectl(cluster: &ControlPlane, command: &str, input: &str) -> String {
    let args: Vec<_> = ["-n", "kube-system"]
        .into_iter()
        .chain(command.split(' '))
        .collect();
    stdout_of(cluster.kubectl(&args, input))
}

/// Returns the object, or null if it does not exist.
fn get(cluster: &ControlPlane, name: &str) -> Value {
    let text = kubectl(
        cluster,
        &format!("get {name} --ignore-not-found -o json"),
        "",
    );
    serde_json::from_str(&text).unwrap_or_default()
}

async fn apply(cluster: &ControlPlane) -> Result<(), NodeError> {
    let (objects, addons) = (
        &cluster.desired.objects,
        addon_objects(&cluster.bundle.config),
    );
    let release = Some(OsVersion::default());
    Box::pin(cluster.kube.apply_and_finish_takeover(
        &cluster.access,
        &objects.wanted,
        &objects.cluster_owned,
        &addons,
        release,
    ))
    .await
}

/// Takes over a cluster whose kube-proxy selects `labels`. Returns whether kube-proxy was recreated.
async fn take_over(labels: Value) -> bool {
    let cluster = ControlPlane::start().await;
    let proxy = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": { "name": "kube-proxy" },
        "spec": { "selector": { "matchLabels": labels }, "template": {
            "metadata": { "labels": labels },
            "spec": {
                "containers": [{ "name": "kube-proxy", "image": "old", "args": ["leftover"] }],
                "volumes": [{ "name": "leftover", "emptyDir": {} }],
            },
        } },
    });
    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": "old1", "labels": { "node-role.kubernetes.io/control-plane": "" } },
        "status": { "nodeInfo": { "osImage": "Debian" } },
    });
    for object in [proxy, node] {
        kubectl(
            &cluster,
            "create --field-manager=kubeadm -f -",
            &object.to_string(),
        );
    }
    for command in [
        "create clusterrolebinding kubeadm:node-proxier --clusterrole=system:node-proxier",
        "create deployment coredns --image=old",
        "create configmap coredns --from-literal=Corefile=custom",
    ] {
        kubectl(&cluster, command, "");
    }
    let old = get(&cluster, "daemonset/kube-proxy");
    let refusal = apply(&cluster).await.unwrap_err().to_string();
    assert!(refusal.contains("Node old1"), "{refusal}");
    let broken = ClusterAccess::with_kubeconfig_and_server("/nonexistent".to_owned(), None);
    let servers = vec![broken.clone(), cluster.access.clone()];
    let unknown = KubeApi::find_old_control_plane(vec![broken]).await;
    assert!(matches!(unknown, Probe::Unreadable(_)), "{unknown:?}");
    let found = KubeApi::find_old_control_plane(servers.clone()).await;
    assert_eq!(found, Probe::Seen("old1".to_owned()));

    let mut objects = addon_objects(&cluster.bundle.config);
    objects.retain(|object| object["metadata"]["name"] == "kube-proxy");
    objects.push(takeover_marker());
    cluster
        .kube
        .create_missing_objects(&cluster.access, &objects)
        .await
        .unwrap();
    // In a takeover, an old worker also blocks the replacement.
    kubectl(
        &cluster,
        "label node old1 node-role.kubernetes.io/control-plane-",
        "",
    );
    assert_eq!(
        KubeApi::find_old_control_plane(servers).await,
        Probe::Absent
    );
    let refusal = apply(&cluster).await.unwrap_err().to_string();
    assert!(refusal.contains("kubectl delete node old1"), "{refusal}");
    assert_eq!(get(&cluster, "daemonset/kube-proxy")["spec"], old["spec"]);

    kubectl(&cluster, "delete node old1", "");
    for _ in 0..2 {
        apply(&cluster).await.unwrap();
        assert_eq!(
            get(&cluster, "configmap/coredns")["data"]["Corefile"],
            "custom"
        );
        assert!(get(&cluster, "daemonset/coredns").is_object());
        assert!(get(&cluster, "deployment/coredns").is_null());
        assert!(get(&cluster, "configmap/machined-takeover").is_null());
    }
    let new = get(&cluster, "daemonset/kube-proxy");
    assert!(
        new.is_object() && !new.to_string().contains("leftover"),
        "{new}"
    );
    new["metadata"]["uid"] != old["metadata"]["uid"]
}

#[tokio::test]
async fn kubeadm_kube_proxy_is_replaced_in_place_after_the_last_old_node_is_gone() {
    let labels = json!({ "k8s-app": "kube-proxy" });
    assert!(!Box::pin(take_over(labels)).await);
}

#[tokio::test]
async fn kube_proxy_with_the_talos_selector_is_recreated() {
    let labels = json!({ "k8s-app": "kube-proxy", "tier": "node" });
    assert!(Box::pin(take_over(labels)).await);
}
