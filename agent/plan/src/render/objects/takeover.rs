//! Decides how the add-ons of a kubeadm or Talos cluster are replaced at the end of a takeover.

use serde_json::{Value, json};

use super::{CONFLICT_POLICY_ANNOTATION, CONFLICT_POLICY_KEEP_EDITS, SYSTEM_NAMESPACE, config_map};

/// The Node label that keeps an old worker in the cluster after a takeover. Its value must be `true`.
pub const KEEP_WORKER_LABEL: &str = "machined/keep-after-takeover";

/// Returns the ConfigMap that exists from the first join until the old add-ons have been replaced.
#[must_use]
pub fn takeover_marker() -> Value {
    let text = "machined is taking over this cluster, and deletes this ConfigMap after replacing kube-proxy and CoreDNS.";
    config_map(
        SYSTEM_NAMESPACE,
        "machined-takeover",
        json!({ "description": text }),
    )
}

/// Returns the next step for a control plane without `cluster.takeover` that finds these old Nodes.
#[must_use]
pub fn old_nodes_hint(names: &[String]) -> String {
    format!(
        "if old machines are still in use, add cluster.takeover to this machine's config; if they \
         are retired and an etcd restore brought their Nodes back, run: kubectl delete node {}",
        names.join(" ")
    )
}

/// The change that an existing add-on object needs before the agent applies its own version.
#[derive(Debug, Clone, PartialEq)]
pub enum Adoption {
    /// Leave the object's fields with their present managers.
    Keep,
    /// Send this merge patch, which assigns all fields to the agent. The next server-side apply then
    /// removes the fields that the agent's version lacks.
    TakeFields(Value),
    /// Delete the object, because it cannot be converted in place.
    Recreate,
}

/// Decides how the field manager `manager` takes over `existing`, in order to apply `wanted`.
#[must_use]
pub fn decide_adoption(wanted: &Value, existing: &Value, manager: &str) -> Adoption {
    let metadata = &existing["metadata"];
    let entries = metadata["managedFields"].as_array().into_iter().flatten();
    let (mut kept, replaced): (Vec<Value>, Vec<Value>) = entries
        .cloned()
        .partition(|entry| entry["subresource"].is_string());
    // A ServiceAccount may have the user's image pull secrets, and running pods use its tokens.
    if wanted["kind"] == "ServiceAccount"
        || wanted["metadata"]["annotations"][CONFLICT_POLICY_ANNOTATION]
            == CONFLICT_POLICY_KEEP_EDITS
        || replaced.iter().any(|entry| entry["manager"] == manager)
    {
        return Adoption::Keep;
    }
    let immutable_field_differs = ["/spec/selector", "/roleRef"]
        .into_iter()
        .any(|field| wanted.pointer(field) != existing.pointer(field));
    if immutable_field_differs || replaced.is_empty() {
        return Adoption::Recreate;
    }
    let mut fields = json!({});
    for entry in &replaced {
        add_fields(&mut fields, &entry["fieldsV1"]);
    }
    kept.push(json!({
        "manager": manager,
        "operation": "Apply",
        "apiVersion": wanted["apiVersion"],
        "fieldsType": "FieldsV1",
        "fieldsV1": fields,
    }));
    Adoption::TakeFields(json!({ "metadata": {
        "resourceVersion": metadata["resourceVersion"],
        "managedFields": kept,
    } }))
}

/// Adds a field set in the `FieldsV1` format to the object `union`.
fn add_fields(union: &mut Value, fields: &Value) {
    let (Some(union), Some(fields)) = (union.as_object_mut(), fields.as_object()) else {
        return;
    };
    for (name, children) in fields {
        add_fields(
            union.entry(name.clone()).or_insert_with(|| json!({})),
            children,
        );
    }
}

/// The next step for the old CoreDNS Deployment once the agent's DaemonSet exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldDnsDecision {
    Delete,
    /// Only the old pods answer queries so far.
    Wait,
    /// A DNS Service does not select the new pods, so it still needs the old pods.
    Keep,
}

