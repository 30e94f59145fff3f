//! Tests the checks before and after the drain of the old worker `old`.

use serde_json::json;

use super::replacements::{Replacements, eviction_patch};
use super::*;

fn node(name: &str, os: &str) -> Value {
    json!({
        "metadata": { "name": name, "labels": { "kubernetes.io/hostname": name } },
        "status": {
            "nodeInfo": { "osImage": os },
            "conditions": [{ "type": "Ready", "status": "True" }],
            "allocatable": { "cpu": "2", "memory": "4Gi", "pods": "110" },
        },
    })
}

/// Returns a ready pod of the controller `app`.
fn pod(kind: &str, app: &str, node: &str, cpu: &str) -> Value {
    json!({
        "metadata": {
            "name": format!("{app}-{node}"),
            "namespace": "shop",
            "labels": { "app": app, "pod-template-hash": "5d9" },
            "ownerReferences": [{
                "apiVersion": "apps/v1", "kind": kind, "name": format!("{app}-5d9"), "uid": app,
                "controller": true,
            }],
        },
        "spec": { "nodeName": node, "containers": [{ "resources": { "requests": { "cpu": cpu } } }] },
        "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] },
    })
}

fn replica(app: &str, node: &str, cpu: &str) -> Value {
    pod("ReplicaSet", app, node, cpu)
}

fn set_unready(object: &mut Value) {
    object["status"]["conditions"][0]["status"] = "False".into();
}

fn anti_affinity(app: &str, topology: &str) -> Value {
    json!({ "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [{
        "topologyKey": topology,
        "labelSelector": { "matchExpressions": [{ "key": "app", "operator": "In", "values": [app] }] },
    }] } })
}

impl ClusterWorkloads {
    /// Returns the Nodes `old` and `new`, with the pod `web` on `old` and the pod `db` on `new`.
    fn example() -> Self {
        Self {
            nodes: vec![node("old", "Debian"), node("new", "machined OS")],
            pods: vec![replica("web", "old", "1"), replica("db", "new", "1")],
            ..Self::default()
        }
    }

    fn findings(&self) -> String {
        list_findings(&self.check_drain("old", &[]), "\n")
    }

    fn taint_new_node(&mut self, effect: &str) {
        self.nodes[1]["spec"]["taints"] = json!([{ "key": "gpu", "value": "a", "effect": effect }]);
    }

    fn use_host_port(&mut self, protocols: [&str; 2]) {
        for (pod, protocol) in self.pods.iter_mut().zip(protocols) {
            pod["spec"]["containers"][0]["ports"] =
                json!([{ "hostPort": 80, "protocol": protocol }]);
        }
    }

    /// Gives `web` a volume that only these Nodes can use.
    fn bind_volume(&mut self, nodes: &[&str]) {
        self.pods[0]["spec"]["volumes"] =
            json!([{ "persistentVolumeClaim": { "claimName": "data" } }]);
        self.claims.push(json!({
            "metadata": { "name": "data", "namespace": "shop" },
            "spec": { "volumeName": "pv1" },
        }));
        let rule = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": nodes });
        let required = json!({ "nodeSelectorTerms": [{ "matchExpressions": [rule] }] });
        self.volumes.push(json!({
            "metadata": { "name": "pv1" },
            "spec": { "nodeAffinity": { "required": required } },
        }));
    }

    /// Adds the DaemonSet `agent`, with a ready pod on `old` only.
    fn add_daemon_set(&mut self) {
        self.daemon_sets
            .push(json!({ "metadata": { "name": "agent", "namespace": "shop", "uid": "agent" } }));
        self.pods.push(pod("DaemonSet", "agent", "old", "0"));
    }

    /// Records the evictions, and removes the old Node's pods. Each controller wants two replicas.
    fn drain(&mut self) -> Replacements {
        let patch = eviction_patch(self, "old");
        self.nodes[0]["metadata"]["annotations"] = patch["metadata"]["annotations"].clone();
        self.nodes[0]["spec"]["unschedulable"] = true.into();
        self.pods.retain(|pod| node_of(pod) != "old");
        Replacements {
            old_node: self.nodes[0].clone(),
            pods: self.pods.clone(),
            controllers: vec![json!({ "metadata": { "uid": "web" }, "spec": { "replicas": 2 } })],
        }
    }
}

type Change = fn(&mut ClusterWorkloads);

