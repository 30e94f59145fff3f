//! Finds the data and the workloads that exist only on one node, and are lost with it.

use serde::Serialize;
use serde_json::Value;

use crate::kube_objects::{
    control_plane_component, is_static_pod, items, name_of, pod_flags, text,
};

/// The flags whose files a new control plane creates itself.
const REPLACED_FILE_FLAGS: [&str; 28] = [
    "authentication-kubeconfig",
    "authorization-kubeconfig",
    "cert-file",
    "client-ca-file",
    "cluster-signing-cert-file",
    "cluster-signing-key-file",
    "data-dir",
    "encryption-provider-config",
    "etcd-cafile",
    "etcd-certfile",
    "etcd-keyfile",
    "key-file",
    "kubeconfig",
    "kubelet-client-certificate",
    "kubelet-client-key",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "proxy-client-cert-file",
    "proxy-client-key-file",
    "requestheader-client-ca-file",
    "root-ca-file",
    "service-account-key-file",
    "service-account-private-key-file",
    "service-account-signing-key-file",
    "tls-cert-file",
    "tls-private-key-file",
    "trusted-ca-file",
];

/// Descriptions of everything that exists only on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalData {
    /// The PersistentVolumes whose data is on the node.
    pub volumes: Vec<String>,
    /// The static pods other than the control plane's.
    pub static_pods: Vec<String>,
    /// The writable `hostPath` mounts of pods, except static pods and those of DaemonSets.
    pub host_paths: Vec<String>,
    /// The files that control plane flags name, except the usual keys and kubeconfigs.
    pub host_files: Vec<String>,
}

impl LocalData {
    /// Evaluates the cluster's Nodes and PersistentVolumes, and the pods of the named node.
    pub fn find(node: &str, nodes: &[Value], volumes: &[Value], pods: &[Value]) -> Self {
        let local = volumes
            .iter()
            .filter(|volume| is_local(volume, node, nodes));
        let mut found = Self {
            volumes: local.map(describe_volume).collect(),
            ..Self::default()
        };
        for pod in pods {
            let name = format!("{}/{}", text(&pod["metadata"]["namespace"]), name_of(pod));
            if let Some(component) = control_plane_component(pod) {
                for (flag, value) in pod_flags(pod) {
                    if value.starts_with('/')
                        && flag != "etcd-prefix"
                        && !REPLACED_FILE_FLAGS.contains(&flag.as_str())
                    {
                        found
                            .host_files
                            .push(format!("{component} --{flag}={value}"));
                    }
                }
            } else if is_static_pod(pod) {
                found.static_pods.push(name);
            } else if items(&pod["metadata"]["ownerReferences"])
                .all(|owner| owner["kind"] != "DaemonSet")
            {
                found
                    .host_paths
                    .extend(writable_host_paths(pod).map(|path| format!("{path} (pod {name})")));
            }
        }
        found
    }

    /// Returns one line for each item, which starts with the item's kind.
    pub fn lines(&self) -> Vec<String> {
        let kinds = [
            ("local volume", &self.volumes),
            ("static pod", &self.static_pods),
            ("host path", &self.host_paths),
            ("host file", &self.host_files),
        ];
        kinds
            .into_iter()
            .flat_map(|(kind, all)| all.iter().map(move |item| format!("{kind}: {item}")))
            .collect()
    }
}

fn is_local(volume: &Value, node: &str, nodes: &[Value]) -> bool {
    let spec = &volume["spec"];
    let terms = &spec["nodeAffinity"]["required"]["nodeSelectorTerms"];
    let is_directory = directory_of(volume).is_some();
    if terms.is_null() {
        // The data is on every node where a pod has ever used the volume. The current pods do not
        // show those nodes, because the workload may be stopped or may have been evicted.
        return is_directory && !spec["claimRef"].is_null();
    }
    let selects = |candidate: &Value| items(terms).any(|term| term_matches(term, candidate));
    nodes.iter().any(|own| name_of(own) == node && selects(own))
        && (is_directory
            || !nodes
                .iter()
                .any(|other| name_of(other) != node && selects(other)))
}

