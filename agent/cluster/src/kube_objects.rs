//! Reads the fields of Nodes and pods from their JSON.

use std::net::IpAddr;

use serde_json::Value;

/// Returns the elements of an array, and nothing for any other value.
pub fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(&[][..], Vec::as_slice).iter()
}

/// Returns the content of a string, and an empty string for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Returns the second number of a version such as `v1.36.2` or `3.6.4`.
pub fn minor_version(version: &str) -> Option<u16> {
    version.split('.').nth(1)?.parse().ok()
}

/// Whether a Node reports machined as its OS. A name or an address does not identify a new
/// machine, because a new machine may reuse those of a retired machine.
pub fn is_machined_node(node: &Value) -> bool {
    text(&node["status"]["nodeInfo"]["osImage"]).starts_with("machined")
}

/// Returns a Node's IP addresses, starting with the internal ones.
pub fn node_addresses(node: &Value) -> Vec<IpAddr> {
    let mut entries: Vec<_> = items(&node["status"]["addresses"]).collect();
    entries.sort_by_key(|entry| entry["type"] != "InternalIP");
    entries
        .iter()
        .filter_map(|entry| text(&entry["address"]).parse().ok())
        .collect()
}

pub fn is_static_pod(pod: &Value) -> bool {
    pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_string()
}

/// Returns the control plane component that a static pod runs. kubeadm and Talos name their pods alike.
pub fn control_plane_component(pod: &Value) -> Option<&'static str> {
    if !is_static_pod(pod) || pod["metadata"]["namespace"] != "kube-system" {
        return None;
    }
    let name = name_of(pod)
        .strip_suffix(text(&pod["spec"]["nodeName"]))?
        .strip_suffix('-')?;
    [
        "etcd",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
    ]
    .into_iter()
    .find(|component| *component == name)
}

/// Returns the name and the value of each flag of a pod's first container, in order.
pub fn pod_flags(pod: &Value) -> Vec<(String, String)> {
    let container = &pod["spec"]["containers"][0];
    let mut words = items(&container["command"])
        .chain(items(&container["args"]))
        .map(text)
        .peekable();
    let mut flags = Vec::new();
    while let Some(word) = words.next() {
        if let Some(flag) = word.strip_prefix("--") {
            let (name, value) = flag.split_once('=').unwrap_or_else(|| {
                (
                    flag,
                    words
                        .next_if(|next| !next.starts_with('-'))
                        .unwrap_or("true"),
                )
            });
            flags.push((name.replace('_', "-"), value.to_owned()));
        }
    }
    flags
}
