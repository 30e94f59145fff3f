//! Warnings about objects in manifests that the API server will refuse. The messages name an object
//! and never quote a value, because a manifest may hold secrets.

use std::collections::BTreeSet;

use crate::machine::MachineConfig;
use crate::rules::is_unavailable_built_in_api;
use crate::yaml::{self, YamlNode};

/// The paths of the pod specs in Pods, workloads and CronJobs.
const POD_SPEC_PATHS: [&str; 3] = [
    "spec",
    "spec.template.spec",
    "spec.jobTemplate.spec.template.spec",
];

/// The API groups with pods and Services. Custom resources may allow duplicates.
const WORKLOAD_API_VERSIONS: [&str; 3] = ["v1", "apps/v1", "batch/v1"];

pub(super) fn manifest_warnings(config: &MachineConfig) -> Vec<String> {
    let manifests = config.network_addon().manifests().iter();
    let manifests = manifests.chain(config.extra_manifests());
    let objects = manifests.flat_map(|manifest| yaml::parse(manifest, &mut Vec::new()));
    let minor = config.configured_kubernetes_version().minor();
    objects
        .filter_map(|object| object_warning(&object, minor))
        .collect()
}

fn object_warning(object: &YamlNode, minor: u16) -> Option<String> {
    let (api_version, kind) = (text_at(object, "apiVersion")?, text_at(object, "kind")?);
    let reason = if is_unavailable_built_in_api(minor, api_version, kind) {
        format!("Kubernetes 1.{minor} does not serve this kind in {api_version}")
    } else {
        let list = list_with_duplicates(object)
            .filter(|_| WORKLOAD_API_VERSIONS.contains(&api_version))?;
        format!("server-side apply allows no duplicates in {list}")
    };
    let name = text_at(object, "metadata.name")?;
    Some(format!(
        "the API server will refuse the {kind} {name} of a manifest or chart: {reason}"
    ))
}

/// Returns the name of a list in which two entries have the same server-side apply key.
fn list_with_duplicates(object: &YamlNode) -> Option<&'static str> {
    let mut lists = vec![("ports", "port", entries_at(object, "spec.ports"))];
    for pod in POD_SPEC_PATHS
        .iter()
        .filter_map(|path| node_at(object, path))
    {
        for (list, key) in [
            ("volumes", "name"),
            ("imagePullSecrets", "name"),
            ("hostAliases", "ip"),
        ] {
            lists.push((list, key, entries_at(pod, list)));
        }
        let containers = ["containers", "initContainers"].into_iter();
        for container in containers.flat_map(|list| entries_at(pod, list)) {
            for (list, key) in [
                ("env", "name"),
                ("ports", "containerPort"),
                ("volumeMounts", "mountPath"),
            ] {
                lists.push((list, key, entries_at(container, list)));
            }
        }
    }
    let found = lists.into_iter().find(|(_, key, entries)| {
        let mut seen = BTreeSet::new();
        let mut keys = entries.iter().filter_map(|entry| {
            Some((
                text_at(entry, key)?,
                text_at(entry, "protocol").unwrap_or("TCP"),
            ))
        });
        keys.any(|key| !seen.insert(key))
    });
    found.map(|(list, ..)| list)
}

fn node_at<'a>(node: &'a YamlNode, path: &str) -> Option<&'a YamlNode> {
    path.split('.').try_fold(node, YamlNode::get)
}

fn text_at<'a>(node: &'a YamlNode, path: &str) -> Option<&'a str> {
    node_at(node, path)?.text()
}

fn entries_at<'a>(node: &'a YamlNode, path: &str) -> &'a [YamlNode] {
    node_at(node, path).map_or(&[], YamlNode::list_entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(api_version: &str, kind: &str, spec: &str) -> String {
        let text = format!(
            "{{apiVersion: {api_version}, kind: {kind}, metadata: {{name: a}}, spec: {spec}}}"
        );
        object_warning(&yaml::parse(&text, &mut Vec::new())[0], 37).unwrap_or_default()
    }

    #[test]
    fn duplicate_list_keys_and_removed_apis_are_reported() {
        let deployment = |fields: &str| {
            let spec = format!("{{template: {{spec: {{containers: [{{{fields}}}]}}}}}}");
            warning("apps/v1", "Deployment", &spec)
        };
        assert!(deployment("env: [{name: A}, {name: A}]").ends_with("duplicates in env"));
        let same = "ports: [{containerPort: 53}, {containerPort: 53, protocol: TCP}]";
        assert!(deployment(same).ends_with("duplicates in ports"));
        assert_eq!(deployment(&same.replace("TCP", "UDP")), "");
        let ports = "{ports: [{port: 80}, {port: 80}]}";
        assert!(warning("v1", "Service", ports).ends_with("duplicates in ports"));
        assert_eq!(warning("example.com/v1", "Service", ports), "");
        assert!(warning("policy/v1beta1", "PodDisruptionBudget", "{}").contains("does not serve"));
    }
}