fn term_matches(term: &Value, node: &Value) -> bool {
    let holds = |rule: &Value, actual: &Value| match text(&rule["operator"]) {
        "In" => items(&rule["values"]).any(|value| value == actual),
        "NotIn" => items(&rule["values"]).all(|value| value != actual),
        "DoesNotExist" => actual.is_null(),
        _ => !actual.is_null(),
    };
    let metadata = &node["metadata"];
    items(&term["matchExpressions"])
        .all(|rule| holds(rule, &metadata["labels"][text(&rule["key"])]))
        && items(&term["matchFields"]).all(|rule| holds(rule, &metadata["name"]))
}

fn directory_of(volume: &Value) -> Option<&str> {
    let spec = &volume["spec"];
    spec["local"]["path"]
        .as_str()
        .or(spec["hostPath"]["path"].as_str())
}

fn describe_volume(volume: &Value) -> String {
    let spec = &volume["spec"];
    let claim = match spec["claimRef"]["name"].as_str() {
        Some(name) => format!("claim {}/{name}", text(&spec["claimRef"]["namespace"])),
        None => "unclaimed".to_owned(),
    };
    let place = directory_of(volume)
        .or(spec["csi"]["driver"].as_str())
        .unwrap_or("pinned to the node");
    let doubt = if spec["nodeAffinity"]["required"].is_null() {
        ", no node affinity, so it may have data on any node"
    } else {
        ""
    };
    format!("{} ({claim}, {place}{doubt})", name_of(volume))
}

fn writable_host_paths(pod: &Value) -> impl Iterator<Item = &str> {
    let spec = &pod["spec"];
    let is_written = move |volume: &&Value| {
        items(&spec["containers"])
            .chain(items(&spec["initContainers"]))
            .flat_map(|container| items(&container["volumeMounts"]))
            .any(|mount| {
                mount["name"] == volume["name"] && mount["readOnly"].as_bool() != Some(true)
            })
    };
    items(&spec["volumes"])
        .filter(is_written)
        .filter_map(|volume| volume["hostPath"]["path"].as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volume_is_local_unless_another_node_can_serve_it() {
        let nodes = ["a", "b"]
            .map(|name| json!({"metadata": {"name": name, "labels": {"host": name, "zone": "z"}}}));
        let pinned = |key: &str, value: &str| {
            let term =
                json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
            let affinity = json!({"required": {"nodeSelectorTerms": [term]}});
            json!({"metadata": {"name": value}, "spec": {"csi": {"driver": "lvm"}, "nodeAffinity": affinity}})
        };
        let directory = |claim: Value| {
            let spec = json!({"hostPath": {"path": "/data"}, "claimRef": claim});
            json!({"metadata": {"name": "dir"}, "spec": spec})
        };
        let volumes = [
            pinned("host", "a"),
            pinned("host", "b"),
            pinned("zone", "z"),
            directory(json!({"namespace": "db", "name": "pg"})),
            directory(Value::Null),
        ];
        // The node has no pods, as after a drain or with a workload that is scaled down.
        let found = LocalData::find("a", &nodes, &volumes, &[]);
        assert_eq!(
            found.volumes,
            [
                "a (unclaimed, lvm)",
                "dir (claim db/pg, /data, no node affinity, so it may have data on any node)"
            ]
        );
    }

    #[test]
    fn only_pods_and_files_that_nothing_replaces_are_listed() {
        let pod = |name: &str, owner: &str| {
            let mirror = (owner == "Node").then_some("hash");
            let container = json!({
                "command": ["x", "--tls-cert-file=/pki/a", "--profiling", "--audit-policy-file", "/audit"],
                "volumeMounts": [{"name": "rw"}, {"name": "ro", "readOnly": true}],
            });
            let volumes = ["rw", "ro"]
                .map(|name| json!({"name": name, "hostPath": {"path": format!("/{name}")}}));
            json!({
                "metadata": {
                    "name": name,
                    "namespace": "kube-system",
                    "annotations": {"kubernetes.io/config.mirror": mirror},
                    "ownerReferences": [{"kind": owner}],
                },
                "spec": {"nodeName": "a", "containers": [container], "volumes": volumes},
            })
        };
        let pods = [
            pod("kube-apiserver-a", "Node"),
            pod("etcd-backup-a", "Node"),
            pod("cni", "DaemonSet"),
            pod("db", "StatefulSet"),
        ];
        assert_eq!(
            LocalData::find("a", &[], &[], &pods).lines(),
            [
                "static pod: kube-system/etcd-backup-a",
                "host path: /rw (pod kube-system/db)",
                "host file: kube-apiserver --audit-policy-file=/audit",
            ]
        );
    }
}
