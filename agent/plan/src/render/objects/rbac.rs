//! The RBAC roles and bindings that the cluster needs.

use machine_config::MachineConfig;
use serde_json::{Value, json};

use super::{JOINING_NODES_GROUP, NODES_GROUP, PUBLIC_NAMESPACE, SYSTEM_NAMESPACE};
use crate::render::gates;

const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
const RBAC_V1: &str = "rbac.authorization.k8s.io/v1";

/// Returns the binding that gives the admin's kubeconfig its rights, if this Kubernetes version needs one.
pub(crate) fn admin_role_binding(config: &MachineConfig) -> Option<Value> {
    let name = "kubeadm:cluster-admins";
    gates::CLUSTER_ADMINS_GROUP
        .applies_to(*config.effective_kubernetes_version())
        .then(|| cluster_role_binding(name, "cluster-admin", &[group_subject(name)]))
}

/// Returns the roles and bindings that are not rendered together with a specific ConfigMap or
/// add-on.
pub(super) fn base_rbac_objects(config: &MachineConfig) -> Vec<Value> {
    let version = *config.effective_kubernetes_version();
    let mut objects = Vec::from_iter(admin_role_binding(config));
    // kubeadm creates this binding from 1.37, and in late patches of earlier versions. Without it,
    // every kubelet returns 403 to an API server whose client certificate has no group. It is
    // harmless on older versions.
    objects.push(cluster_role_binding(
        "kubeadm:apiserver-kubelet-client",
        "system:kubelet-api-admin",
        &[user_subject("kube-apiserver-kubelet-client")],
    ));
    let joining = [group_subject(JOINING_NODES_GROUP)];
    objects.push(cluster_role_binding(
        "kubeadm:kubelet-bootstrap",
        "system:node-bootstrapper",
        &joining,
    ));
    objects.push(cluster_role_binding(
        "kubeadm:node-autoapprove-bootstrap",
        "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
        &joining,
    ));
    objects.push(cluster_role_binding(
        "kubeadm:node-autoapprove-certificate-rotation",
        "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        &[group_subject(NODES_GROUP)],
    ));
    objects.push(json!({
        "apiVersion": RBAC_V1,
        "kind": "ClusterRole",
        "metadata": { "name": "kubeadm:get-nodes" },
        "rules": [{ "apiGroups": [""], "resources": ["nodes"], "verbs": ["get"] }],
    }));
    objects.push(cluster_role_binding(
        "kubeadm:get-nodes",
        "kubeadm:get-nodes",
        &joining,
    ));
    if gates::NODE_READS_ONLY_OWN_NODE_OBJECT.applies_to(version) {
        // A worker's agent reads the other nodes to check that one can take its pods before it goes
        // down, to discover control planes, and to set its firewall and pod routes.
        let name = "machined:read-nodes";
        objects.push(json!({
            "apiVersion": RBAC_V1,
            "kind": "ClusterRole",
            "metadata": { "name": name },
            "rules": [{
                "apiGroups": [""],
                "resources": ["nodes"],
                "verbs": ["get", "list", "watch"],
            }],
        }));
        objects.push(cluster_role_binding(
            name,
            name,
            &[group_subject(NODES_GROUP)],
        ));
    }
    objects.extend(reader_role_and_binding(
        SYSTEM_NAMESPACE,
        "kubeadm:kubeadm-certs",
        "secrets",
        "kubeadm-certs",
        &joining,
    ));
    objects.extend(reader_role_and_binding(
        PUBLIC_NAMESPACE,
        "kubeadm:bootstrap-signer-clusterinfo",
        "configmaps",
        "cluster-info",
        &[user_subject("system:anonymous")],
    ));
    objects
}

/// Returns a Role that allows `get` on one object, and a RoleBinding for `subjects`.
pub(super) fn reader_role_and_binding(
    namespace: &str,
    name: &str,
    resources: &str,
    object: &str,
    subjects: &[Value],
) -> [Value; 2] {
    let metadata = json!({ "name": name, "namespace": namespace });
    [
        json!({
            "apiVersion": RBAC_V1,
            "kind": "Role",
            "metadata": metadata,
            "rules": [{
                "apiGroups": [""],
                "resources": [resources],
                "resourceNames": [object],
                "verbs": ["get"],
            }],
        }),
        json!({
            "apiVersion": RBAC_V1,
            "kind": "RoleBinding",
            "metadata": metadata,
            "roleRef": { "apiGroup": RBAC_GROUP, "kind": "Role", "name": name },
            "subjects": subjects,
        }),
    ]
}

pub(super) fn cluster_role_binding(name: &str, role: &str, subjects: &[Value]) -> Value {
    json!({
        "apiVersion": RBAC_V1,
        "kind": "ClusterRoleBinding",
        "metadata": { "name": name },
        "roleRef": { "apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": role },
        "subjects": subjects,
    })
}

pub(super) fn cluster_role(name: &str, rules: Value) -> Value {
    json!({
        "apiVersion": RBAC_V1,
        "kind": "ClusterRole",
        "metadata": { "name": name },
        "rules": rules,
    })
}

pub(super) fn group_subject(name: &str) -> Value {
    json!({ "apiGroup": RBAC_GROUP, "kind": "Group", "name": name })
}

fn user_subject(name: &str) -> Value {
    json!({ "apiGroup": RBAC_GROUP, "kind": "User", "name": name })
}

/// Returns an RBAC subject for a ServiceAccount in `kube-system`.
pub(super) fn service_account_subject(name: &str) -> Value {
    json!({ "kind": "ServiceAccount", "name": name, "namespace": SYSTEM_NAMESPACE })
}
