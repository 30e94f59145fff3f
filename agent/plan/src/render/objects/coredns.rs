//! The CoreDNS objects: a DaemonSet that runs the binary from the OS image, or kubeadm's Deployment
//! if images come from a registry.

use machine_config::{CloudProvider, ComponentImageSource, MachineConfig};
use serde_json::{Value, json};

use super::rbac::{cluster_role, cluster_role_binding, service_account_subject};
use super::{
    CONFLICT_POLICY_ANNOTATION, CONFLICT_POLICY_KEEP_EDITS, SYSTEM_NAMESPACE, config_map,
    service_account,
};
use crate::render::dns::DNS_FORWARD_DIR;
use crate::render::kubelet::cluster_dns_address;
use crate::render::node_metadata::role_toleration_keys;
use crate::render::{gates, images};

const NAME: &str = "coredns";
const ROLE: &str = "system:coredns";
/// The taint that a node has until a cloud controller manager initializes it.
const UNINITIALIZED_TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";

pub(super) fn coredns_objects(config: &MachineConfig) -> Vec<Value> {
    let version = *config.effective_kubernetes_version();
    let mut rules = vec![json!({
        "apiGroups": [""],
        "resources": ["endpoints", "services", "pods", "namespaces"],
        "verbs": ["list", "watch"],
    })];
    if gates::COREDNS_ENDPOINT_SLICES.applies_to(version) {
        rules.push(json!({
            "apiGroups": ["discovery.k8s.io"],
            "resources": ["endpointslices"],
            "verbs": ["list", "watch"],
        }));
    } else {
        rules.push(json!({ "apiGroups": [""], "resources": ["nodes"], "verbs": ["get"] }));
    }
    vec![
        service_account(NAME),
        cluster_role(ROLE, rules.into()),
        cluster_role_binding(ROLE, ROLE, &[service_account_subject(NAME)]),
        corefile(config),
        match config.control_plane_image_source() {
            ComponentImageSource::Embedded => daemon_set(config),
            ComponentImageSource::Registry(prefix) => deployment(config, prefix),
        },
        service(config),
    ]
}

/// Returns every CoreDNS object that any config could create, including both the DaemonSet and the
/// Deployment.
pub(super) fn all_possible_objects(config: &MachineConfig) -> Vec<Value> {
    let mut objects = coredns_objects(config);
    let other = match config.control_plane_image_source() {
        ComponentImageSource::Embedded => "Deployment",
        ComponentImageSource::Registry(_) => "DaemonSet",
    };
    objects.push(workload(other, json!({}), Value::Null));
    objects
}

/// Returns the Corefile ConfigMap. Users add their own domains to it, so their changes are
/// preserved.
fn corefile(config: &MachineConfig) -> Value {
    let domain = config.dns_domain();
    let upstream = match config.control_plane_image_source() {
        ComponentImageSource::Embedded => format!("import {DNS_FORWARD_DIR}/*.conf"),
        ComponentImageSource::Registry(_) => {
            "forward . /etc/resolv.conf {\n       max_concurrent 1000\n    }".to_owned()
        }
    };
    let cache = if gates::COREDNS_SKIPS_CLUSTER_CACHE
        .applies_to(*config.effective_kubernetes_version())
    {
        format!(
            "cache 30 {{\n       disable success {domain}\n       disable denial {domain}\n    }}"
        )
    } else {
        "cache 30".to_owned()
    };
    let text = format!(
        ".:53 {{
    errors
    health {{
       lameduck 5s
    }}
    ready
    kubernetes {domain} in-addr.arpa ip6.arpa {{
       pods insecure
       fallthrough in-addr.arpa ip6.arpa
       ttl 30
    }}
    prometheus :9153
    {upstream}
    {cache}
    loop
    reload
    loadbalance
}}
"
    );
    let mut object = config_map(SYSTEM_NAMESPACE, NAME, json!({ "Corefile": text }));
    object["metadata"]["annotations"] =
        json!({ CONFLICT_POLICY_ANNOTATION: CONFLICT_POLICY_KEEP_EDITS });
    object
}

