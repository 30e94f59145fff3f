//! Tests that a cluster has the objects and RBAC permissions that a stock `kubeadm join` of each
//! version needs.
//!
//! The object names are those that kubeadm requests. `just adapters` also runs the real kubeadm of the newest version.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod support;

use std::collections::BTreeSet;

use machine_config::KubernetesVersion;
use serde_json::Value;

const CONFIG: &str = include_str!("golden/v1.20.2-controlplane/config.yaml");
/// The group of clients that authenticate with a bootstrap token.
const BOOTSTRAPPERS: &str = "system:bootstrappers:kubeadm:default-node-token";
const NODES: &str = "system:nodes";
const ANONYMOUS: &str = "system:anonymous";

type Row = (
    u16,
    u16,
    &'static str,
    &'static str,
    &'static str,
    &'static [&'static str],
);

/// The ConfigMaps that kubeadm reads: `(first minor version, end of the range (exclusive),
/// namespace, name, key, readers)`.
const CONFIG_MAPS: &[Row] = &[
    (
        20,
        99,
        "kube-public",
        "cluster-info",
        "kubeconfig",
        &[ANONYMOUS],
    ),
    (
        20,
        99,
        "kube-system",
        "kubeadm-config",
        "ClusterConfiguration",
        &[BOOTSTRAPPERS, NODES],
    ),
    (
        20,
        21,
        "kube-system",
        "kubelet-config-1.20",
        "kubelet",
        &[BOOTSTRAPPERS, NODES],
    ),
    (
        21,
        22,
        "kube-system",
        "kubelet-config-1.21",
        "kubelet",
        &[BOOTSTRAPPERS, NODES],
    ),
    (
        22,
        23,
        "kube-system",
        "kubelet-config-1.22",
        "kubelet",
        &[BOOTSTRAPPERS, NODES],
    ),
    // 1.23 first requests the name without a version, is denied, and then requests this name.
    (
        23,
        24,
        "kube-system",
        "kubelet-config-1.23",
        "kubelet",
        &[BOOTSTRAPPERS, NODES],
    ),
    (
        24,
        99,
        "kube-system",
        "kubelet-config",
        "kubelet",
        &[BOOTSTRAPPERS, NODES],
    ),
    (
        20,
        99,
        "kube-system",
        "kube-proxy",
        "config.conf",
        &[BOOTSTRAPPERS],
    ),
];

/// The ClusterRoles that a join needs, each with the group that must be bound to it.
const CLUSTER_ROLE_BINDINGS: &[(&str, &str)] = &[
    ("system:node-bootstrapper", BOOTSTRAPPERS),
    (
        "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
        BOOTSTRAPPERS,
    ),
    (
        "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        NODES,
    ),
    ("kubeadm:get-nodes", BOOTSTRAPPERS),
];

fn objects(minor: u16) -> Vec<Value> {
    let text = CONFIG.replace("v1.20.2", &format!("v1.{minor}.3"));
    support::objects(&support::config(&text))
}

fn versions() -> impl Iterator<Item = u16> {
    KubernetesVersion::OLDEST_ACCEPTED_MINOR..=KubernetesVersion::NEWEST_MINOR
}

fn subjects(binding: &Value) -> BTreeSet<&str> {
    let list = binding["subjects"].as_array().unwrap().iter();
    list.map(|subject| subject["name"].as_str().unwrap())
        .collect()
}

/// Returns the subjects that the Roles and RoleBindings of a namespace allow to read a ConfigMap.
fn readers<'a>(objects: &'a [Value], namespace: &str, map: &str) -> BTreeSet<&'a str> {
    let in_namespace = |kind: &'static str| {
        let has_kind = move |object: &&Value| object["kind"] == kind;
        let of_kind = objects.iter().filter(has_kind);
        of_kind.filter(|object| object["metadata"]["namespace"] == namespace)
    };
    let reads = |role: &&Value| {
        let rule = &role["rules"][0];
        rule["resources"][0] == "configmaps"
            && rule["resourceNames"][0] == map
            && rule["verbs"][0] == "get"
    };
    let roles: Vec<_> = in_namespace("Role")
        .filter(reads)
        .map(|role| &role["metadata"]["name"])
        .collect();
    let binds = |binding: &&Value| roles.contains(&&binding["roleRef"]["name"]);
    in_namespace("RoleBinding")
        .filter(binds)
        .flat_map(subjects)
        .collect()
}

#[test]
fn kubeadm_join_of_every_version_has_the_config_maps_and_rbac_it_needs() {
    for minor in versions() {
        let objects = objects(minor);
        for (_, _, namespace, name, key, who) in CONFIG_MAPS
            .iter()
            .filter(|read| (read.0..read.1).contains(&minor))
        {
            let map = objects.iter().find(|object| {
                let metadata = &object["metadata"];
                object["kind"] == "ConfigMap"
                    && metadata["namespace"] == *namespace
                    && metadata["name"] == *name
            });
            let map = map.unwrap_or_else(|| panic!("1.{minor}: ConfigMap {name} is missing"));
            let text = map["data"][*key].as_str();
            let text = text.unwrap_or_else(|| panic!("1.{minor}: {name} has no {key}"));
            serde_saphyr::from_str::<Value>(text).unwrap();
            let allowed = readers(&objects, namespace, name);
            assert_eq!(allowed, who.iter().copied().collect(), "1.{minor}: {name}");
        }
        for (role, who) in CLUSTER_ROLE_BINDINGS {
            let bound = objects.iter().any(|object| {
                object["kind"] == "ClusterRoleBinding"
                    && object["roleRef"]["name"] == *role
                    && subjects(object).contains(who)
            });
            assert!(bound, "1.{minor}: {who} is not bound to {role}");
        }
    }
}

#[test]
fn kubeadm_of_every_version_can_decode_the_cluster_configuration() {
    for minor in versions() {
        let objects = objects(minor);
        let map = objects
            .iter()
            .find(|o| o["metadata"]["name"] == "kubeadm-config")
            .unwrap();
        let text = map["data"]["ClusterConfiguration"].as_str().unwrap();
        let found: Value = serde_saphyr::from_str(text).unwrap();
        // The API versions that kubeadm of this minor version decodes. It rejects all others.
        let expected = match minor {
            20..=21 => &["v1beta2"][..],
            22..=26 => &["v1beta2", "v1beta3"],
            27..=30 => &["v1beta3"],
            31..=36 => &["v1beta3", "v1beta4"],
            _ => &["v1beta4"],
        };
        let version = found["apiVersion"].as_str().unwrap();
        let known = expected
            .iter()
            .any(|v| version == format!("kubeadm.k8s.io/{v}"));
        assert!(known, "1.{minor}: {version}");
        assert_eq!(found["kubernetesVersion"], format!("v1.{minor}.3"));
        assert_eq!(found["controlPlaneEndpoint"], "192.0.2.10:6443");
    }
}

#[test]
fn shared_kubelet_config_map_does_not_set_resolv_conf() {
    for minor in versions() {
        let objects = objects(minor);
        let name = |object: &&Value| {
            let name = object["metadata"]["name"].as_str().unwrap();
            object["kind"] == "ConfigMap" && name.starts_with("kubelet-config")
        };
        let map = objects.iter().find(name).unwrap();
        let text = map["data"]["kubelet"].as_str().unwrap();
        assert!(!text.contains("resolvConf"), "1.{minor}");
    }
}