#[test]
fn drain_is_refused_with_the_object_and_the_reason() {
    let cases: &[(&str, Change)] = &[
        ("new Node new is not Ready", |c| {
            set_unready(&mut c.nodes[1])
        }),
        ("shop/agent has no ready pod on the new Node new", |c| {
            c.add_daemon_set()
        }),
        ("shop/agent has no ready pod", |c| {
            c.add_daemon_set();
            c.pods.push(pod("DaemonSet", "agent", "new", "0"));
            set_unready(&mut c.pods[3]);
        }),
        (
            "shop/web-old fits on no other Node: no other Node is",
            |c| c.nodes[1]["spec"]["unschedulable"] = true.into(),
        ),
        ("untolerated taint gpu (new)", |c| {
            c.taint_new_node("NoSchedule");
            c.pods[0]["spec"]["tolerations"] = json!([{ "key": "gpu", "value": "b" }]);
        }),
        ("nodeSelector", |c| {
            c.pods[0]["spec"]["nodeSelector"] = json!({ "disk": "ssd" })
        }),
        ("anti-affinity with shop/db-new", |c| {
            c.pods[0]["spec"]["affinity"] = anti_affinity("db", "kubernetes.io/hostname")
        }),
        ("anti-affinity with shop/db-new", |c| {
            c.pods[1]["spec"]["affinity"] = anti_affinity("web", "kubernetes.io/hostname")
        }),
        ("host port 80", |c| c.use_host_port(["TCP", "TCP"])),
        ("volume pv1 is not available (new)", |c| {
            c.nodes.push(node("down", "Debian"));
            set_unready(&mut c.nodes[2]);
            c.bind_volume(&["old", "down"]);
        }),
        ("too little free cpu (new)", |c| {
            c.pods[0] = replica("web", "old", "1001m")
        }),
        ("too little free pods", |c| {
            c.nodes[1]["status"]["allocatable"]["pods"] = "1".into()
        }),
        ("free cpu for all evicted pods", |c| {
            c.pods.push(replica("api", "old", "1m"))
        }),
        // The sum fits, but each Node has space for only one pod.
        ("free cpu for all evicted pods", |c| {
            c.nodes.push(node("other", "Debian"));
            c.pods = ["a", "b", "c"]
                .map(|app| replica(app, "old", "1200m"))
                .into();
        }),
    ];
    for (expected, change) in cases {
        let mut cluster = ClusterWorkloads::example();
        change(&mut cluster);
        let found = cluster.findings();
        assert!(found.contains(expected), "{expected}: {found}");
    }
}

#[test]
fn ordinary_clusters_are_not_refused() {
    let cases: &[Change] = &[
        |_| {},
        |c| c.taint_new_node("PreferNoSchedule"),
        |c| {
            c.taint_new_node("NoExecute");
            c.pods[0]["spec"]["tolerations"] = json!([{ "operator": "Exists" }]);
            c.add_daemon_set();
        },
        |c| {
            c.add_daemon_set();
            c.pods.push(pod("DaemonSet", "agent", "new", "0"));
        },
        |c| {
            c.add_daemon_set();
            c.daemon_sets[0]["spec"]["template"]["spec"]["nodeSelector"] = json!({ "os": "win" });
        },
        |c| {
            c.add_daemon_set();
            set_unready(&mut c.pods[2]);
        },
        |c| c.use_host_port(["TCP", "UDP"]),
        |c| c.bind_volume(&["old", "new"]),
        |c| c.bind_volume(&["old"]),
        |c| c.pods[0]["spec"]["affinity"] = anti_affinity("web", "kubernetes.io/hostname"),
        |c| c.pods[0]["spec"]["affinity"] = anti_affinity("db", "rack"),
        |c| {
            c.pods[0]["spec"]["affinity"] = anti_affinity("db", "kubernetes.io/hostname");
            c.pods[1]["metadata"]["namespace"] = "other".into();
        },
        |c| c.pods[0]["spec"]["containers"][0]["resources"]["requests"]["a.io/b"] = "1".into(),
        |c| {
            c.pods[1] = replica("spare", "new", "2");
            c.pods[1]["spec"]["priority"] = (-1).into();
        },
        |c| {
            c.pods[0] = replica("bare", "old", "9");
            c.pods[0]["metadata"]["ownerReferences"] = json!([]);
        },
        |c| {
            c.pods[0] = pod("StorageEngine", "engine", "old", "0");
            c.pods[0]["spec"]["nodeSelector"] = json!({ "kubernetes.io/hostname": "old" });
        },
        // These pods fit only as 1000 + 500 + 500 and 800 + 600 + 600, which a greedy search misses.
        |c| {
            c.nodes.push(node("other", "Debian"));
            c.pods = ["1", "800m", "600m", "600m", "500m", "500m"]
                .map(|cpu| replica(cpu, "old", cpu))
                .into();
        },
    ];
    for (index, change) in cases.iter().enumerate() {
        let mut cluster = ClusterWorkloads::example();
        change(&mut cluster);
        assert_eq!(cluster.findings(), "", "case {index}");
    }
}