/// Returns a DaemonSet that runs CoreDNS on every node, including tainted nodes and control planes.
/// Names are then resolved on the pod's own node, even while that node is cut off, and DNS is ready
/// before the first workload.
fn daemon_set(config: &MachineConfig) -> Value {
    let version = *config.effective_kubernetes_version();
    let binary = images::image_and_binary_for_any_node(config, NAME, version);
    let mut container = container(binary.image);
    container["command"] = json!([binary.path]);
    container["imagePullPolicy"] = binary.pull_policy.into();
    // There is no memory limit: usage grows with the cluster, and an OOM kill would stop DNS for
    // the whole node.
    container["resources"] = json!({ "requests": { "cpu": "100m", "memory": "70Mi" } });
    // A new node gets no workloads until this probe passes, so the probe runs every second. The
    // threshold keeps the default tolerance of 30 seconds.
    container["readinessProbe"]["periodSeconds"] = 1.into();
    container["readinessProbe"]["failureThreshold"] = 30.into();
    let mut pod = pod(container);
    pod["priorityClassName"] = "system-node-critical".into();
    pod["tolerations"] = json!([{ "operator": "Exists" }]);
    // Mount the CoreDNS binary, the CA certificates for DNS over TLS, and the machine's upstream
    // DNS servers.
    for (name, path, kind) in [
        ("usr", "/usr", "Directory"),
        ("ca-certs", "/etc/ssl/certs", "Directory"),
        // The directory may be missing, because a worker's config may not enable DNS yet.
        ("forward", DNS_FORWARD_DIR, "DirectoryOrCreate"),
    ] {
        let source = json!({ "path": path, "type": kind });
        push(
            &mut pod["volumes"],
            json!({ "name": name, "hostPath": source }),
        );
        let mount = json!({ "name": name, "mountPath": path, "readOnly": true });
        push(&mut pod["containers"][0]["volumeMounts"], mount);
    }
    let strategy = if gates::DAEMON_SET_SURGE.applies_to(version) {
        json!({ "maxSurge": 1, "maxUnavailable": 0 })
    } else {
        json!({ "maxUnavailable": 1 })
    };
    let strategy = json!({ "type": "RollingUpdate", "rollingUpdate": strategy });
    workload("DaemonSet", json!({ "updateStrategy": strategy }), pod)
}

fn deployment(config: &MachineConfig, prefix: &str) -> Value {
    let version = *config.effective_kubernetes_version();
    let mut tolerations = vec![json!({ "key": "CriticalAddonsOnly", "operator": "Exists" })];
    for key in role_toleration_keys(version) {
        tolerations.push(json!({ "key": key, "effect": "NoSchedule" }));
    }
    // The cloud controller manager may need the cluster's DNS to reach its cloud's API.
    if config.kubelet().cloud_provider == CloudProvider::External {
        tolerations.push(
            json!({ "key": UNINITIALIZED_TAINT, "operator": "Exists", "effect": "NoSchedule" }),
        );
    }
    let mut container = container(images::coredns_image(prefix, version));
    container["resources"] = json!({
        "limits": { "memory": "170Mi" },
        "requests": { "cpu": "100m", "memory": "70Mi" },
    });
    let mut pod = pod(container);
    pod["priorityClassName"] = "system-cluster-critical".into();
    pod["tolerations"] = tolerations.into();
    if gates::COREDNS_ANTI_AFFINITY.applies_to(version) {
        let expression = json!({ "key": "k8s-app", "operator": "In", "values": ["kube-dns"] });
        pod["affinity"] = json!({ "podAntiAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": [{
                "weight": 100,
                "podAffinityTerm": {
                    "labelSelector": { "matchExpressions": [expression] },
                    "topologyKey": "kubernetes.io/hostname",
                },
            }],
        } });
    }
    let strategy = json!({ "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": 1 } });
    workload(
        "Deployment",
        json!({ "replicas": 2, "strategy": strategy }),
        pod,
    )
}

