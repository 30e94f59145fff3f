//! The kube-proxy objects: its DaemonSet, ConfigMap and RBAC rules.

use machine_config::{ComponentImageSource, MachineConfig};
use serde_json::{Value, json};

use super::rbac::{
    cluster_role_binding, group_subject, reader_role_and_binding, service_account_subject,
};
use super::{JOINING_NODES_GROUP, SYSTEM_NAMESPACE, config_map, service_account};
use crate::formats::digest::digest;
use crate::render::images::{self, ImageAndBinary};
use crate::render::kubelet::merge_patch;
use crate::render::static_pods::needs_dual_stack_gate;
use crate::render::{join, kube_api_url_for_node, to_yaml};

const NAME: &str = "kube-proxy";
const CONFIG_DIR: &str = "/var/lib/kube-proxy";

pub(super) fn kube_proxy_objects(config: &MachineConfig) -> Vec<Value> {
    let mut objects = vec![
        service_account(NAME),
        cluster_role_binding(
            "kubeadm:node-proxier",
            "system:node-proxier",
            &[service_account_subject(NAME)],
        ),
    ];
    objects.extend(reader_role_and_binding(
        SYSTEM_NAMESPACE,
        NAME,
        "configmaps",
        NAME,
        &[group_subject(JOINING_NODES_GROUP)],
    ));
    let configuration = configuration(config);
    let mut pods = daemon_set(config);
    // kube-proxy reads its config only at startup, so this digest replaces the pods when the config
    // changes.
    let data = configuration["data"].to_string();
    pods["spec"]["template"]["metadata"]["annotations"] =
        json!({ "machined/configuration": &digest(data.as_bytes())[..16] });
    objects.push(configuration);
    objects.push(pods);
    objects
}

/// Returns the `KubeProxyConfiguration` of all nodes.
pub(in crate::render) fn kube_proxy_configuration(config: &MachineConfig) -> Value {
    let is_v4 = config
        .service_subnets()
        .first()
        .is_none_or(|net| net.addr().is_ipv4());
    let mut proxy = json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "bindAddress": if is_v4 { "0.0.0.0" } else { "::" },
        "clientConnection": { "kubeconfig": format!("{CONFIG_DIR}/kubeconfig.conf") },
        "clusterCIDR": join(config.pod_subnets()),
        // kubeadm omits the mode until 1.37, which selects iptables.
        "mode": config.kube_proxy().mode.as_str(),
    });
    if needs_dual_stack_gate(config) {
        proxy["featureGates"] = json!({ "IPv6DualStack": true });
    }
    merge_patch(&mut proxy, &config.kube_proxy().extra_config.clone().into());
    proxy
}

fn configuration(config: &MachineConfig) -> Value {
    let proxy = kube_proxy_configuration(config);
    let account = "/var/run/secrets/kubernetes.io/serviceaccount";
    // Only machined nodes can run the bundled kube-proxy, and they may have a node-local load
    // balancer. The registry image may also run on kubeadm nodes, so it uses the cluster endpoint.
    let server = match config.control_plane_image_source() {
        ComponentImageSource::Embedded => kube_api_url_for_node(config),
        ComponentImageSource::Registry(_) => config.control_plane_endpoint().url(),
    };
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{
            "name": "default",
            "cluster": {
                "certificate-authority": format!("{account}/ca.crt"),
                "server": server,
            },
        }],
        "contexts": [{
            "name": "default",
            "context": { "cluster": "default", "namespace": "default", "user": "default" },
        }],
        "current-context": "default",
        "users": [{ "name": "default", "user": { "tokenFile": format!("{account}/token") } }],
    });
    let data = json!({ "config.conf": to_yaml(&proxy), "kubeconfig.conf": to_yaml(&kubeconfig) });
    let mut object = config_map(SYSTEM_NAMESPACE, NAME, data);
    object["metadata"]["labels"] = json!({ "app": NAME });
    object
}

fn daemon_set(config: &MachineConfig) -> Value {
    let mut binary =
        images::image_and_binary_for_any_node(config, NAME, *config.effective_kubernetes_version());
    if !binary.from_host {
        binary.path = format!("/usr/local/bin/{NAME}");
    }
    let mut mounts = vec![
        json!({ "name": NAME, "mountPath": CONFIG_DIR }),
        json!({ "name": "xtables-lock", "mountPath": "/run/xtables.lock" }),
    ];
    let mut volumes = vec![
        json!({ "name": NAME, "configMap": { "name": NAME } }),
        host_path("xtables-lock", "/run/xtables.lock", Some("FileOrCreate")),
    ];
    let (name, path, kind) = host_directory(&binary);
    mounts.push(json!({ "name": name, "mountPath": path, "readOnly": true }));
    volumes.push(host_path(name, path, kind));
    let labels = json!({ "k8s-app": NAME });
    json!({
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": { "name": NAME, "namespace": SYSTEM_NAMESPACE, "labels": labels },
        "spec": {
            "selector": { "matchLabels": labels },
            "updateStrategy": { "type": "RollingUpdate" },
            "template": {
                "metadata": { "labels": labels },
                "spec": {
                    "priorityClassName": "system-node-critical",
                    "hostNetwork": true,
                    "serviceAccountName": NAME,
                    "nodeSelector": { "kubernetes.io/os": "linux" },
                    "tolerations": [
                        { "key": "CriticalAddonsOnly", "operator": "Exists" },
                        { "operator": "Exists" },
                    ],
                    "containers": [{
                        "name": NAME,
                        "image": binary.image,
                        "imagePullPolicy": binary.pull_policy,
                        "command": [
                            binary.path,
                            format!("--config={CONFIG_DIR}/config.conf"),
                            "--hostname-override=$(NODE_NAME)",
                        ],
                        "env": [{
                            "name": "NODE_NAME",
                            "valueFrom": { "fieldRef": { "fieldPath": "spec.nodeName" } },
                        }],
                        "securityContext": { "privileged": true },
                        "volumeMounts": mounts,
                    }],
                    "volumes": volumes,
                },
            },
        },
    })
}

/// Returns the name, path and type of the host directory that kube-proxy mounts for kernel modules.
/// The host's `/usr` contains both the bundled binary and the modules.
fn host_directory(binary: &ImageAndBinary) -> (&'static str, &'static str, Option<&'static str>) {
    if binary.from_host {
        ("usr", "/usr", Some("Directory"))
    } else {
        ("lib-modules", "/lib/modules", None)
    }
}

fn host_path(name: &str, path: &str, kind: Option<&str>) -> Value {
    let mut source = json!({ "path": path });
    if let Some(kind) = kind {
        source["type"] = kind.into();
    }
    json!({ "name": name, "hostPath": source })
}