#[test]
fn flag_overrides_only_the_named_workloads_and_never_a_node() {
    let mut cluster = ClusterWorkloads::example();
    cluster.add_daemon_set();
    cluster.pods[0] = replica("web", "old", "9");
    let hint = override_hint(&cluster.check_drain("old", &[])).unwrap();
    assert!(hint.ends_with("--allow-unavailable shop/agent,shop/web"));
    for (allowed, remaining) in [("shop/web", 1), ("shop", 0), ("sho", 2)] {
        let found = cluster.check_drain("old", &[allowed.to_owned()]);
        assert_eq!(found.len(), remaining, "{allowed}");
    }
    set_unready(&mut cluster.nodes[1]);
    let found = cluster.check_drain("old", &["shop".to_owned()]);
    assert_eq!((found.len(), override_hint(&found)), (1, None));
}

#[test]
fn wait_lasts_until_the_replacement_is_ready_even_after_a_repeated_drain() {
    let mut cluster = ClusterWorkloads::example();
    cluster.pods.push(replica("web", "new", "0"));
    cluster.drain();
    let mut after = cluster.drain();
    let missing = |after: &Replacements| list_findings(&after.find_missing(&[]), "\n");
    assert!(missing(&after).starts_with("shop/web has 1 of 2 ready pods (its controller"));
    assert!(after.find_missing(&["shop/web".to_owned()]).is_empty());

    let mut pending = replica("web", "", "1");
    pending["status"] =
        json!({ "conditions": [{ "type": "PodScheduled", "message": "0/2 nodes are available" }] });
    after.pods.push(pending);
    assert!(missing(&after).contains("0/2 nodes are available"));
    after.pods.push(replica("web", "other", "1"));
    assert_eq!(missing(&after), "");
}

#[test]
fn wait_ends_if_the_workload_is_scaled_down_or_deleted() {
    let mut after = ClusterWorkloads::example().drain();
    assert_eq!(after.find_missing(&[]).len(), 1);
    after.controllers[0]["spec"]["replicas"] = 0.into();
    assert!(after.find_missing(&[]).is_empty());
    after.controllers.clear();
    assert!(after.find_missing(&[]).is_empty());
}

#[test]
fn wait_ignores_pods_that_were_unready_or_lose_their_local_volume() {
    let cases: [Change; 2] = [|c| set_unready(&mut c.pods[0]), |c| c.bind_volume(&["old"])];
    for change in cases {
        let mut cluster = ClusterWorkloads::example();
        change(&mut cluster);
        assert!(cluster.drain().find_missing(&[]).is_empty());
    }
}

#[test]
fn operator_is_awaited_before_it_has_created_the_replacement() {
    let mut cluster = ClusterWorkloads::example();
    cluster.pods = ["old", "new"]
        .map(|node| pod("Postgres", "pg", node, "0"))
        .into();
    let mut after = cluster.drain();
    assert!(list_findings(&after.find_missing(&[]), "").contains("has 1 of 2 ready pods"));
    after.pods.push(pod("Postgres", "pg", "other", "0"));
    assert!(after.find_missing(&[]).is_empty());
}

#[test]
fn pods_that_end_on_their_own_are_awaited_only_while_one_is_unready() {
    let mut cluster = ClusterWorkloads::example();
    cluster.pods[0] = pod("Runner", "ci", "old", "0");
    cluster.pods[0]["spec"]["restartPolicy"] = "Never".into();
    let mut after = cluster.drain();
    assert!(after.find_missing(&[]).is_empty());
    after.pods.push(pod("Runner", "ci", "new", "0"));
    set_unready(&mut after.pods[1]);
    assert_eq!(after.find_missing(&[]).len(), 1);
}

#[test]
fn drain_waits_until_a_dns_pod_is_ready_on_another_node() {
    let dns = |node: &str, ready: bool| {
        let mut pod = replica("coredns", node, "0");
        pod["metadata"]["namespace"] = "kube-system".into();
        pod["metadata"]["labels"]["k8s-app"] = "kube-dns".into();
        if !ready {
            set_unready(&mut pod);
        }
        pod
    };
    let mut evicted = dns("old", true);
    evicted["metadata"]["deletionTimestamp"] = "2027-01-01T00:00:00Z".into();
    // The result is whether to evict a pod, or `None` if the drain may start.
    for (second, allowed, expected) in [
        (Some(dns("old", true)), "", Some(true)),
        (Some(dns("old", true)), "kube-system/coredns", None),
        (Some(evicted), "", Some(false)),
        (Some(dns("", false)), "", Some(false)),
        (Some(dns("new", false)), "", Some(false)),
        (Some(dns("new", true)), "", None),
        (None, "", None),
    ] {
        let mut cluster = ClusterWorkloads::example();
        cluster.pods.push(dns("old", true));
        cluster.pods.extend(second.clone());
        let handover = cluster.dns_handover("old", &[allowed.to_owned()]);
        let evicts = handover.map(|handover| handover.evict.is_some());
        assert_eq!(evicts, expected, "{second:?}");
    }
}
