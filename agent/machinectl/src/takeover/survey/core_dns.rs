//! Finds the parts of the old CoreDNS pods that the agent's CoreDNS pods do not have.

use machine_cluster::kube_objects::{items, text};
use serde_json::Value;

/// Describes everything that the old `pod` spec loses. `files` is the data of the ConfigMap `coredns`.
pub(super) fn losses(pod: &Value, files: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for volume in items(&pod["volumes"]) {
        let source = &volume["configMap"];
        if source["name"] == "coredns" {
            let mut keys: Vec<_> = items(&source["items"])
                .map(|item| text(&item["key"]))
                .collect();
            if keys.is_empty() {
                keys.extend(
                    files
                        .as_object()
                        .into_iter()
                        .flatten()
                        .map(|(key, _)| key.as_str()),
                );
            }
            // An upgrade with kubeadm may leave a backup, which CoreDNS does not read.
            keys.retain(|key| !["Corefile", "Corefile-backup"].contains(key));
            found.extend(keys.iter().map(|key| format!("the file {key}")));
        } else if volume["emptyDir"].is_null() {
            found.push(format!("the volume {}", text(&volume["name"])));
        }
    }
    for container in items(&pod["containers"])
        .skip(1)
        .chain(items(&pod["initContainers"]))
    {
        found.push(format!("the container {}", text(&container["name"])));
    }
    let container = &pod["containers"][0];
    // Variables such as GOMEMLIMIT, which Talos sets, only tune the Go runtime.
    for name in items(&container["env"]).map(|variable| text(&variable["name"])) {
        if !["GOGC", "GOMAXPROCS", "GOMEMLIMIT"].contains(&name) {
            found.push(format!("the environment variable {name}"));
        }
    }
    if items(&container["envFrom"]).next().is_some() {
        found.push("the environment variables from envFrom".to_owned());
    }
    // These settings change the upstream servers and host names that CoreDNS reads from its pod.
    for field in ["dnsConfig", "hostAliases"] {
        if !pod[field].is_null() {
            found.push(format!("the pod's {field}"));
        }
    }
    if pod["dnsPolicy"] != "Default" {
        found.push(format!("the dnsPolicy {}", text(&pod["dnsPolicy"])));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const KUBEADM: &str =
        include_str!("../../../../plan/tests/conformance/kubeadm-1.36.8/objects/Deployment.json");

    #[test]
    fn only_additions_to_the_default_pod_are_lost() {
        let deployment: Value = serde_json::from_str(KUBEADM).unwrap();
        let mut pod = deployment["spec"]["template"]["spec"].clone();
        let files = json!({ "Corefile": "", "Corefile-backup": "", "hosts": "" });
        assert!(losses(&pod, &files).is_empty());
        for mounted in [
            json!([{ "key": "Corefile" }, { "key": "hosts" }]),
            Value::Null,
        ] {
            pod["volumes"][0]["configMap"]["items"] = mounted;
            assert_eq!(losses(&pod, &files), ["the file hosts"]);
        }
        pod["volumes"] =
            json!([{ "name": "tmp", "emptyDir": {} }, { "name": "zones", "secret": {} }]);
        pod["containers"] =
            json!([{ "env": [{ "name": "GOMEMLIMIT" }, { "name": "ZONE" }] }, { "name": "sync" }]);
        assert_eq!(
            losses(&pod, &files),
            [
                "the volume zones",
                "the container sync",
                "the environment variable ZONE"
            ]
        );
    }

    #[test]
    fn resolver_settings_of_the_pod_are_lost() {
        let pod = json!({
            "dnsPolicy": "None",
            "dnsConfig": { "nameservers": ["192.0.2.53"] },
            "hostAliases": [{ "ip": "192.0.2.7", "hostnames": ["db"] }],
        });
        assert_eq!(
            losses(&pod, &Value::Null),
            [
                "the pod's dnsConfig",
                "the pod's hostAliases",
                "the dnsPolicy None"
            ]
        );
    }
}
