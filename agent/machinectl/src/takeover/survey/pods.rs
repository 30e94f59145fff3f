//! Extracts the facts that a takeover depends on from the pods of an old Node.

use std::net::IpAddr;

use machine_cluster::kube_objects::{control_plane_component, items, pod_flags, text};
use machine_cluster::survey::takeover::{HostPath, LiveNode};
use serde_json::{Value, json};

pub(super) fn add_pod_facts(node: &mut LiveNode, pods: &[Value]) {
    node.needs_flannel_plugin = pods.iter().any(needs_flannel_plugin);
    node.pod_addresses = pods.iter().flat_map(own_addresses).collect();
    node.host_paths = pods.iter().flat_map(daemon_set_host_paths).collect();
    for pod in pods {
        match control_plane_component(pod) {
            Some("etcd") => node.flags.insert("etcd", etcd_flags(pod)),
            Some(component) => node.flags.insert(component, pod_flags(pod)),
            None => continue,
        };
    }
}

/// Talos has Flannel's CNI plugin in its OS image, so its Flannel pods do not install the plugin.
fn needs_flannel_plugin(pod: &Value) -> bool {
    items(&pod["spec"]["containers"]).any(|container| container["name"] == "kube-flannel")
        && !items(&pod["spec"]["volumes"])
            .any(|volume| text(&volume["hostPath"]["path"]).starts_with("/opt/cni"))
}

fn own_addresses(pod: &Value) -> impl Iterator<Item = IpAddr> {
    let has_own = pod["spec"]["hostNetwork"] != true && pod["status"]["phase"] == "Running";
    items(&pod["status"]["podIPs"])
        .filter(move |_| has_own)
        .filter_map(|entry| text(&entry["ip"]).parse().ok())
}

fn daemon_set_host_paths(pod: &Value) -> Vec<HostPath> {
    let metadata = &pod["metadata"];
    let mut owners = items(&metadata["ownerReferences"]);
    let Some(owner) = owners.find(|owner| owner["kind"] == "DaemonSet") else {
        return Vec::new();
    };
    let name = format!("{}/{}", text(&metadata["namespace"]), text(&owner["name"]));
    items(&pod["spec"]["volumes"])
        .map(|volume| &volume["hostPath"])
        .filter(|volume| volume.is_object())
        .map(|volume| HostPath {
            daemon_set: name.clone(),
            path: text(&volume["path"]).to_owned(),
            kind: text(&volume["type"]).to_owned(),
        })
        .collect()
}

/// etcd also reads each flag from a variable.
fn etcd_flags(pod: &Value) -> Vec<(String, String)> {
    let container = &pod["spec"]["containers"][0];
    let variables = items(&container["env"]).filter_map(|variable| {
        let name = text(&variable["name"]).strip_prefix("ETCD_")?;
        let value = variable["value"]
            .as_str()
            .filter(|value| !value.is_empty())?;
        Some((name.to_lowercase().replace('_', "-"), value.to_owned()))
    });
    let words = items(&container["command"]).chain(items(&container["args"]));
    variables
        .chain(parse_etcd_command(words.map(text)))
        .collect()
}

/// etcd accepts flags with one dash, and a pod may start etcd from a shell script.
pub(super) fn parse_etcd_command<'a>(
    words: impl Iterator<Item = &'a str>,
) -> Vec<(String, String)> {
    let with_two_dashes = |word: &str| match word.strip_prefix('-') {
        Some(rest) if rest.starts_with(char::is_alphabetic) => format!("--{rest}"),
        _ => word.to_owned(),
    };
    let words: Vec<_> = words
        .flat_map(str::split_whitespace)
        .filter(|word| *word != "\\")
        .map(with_two_dashes)
        .collect();
    pod_flags(&json!({ "spec": { "containers": [{ "command": words }] } }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(pod: Value) -> LiveNode {
        let mut node = LiveNode::default();
        add_pod_facts(&mut node, &[pod]);
        node
    }

    #[test]
    fn flannel_needs_the_plugin_unless_its_pod_installs_it() {
        for (name, path, expected) in [
            ("kube-flannel", "/etc/cni/net.d", true),
            ("kube-flannel", "/opt/cni/bin", false),
            ("other", "/etc/cni/net.d", false),
        ] {
            let volume = json!({ "hostPath": { "path": path } });
            let pod = json!({ "spec": { "containers": [{ "name": name }], "volumes": [volume] } });
            assert_eq!(needs_flannel_plugin(&pod), expected, "{pod}");
        }
    }

    #[test]
    fn etcd_settings_are_found_in_every_spelling() {
        let annotations = json!({ "kubernetes.io/config.mirror": "x" });
        let metadata =
            json!({ "name": "etcd-a", "namespace": "kube-system", "annotations": annotations });
        for container in [
            json!({ "command": ["etcd", "--force-new-cluster", "--name=a"] }),
            json!({ "command": ["sh", "-c", "exec etcd --force-new-cluster \\\n --name a"] }),
            json!({ "args": ["-force-new-cluster=true"] }),
            json!({ "env": [{ "name": "ETCD_FORCE_NEW_CLUSTER", "value": "true" }] }),
        ] {
            let spec = json!({ "nodeName": "a", "containers": [container] });
            let node = facts(json!({ "metadata": metadata, "spec": spec }));
            assert_eq!(
                node.flag_values("etcd", "force-new-cluster"),
                ["true"],
                "{spec}"
            );
        }
    }

    #[test]
    fn only_running_pods_with_their_own_network_have_addresses() {
        for (host_network, phase, count) in [
            (false, "Running", 1),
            (true, "Running", 0),
            (false, "Failed", 0),
        ] {
            let status = json!({ "phase": phase, "podIPs": [{ "ip": "10.0.0.7" }] });
            let node = facts(json!({ "spec": { "hostNetwork": host_network }, "status": status }));
            assert_eq!(node.pod_addresses.len(), count, "{host_network} {phase}");
        }
    }

    #[test]
    fn only_daemon_sets_report_their_host_paths() {
        let volumes = json!([{ "hostPath": { "path": "/c", "type": "File" } }, { "emptyDir": {} }]);
        let paths = |kind: &str| {
            let metadata =
                json!({ "namespace": "a", "ownerReferences": [{ "kind": kind, "name": "b" }] });
            facts(json!({ "metadata": metadata, "spec": { "volumes": volumes } })).host_paths
        };
        let expected = HostPath {
            daemon_set: "a/b".to_owned(),
            path: "/c".to_owned(),
            kind: "File".to_owned(),
        };
        assert_eq!(paths("DaemonSet"), [expected]);
        assert_eq!(paths("ReplicaSet"), []);
    }
}
