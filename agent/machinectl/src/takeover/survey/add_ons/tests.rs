use serde_json::json;

use super::*;

const EARLY: &str = "2026-01-01T00:00:00Z";
const LATE: &str = "2026-01-02T00:00:00Z";

fn pod(daemon_set: &str, container: Value, started: &str) -> Value {
    let owner = json!({ "kind": "DaemonSet", "name": daemon_set });
    let state = json!({ "running": { "startedAt": started } });
    let status = json!({ "name": container["name"], "state": state });
    json!({
        "metadata": { "namespace": "kube-system", "ownerReferences": [owner] },
        "spec": { "containers": [container] },
        "status": { "phase": "Running", "containerStatuses": [status] },
    })
}

fn containers(pod: Value, is_ready: bool) -> Vec<ClientContainer> {
    let mut node = LiveNode::default();
    (node.summary.name, node.summary.ready) = ("w1".to_owned(), is_ready);
    client_containers(&node, &[pod])
}

fn managed_key(key: &str, time: &str) -> Value {
    json!({ "time": time, "fieldsV1": { "f:data": { format!("f:{key}"): {} } } })
}

/// Provides only the ConfigMaps that the survey would read.
fn clients(pod: Value) -> Vec<AddOnClient> {
    let containers = containers(pod, true);
    let endpoint = json!({
        "metadata": { "managedFields": [managed_key(HOST_VARIABLE, LATE)] },
        "data": { HOST_VARIABLE: "192.0.2.1", PORT_VARIABLE: "6443", "SERVICE_HOST": "old" },
    });
    let cilium = json!({ "data": { "k8s-api-server-urls": "https://a:6443 https://b:6443" } });
    let mut maps = ConfigMaps::new();
    for (name, object) in [("endpoint", endpoint), ("cilium-config", cilium)] {
        maps.insert(("kube-system".to_owned(), name.to_owned()), object);
    }
    let needed = needed_config_maps(&containers);
    maps.retain(|key, _| needed.contains(key));
    find_clients(&containers, &maps)
}

#[test]
fn server_is_read_with_the_precedence_of_a_container_environment() {
    let all = json!({ "configMapRef": { "name": "endpoint" } });
    let absent = json!({ "configMapRef": { "name": "absent" } });
    let prefixed = json!({ "prefix": "KUBERNETES_", "configMapRef": { "name": "endpoint" } });
    let literal = json!({ "name": HOST_VARIABLE, "value": "::1" });
    let from = |source: Value| json!({ "name": HOST_VARIABLE, "valueFrom": source });
    let key = from(json!({ "configMapKeyRef": { "name": "endpoint", "key": "SERVICE_HOST" } }));
    let field = from(json!({ "fieldRef": { "fieldPath": "status.hostIP" } }));
    for (container, expected) in [
        (json!({ "envFrom": [all, absent] }), "192.0.2.1:6443"),
        (json!({ "envFrom": [all], "env": [literal] }), "[::1]:6443"),
        (json!({ "envFrom": [prefixed] }), "old:443"),
        (json!({ "env": [key] }), "old:443"),
        (json!({ "name": "cilium-agent" }), "a:6443 b:6443"),
        (json!({ "envFrom": [all], "env": [field] }), ""),
        (json!({ "envFrom": [absent] }), ""),
    ] {
        let found = clients(pod("agent", container.clone(), LATE));
        let servers: Vec<_> = found.iter().map(|found| found.server.to_string()).collect();
        assert_eq!(servers.join(" "), expected, "{container}");
    }
}

#[test]
fn static_finished_and_terminating_pods_are_ignored() {
    let container = json!({ "env": [{ "name": HOST_VARIABLE, "value": "localhost" }] });
    let running = pod("agent", container, LATE);
    let mut pods = [running.clone(), running.clone(), running.clone()];
    pods[0]["metadata"]["annotations"] = json!({ "kubernetes.io/config.mirror": "x" });
    pods[1]["status"]["phase"] = json!("Succeeded");
    pods[2]["metadata"]["deletionTimestamp"] = json!(LATE);
    assert_eq!(clients(running)[0].workload, "DaemonSet kube-system/agent");
    for pod in pods {
        assert_eq!(clients(pod), []);
    }
}

#[test]
fn add_on_is_outdated_if_it_started_before_its_config_map_changed() {
    let container = json!({ "envFrom": [{ "configMapRef": { "name": "endpoint" } }] });
    for (started, count) in [(EARLY, 1), (LATE, 0)] {
        let found = clients(pod("calico-node", container.clone(), started));
        assert_eq!(found[0].outdated_nodes.len(), count, "{started}");
    }
}

#[test]
fn kube_proxy_is_outdated_only_by_a_later_change_of_its_kubeconfig() {
    for (key, created, is_ready, count) in [
        ("kubeconfig.conf", EARLY, true, 1),
        ("config.conf", EARLY, true, 0),
        ("kubeconfig.conf", EARLY, false, 0),
        // The Node's clock is slow.
        ("kubeconfig.conf", LATE, true, 0),
    ] {
        let config_map = json!({ "metadata": { "managedFields": [managed_key(key, LATE)] } });
        let mut pod = pod("kube-proxy", json!({ "name": "kube-proxy" }), EARLY);
        pod["metadata"]["creationTimestamp"] = json!(created);
        let found = outdated_kube_proxies(&containers(pod, is_ready), &config_map);
        assert_eq!(found.len(), count, "{key} {created} {is_ready}");
    }
}

#[test]
fn pod_of_a_replica_set_is_named_after_its_deployment() {
    let metadata = json!({
        "namespace": "a",
        "labels": { "pod-template-hash": "5d8f" },
        "ownerReferences": [{ "kind": "ReplicaSet", "name": "typha-5d8f" }],
    });
    assert_eq!(
        workload_of(&json!({ "metadata": metadata })),
        "Deployment a/typha"
    );
}

#[test]
fn daemon_set_is_for_control_planes_if_every_affinity_term_selects_them() {
    let container = json!({ "env": [{ "name": HOST_VARIABLE, "value": "localhost" }] });
    let [current, legacy] = CONTROL_PLANE_LABELS;
    for (keys, expected) in [
        (vec![current, legacy], true),
        (vec![current, "zone"], false),
        (vec![], false),
    ] {
        let term =
            |key: &str| json!({ "matchExpressions": [{ "key": key, "operator": "Exists" }] });
        let terms = json!({ "nodeSelectorTerms": keys.into_iter().map(term).collect::<Vec<_>>() });
        let affinity = json!({ "requiredDuringSchedulingIgnoredDuringExecution": terms });
        let daemon_set = json!({
            "metadata": { "namespace": "kube-system", "name": "kube-vip" },
            "spec": { "template": { "spec": { "affinity": { "nodeAffinity": affinity } } } },
        });
        let mut found = clients(pod("kube-vip", container.clone(), LATE));
        add_daemon_set_placement(&mut found, &[daemon_set]);
        assert_eq!(found[0].is_for_control_planes, expected, "{terms}");
    }
}
