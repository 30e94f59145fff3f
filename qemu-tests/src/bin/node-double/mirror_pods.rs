//! Mocks the kubelet's mirror pods, which show static pods in the Kubernetes API. kubeadm reads the
//! addresses of the etcd members from them.

use serde_json::{Value, json};

use crate::http::KubectlProxy;
use crate::kubelet::manifests;
use crate::manifest::PodSpec;

const PODS: &str = "/api/v1/namespaces/kube-system/pods";
const MIRROR: &str = "kubernetes.io/config.mirror";

/// Creates and deletes mirror pods to match the manifests. `pods` is the node's pod list.
pub(crate) async fn sync(proxy: &KubectlProxy, node: &str, pods: &Value) -> anyhow::Result<()> {
    let mut missing = Vec::new();
    for text in manifests()?.into_values() {
        missing.push((PodSpec::parse(&text)?, text));
    }
    for pod in pods["items"].as_array().into_iter().flatten() {
        let metadata = &pod["metadata"];
        let (Some(name), Some(uid)) = (
            metadata["name"].as_str(),
            metadata["annotations"][MIRROR].as_str(),
        ) else {
            continue;
        };
        let path = format!("{PODS}/{name}");
        if !missing.iter().any(|(spec, _)| spec.uid == uid) {
            let now = json!({ "gracePeriodSeconds": 0 });
            proxy.request_ok("DELETE", &path, "json", &now).await?;
        } else if pod["status"]["phase"] == "Pending" {
            let ready = json!({ "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] } });
            proxy
                .request_ok(
                    "PATCH",
                    &format!("{path}/status"),
                    "merge-patch+json",
                    &ready,
                )
                .await?;
        }
        missing.retain(|(spec, _)| spec.uid != uid);
    }
    for (spec, text) in missing {
        let path = format!("/api/v1/nodes/{node}");
        let (_, owner) = proxy.request("GET", &path, "json", &Value::Null).await?;
        let mut pod: Value = serde_saphyr::from_str(&text)?;
        pod["spec"]["nodeName"] = node.into();
        pod["spec"]["tolerations"] = json!([{ "operator": "Exists", "effect": "NoExecute" }]);
        let metadata = &mut pod["metadata"];
        metadata["name"] = format!("{}-{node}", spec.name).into();
        metadata["annotations"][MIRROR] = spec.uid.into();
        metadata["annotations"]["kubernetes.io/config.source"] = "file".into();
        metadata["ownerReferences"] = json!([{
            "apiVersion": "v1", "kind": "Node", "name": node, "uid": owner["metadata"]["uid"], "controller": true,
        }]);
        proxy.request_ok("POST", PODS, "json", &pod).await?;
    }
    Ok(())
}