fn workload(kind: &str, mut spec: Value, pod: Value) -> Value {
    let labels = json!({ "k8s-app": "kube-dns" });
    spec["selector"] = json!({ "matchLabels": labels });
    spec["template"] = json!({ "metadata": { "labels": labels }, "spec": pod });
    json!({
        "apiVersion": "apps/v1",
        "kind": kind,
        "metadata": { "name": NAME, "namespace": SYSTEM_NAMESPACE, "labels": labels },
        "spec": spec,
    })
}

fn pod(container: Value) -> Value {
    json!({
        "serviceAccountName": NAME,
        "nodeSelector": { "kubernetes.io/os": "linux" },
        "containers": [container],
        "dnsPolicy": "Default",
        "volumes": [{
            "name": "config-volume",
            "configMap": { "name": NAME, "items": [{ "key": "Corefile", "path": "Corefile" }] },
        }],
    })
}

fn container(image: String) -> Value {
    json!({
        "name": NAME,
        "image": image,
        "imagePullPolicy": "IfNotPresent",
        "args": ["-conf", "/etc/coredns/Corefile"],
        "ports": [
            { "name": "dns", "containerPort": 53, "protocol": "UDP" },
            { "name": "dns-tcp", "containerPort": 53, "protocol": "TCP" },
            { "name": "metrics", "containerPort": 9153, "protocol": "TCP" },
        ],
        "livenessProbe": {
            "httpGet": { "path": "/health", "port": 8080, "scheme": "HTTP" },
            "initialDelaySeconds": 60,
            "timeoutSeconds": 5,
            "successThreshold": 1,
            "failureThreshold": 5,
        },
        "readinessProbe": { "httpGet": { "path": "/ready", "port": 8181, "scheme": "HTTP" } },
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "capabilities": { "add": ["NET_BIND_SERVICE"], "drop": ["ALL"] },
            "readOnlyRootFilesystem": true,
        },
        "volumeMounts": [
            { "name": "config-volume", "mountPath": "/etc/coredns", "readOnly": true },
        ],
    })
}

fn push(list: &mut Value, entry: Value) {
    if let Value::Array(entries) = list {
        entries.push(entry);
    }
}

fn service(config: &MachineConfig) -> Value {
    let mut service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": "kube-dns",
            "namespace": SYSTEM_NAMESPACE,
            "labels": {
                "k8s-app": "kube-dns",
                "kubernetes.io/cluster-service": "true",
                "kubernetes.io/name": "CoreDNS",
            },
            // Keep a Service that someone else created earlier, because pods already use its
            // address.
            "annotations": {
                CONFLICT_POLICY_ANNOTATION: CONFLICT_POLICY_KEEP_EDITS,
                "prometheus.io/port": "9153",
                "prometheus.io/scrape": "true",
            },
        },
        "spec": {
            "clusterIP": cluster_dns_address(config).map(|ip| ip.to_string()),
            "ports": [
                { "name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53 },
                { "name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": 53 },
                { "name": "metrics", "port": 9153, "protocol": "TCP", "targetPort": 9153 },
            ],
            "selector": { "k8s-app": "kube-dns" },
        },
    });
    // Pods use the CoreDNS on their own node, and other nodes only while that is not ready.
    if *config.control_plane_image_source() == ComponentImageSource::Embedded
        && gates::SERVICE_PREFER_SAME_NODE.applies_to(*config.effective_kubernetes_version())
    {
        service["spec"]["trafficDistribution"] = "PreferSameNode".into();
    }
    service
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployment_tolerates_uninitialized_nodes_only_with_an_external_cloud_provider() {
        for (provider, tolerates) in [("external", true), ("none", false)] {
            let text = format!(
                "apiVersion: machined/v1\nkind: MachineConfig\nmachine: {{role: controlplane, hostname: cp1, cloudProvider: {provider}}}\n\
                 cluster: {{name: demo, id: 0123456789abcdef, controlPlaneEndpoint: api.example, kubernetesVersion: v1.37.0}}\n"
            );
            let config = machine_config::parse_and_validate(text.as_bytes())
                .unwrap()
                .config;
            let object = deployment(&config, "registry.example").to_string();
            assert_eq!(object.contains(UNINITIALIZED_TAINT), tolerates);
        }
    }
}
