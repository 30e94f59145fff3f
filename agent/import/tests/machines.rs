//! Checks which machine and role the importer derives from kubeadm documents, and how that machine
//! reaches its cluster.
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]

mod support;

use machine_config::Role;
use machine_import::{ImportOptions, import_kubeadm};
use machine_pki::Secret;
use support::{
    control_plane_input, format_findings, import_ok, input_file, newest_version_options,
};

#[test]
fn loopback_endpoint_is_rejected_and_missing_endpoint_uses_the_node_ip() {
    // The local proxy that listened on this port next to kubeadm's API server is not imported.
    for endpoint in ["127.0.0.1:5443", "localhost:8443", "'[::1]:8443'"] {
        let text = control_plane_input("", "").replace("api.example", endpoint);
        let error =
            import_kubeadm(&[input_file("in.yaml", &text)], &newest_version_options()).unwrap_err();
        let report = format_findings(&error.problems);
        assert!(
            report.contains("which always listens on port 6443 (pass --endpoint"),
            "{report}"
        );
    }
    // Without `controlPlaneEndpoint`, the machine's own address is the endpoint, even if only
    // `node-ip` specifies it.
    let text = control_plane_input("kubeletExtraArgs: {node-ip: 10.0.0.10}", "")
        .replace("controlPlaneEndpoint: api.example\n", "");
    let (config, _) = import_ok(&text, &newest_version_options());
    assert!(
        config.contains("controlPlaneEndpoint: \"10.0.0.10:6443\""),
        "{config}"
    );
}

#[test]
fn first_control_plane_is_imported_without_an_init_configuration() {
    let join = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: JoinConfiguration\nnodeRegistration: {name: w1}\n";
    let text = control_plane_input("", "")
        .replace("kind: InitConfiguration", "kind: ClusterStatus")
        + "---\n"
        + join;
    let first = ImportOptions {
        role: Some(Role::ControlPlane),
        hostname: Some("cp1".to_owned()),
        ..newest_version_options()
    };
    let (config, report) = import_ok(&text, &first);
    assert!(config.contains("role: controlplane"), "{config}");
    assert!(
        report.contains("JoinConfiguration: the document is for machines that join"),
        "{report}"
    );
    // On its own, this `JoinConfiguration` describes a worker, which conflicts with the requested
    // role.
    import_kubeadm(&[input_file("in.yaml", join)], &first).unwrap_err();
}

#[test]
fn machine_added_from_the_init_config_keeps_the_endpoint_but_not_the_first_node_ip() {
    let text = control_plane_input("kubeletExtraArgs: {node-ip: 10.0.0.10}", "clusterName: lab")
        .replace("controlPlaneEndpoint: api.example\n", "")
        .replace("\n---", "\nskipPhases: [addon/kube-proxy]\n---");
    let (first, _) = import_ok(&text, &newest_version_options());
    assert!(first.contains("\"10.0.0.10:6443\""), "{first}");
    let later = |hostname: &str, role| ImportOptions {
        hostname: Some(hostname.to_owned()),
        role,
        existing_config: Some(("lab/cp1.yaml".to_owned(), Secret::new(first.clone()))),
        ..newest_version_options()
    };
    // Each additional machine gets the cluster's endpoint, but not the first machine's node IP.
    for (hostname, role) in [("cp2", None), ("w1", Some(Role::Worker))] {
        let (config, report) = import_ok(&text, &later(hostname, role));
        assert!(config.contains("\"10.0.0.10:6443\""), "{config}");
        assert!(!config.contains("nodeIP"), "{config}");
        assert!(config.contains("enabled: false"), "{config}");
        assert!(report.contains("the cluster's first machine"), "{report}");
        let role = role.unwrap_or(Role::ControlPlane).as_str();
        assert!(config.contains(&format!("role: {role}")), "{config}");
    }
}

#[test]
fn worker_import_ignores_the_control_plane_timeout() {
    let join = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: JoinConfiguration\nnodeRegistration: {name: w1}\n\
                discovery: {bootstrapToken: {apiServerEndpoint: api.example}}\n\
                timeouts: {controlPlaneComponentHealthCheck: 4m0s, discovery: 5m0s}\n";
    let (config, report) = import_ok(join, &newest_version_options());
    assert!(!config.contains("timeoutForControlPlane"), "{config}");
    assert!(!report.contains("timeouts"), "{report}");
}

#[test]
fn kubernetes_objects_next_to_kubeadm_documents_are_skipped_and_reported() {
    let object = "apiVersion: apps.example/v1\nkind: Cluster\nmetadata: {name: a}\n";
    let (_, report) = import_ok(
        &format!("{object}---\n{}", control_plane_input("", "")),
        &newest_version_options(),
    );
    assert!(report.contains("is a Kubernetes object"), "{report}");
    // If the object is the only document, the user meant to import it, so the import fails.
    import_kubeadm(&[input_file("in.yaml", object)], &newest_version_options()).unwrap_err();
}

#[test]
fn in_tree_cloud_provider_flag_is_dropped_and_reported() {
    let text = control_plane_input("kubeletExtraArgs: {cloud-provider: aws}", "");
    let (config, report) = import_ok(&text, &newest_version_options());
    assert!(!config.contains("cloud-provider"), "{config}");
    assert!(
        report.contains("a separate cloud controller manager"),
        "{report}"
    );
}