/// Decides whether the cluster's DNS keeps working without the old `deployment`. `services` are
/// the Services in its namespace.
#[must_use]
pub fn decide_old_dns(
    deployment: &Value,
    daemon_set: &Value,
    services: &[Value],
) -> OldDnsDecision {
    // Kubespray names its DNS Service `coredns`.
    let selects_new_pods = services
        .iter()
        .filter(|service| {
            service["metadata"]["name"] == "kube-dns" || is_dns_service_of(service, deployment)
        })
        .all(|service| selects_pods_of(service, daemon_set));
    let is_positive = |count: &Value| count.as_u64().is_some_and(|count| count > 0);
    if !selects_new_pods {
        OldDnsDecision::Keep
    } else if is_positive(&deployment["status"]["availableReplicas"])
        && !is_positive(&daemon_set["status"]["numberAvailable"])
    {
        OldDnsDecision::Wait
    } else {
        OldDnsDecision::Delete
    }
}

/// Whether the Service sends port 53 to the pods of a Deployment or DaemonSet.
#[must_use]
pub fn is_dns_service_of(service: &Value, workload: &Value) -> bool {
    let mut ports = service["spec"]["ports"].as_array().into_iter().flatten();
    ports.any(|port| port["port"] == 53) && selects_pods_of(service, workload)
}

fn selects_pods_of(service: &Value, workload: &Value) -> bool {
    let labels = &workload["spec"]["template"]["metadata"]["labels"];
    service["spec"]["selector"]
        .as_object()
        .is_some_and(|selector| selector.iter().all(|(key, value)| labels[key] == *value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_all_managers_are_adopted_once_and_another_selector_recreates() {
        let wanted = json!({ "apiVersion": "apps/v1", "kind": "DaemonSet" });
        let mut existing = json!({ "metadata": { "managedFields": [
            { "manager": "kubeadm", "fieldsV1": { "f:spec": { "f:a": {} } } },
            { "manager": "kubectl-edit", "fieldsV1": { "f:spec": { "f:b": {} } } },
            { "manager": "controller", "subresource": "status", "fieldsV1": { "f:status": {} } },
        ] } });
        let Adoption::TakeFields(patch) = decide_adoption(&wanted, &existing, "machined") else {
            panic!("the object is not converted in place");
        };
        let entries = &patch["metadata"]["managedFields"];
        assert_eq!(entries[0]["manager"], "controller");
        assert_eq!(
            entries[1]["fieldsV1"],
            json!({ "f:spec": { "f:a": {}, "f:b": {} } })
        );
        assert_eq!(decide_adoption(&wanted, &patch, "machined"), Adoption::Keep);

        existing["spec"]["selector"]["matchLabels"]["tier"] = "node".into();
        assert_eq!(
            decide_adoption(&wanted, &existing, "machined"),
            Adoption::Recreate
        );
    }

    #[test]
    fn old_dns_is_not_deleted_while_the_service_depends_on_it() {
        for (old, new, selector, expected) in [
            (2, 0, "kube-dns", OldDnsDecision::Wait),
            (2, 1, "kube-dns", OldDnsDecision::Delete),
            (0, 0, "kube-dns", OldDnsDecision::Delete),
            (2, 1, "other", OldDnsDecision::Keep),
        ] {
            let mut deployment = json!({ "status": { "availableReplicas": old } });
            deployment["spec"]["template"]["metadata"]["labels"]["k8s-app"] = selector.into();
            let mut daemon_set = json!({ "status": { "numberAvailable": new } });
            daemon_set["spec"]["template"]["metadata"]["labels"]["k8s-app"] = "kube-dns".into();
            for name in ["kube-dns", "coredns"] {
                let spec =
                    json!({ "selector": { "k8s-app": selector }, "ports": [{ "port": 53 }] });
                let services = [
                    json!({ "metadata": { "name": name }, "spec": spec }),
                    json!({ "metadata": { "name": "metrics-server" } }),
                ];
                assert_eq!(
                    decide_old_dns(&deployment, &daemon_set, &services),
                    expected
                );
            }
        }
    }
}
