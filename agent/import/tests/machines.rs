//! Checks which machine and role the importer derives from kubeadm documents, and how that machine
//! reaches its cluster.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use machine_config::Role;
use machine_import::{Words, kubeadm};
use machine_pki::Secret;
use support::{lines, machine, made, newest, source};

#[test]
fn an_endpoint_leads_to_somebody() {
    // The local proxy that listened on this port next to kubeadm's API server is not imported.
    for endpoint in ["127.0.0.1:5443", "localhost:8443", "'[::1]:8443'"] {
        let text = machine("", "").replace("api.example", endpoint);
        let refused = kubeadm(&[source("in.yaml", &text)], &newest()).unwrap_err();
        let told = lines(&refused.problems);
        assert!(
            told.contains("which always listens on port 6443 (pass --endpoint"),
            "{told}"
        );
    }
    // Without `controlPlaneEndpoint`, the machine's own address is the endpoint, even if only
    // `node-ip` specifies it.
    let text = machine("kubeletExtraArgs: {node-ip: 10.0.0.10}", "")
        .replace("controlPlaneEndpoint: api.example\n", "");
    let (config, _) = made(&text, &newest());
    assert!(
        config.contains("controlPlaneEndpoint: \"10.0.0.10:6443\""),
        "{config}"
    );
}

#[test]
fn a_cluster_begins_without_a_document_of_its_first_machine() {
    let join = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: JoinConfiguration\nnodeRegistration: {name: w1}\n";
    let text =
        machine("", "").replace("kind: InitConfiguration", "kind: ClusterStatus") + "---\n" + join;
    let first = Words {
        role: Some(Role::ControlPlane),
        hostname: Some("cp1".to_owned()),
        ..newest()
    };
    let (config, told) = made(&text, &first);
    assert!(config.contains("role: controlplane"), "{config}");
    assert!(
        told.contains("JoinConfiguration: is for machines that join"),
        "{told}"
    );
    // On its own, this `JoinConfiguration` describes a worker, which conflicts with the requested
    // role.
    kubeadm(&[source("in.yaml", join)], &first).unwrap_err();
}

#[test]
fn whoever_comes_later_needs_no_document_of_its_own() {
    let text = machine("kubeletExtraArgs: {node-ip: 10.0.0.10}", "clusterName: lab")
        .replace("controlPlaneEndpoint: api.example\n", "")
        .replace("\n---", "\nskipPhases: [addon/kube-proxy]\n---");
    let (first, _) = made(&text, &newest());
    assert!(first.contains("\"10.0.0.10:6443\""), "{first}");
    let later = |hostname: &str, role| Words {
        hostname: Some(hostname.to_owned()),
        role,
        like: Some(("lab/cp1.yaml".to_owned(), Secret::new(first.clone()))),
        ..newest()
    };
    // Each additional machine gets the cluster's endpoint, but not the first machine's node IP.
    for (hostname, role) in [("cp2", None), ("w1", Some(Role::Worker))] {
        let (config, told) = made(&text, &later(hostname, role));
        assert!(config.contains("\"10.0.0.10:6443\""), "{config}");
        assert!(!config.contains("nodeIP"), "{config}");
        assert!(config.contains("enabled: false"), "{config}");
        assert!(told.contains("the cluster's first machine"), "{told}");
        let role = role.unwrap_or(Role::ControlPlane).as_str();
        assert!(config.contains(&format!("role: {role}")), "{config}");
    }
}

#[test]
fn a_worker_waits_for_no_control_plane_of_its_own() {
    let join = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: JoinConfiguration\nnodeRegistration: {name: w1}\n\
                discovery: {bootstrapToken: {apiServerEndpoint: api.example}}\n\
                timeouts: {controlPlaneComponentHealthCheck: 4m0s, discovery: 5m0s}\n";
    let (config, told) = made(join, &newest());
    assert!(!config.contains("timeoutForControlPlane"), "{config}");
    assert!(!told.contains("timeouts"), "{told}");
}

#[test]
fn objects_beside_kubeadms_documents_are_read_over() {
    let object = "apiVersion: apps.example/v1\nkind: Cluster\nmetadata: {name: a}\n";
    let (_, told) = made(&format!("{object}---\n{}", machine("", "")), &newest());
    assert!(told.contains("is a Kubernetes object"), "{told}");
    // If the object is the only document, the user meant to import it, so the import fails.
    kubeadm(&[source("in.yaml", object)], &newest()).unwrap_err();
}

#[test]
fn no_cloud_is_inside_kubelet() {
    let text = machine("kubeletExtraArgs: {cloud-provider: aws}", "");
    let (config, told) = made(&text, &newest());
    assert!(!config.contains("cloud-provider"), "{config}");
    assert!(told.contains("a separate cloud controller manager"), "{told}");
}
