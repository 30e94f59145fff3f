//! The ConfigMaps that kubeadm stores in the cluster, which nodes need in order to join with
//! `kubeadm join`.

use machine_config::{Arg, ComponentImageSource, ComponentSettings, HostVolume, MachineConfig};
use serde_json::{Map, Value, json};

use super::rbac::{group_subject, reader_role_and_binding};
use super::{JOINING_NODES_GROUP, NODES_GROUP, SYSTEM_NAMESPACE, config_map};
use crate::render::kubelet::cluster_wide_kubelet_config;
use crate::render::static_pods::needs_dual_stack_gate;
use crate::render::{ETCD_DATA_DIR, PKI_DIR, gates, join, remote_etcd_endpoints, to_yaml};

/// Returns the `kubeadm-config` ConfigMap and its RBAC objects, so that an unmodified `kubeadm
/// join` can read the cluster's settings.
pub(super) fn kubeadm_config_objects(config: &MachineConfig) -> Vec<Value> {
    let text = to_yaml(&cluster_configuration_for_kubeadm(config));
    let mut objects = vec![config_map(
        SYSTEM_NAMESPACE,
        "kubeadm-config",
        json!({ "ClusterConfiguration": text }),
    )];
    objects.extend(reader_role_and_binding(
        SYSTEM_NAMESPACE,
        "kubeadm:nodes-kubeadm-config",
        "configmaps",
        "kubeadm-config",
        &[
            group_subject(JOINING_NODES_GROUP),
            group_subject(NODES_GROUP),
        ],
    ));
    objects
}

/// Returns the kubelet ConfigMap and its RBAC objects, for nodes that join with kubeadm.
pub(super) fn kubelet_config_objects(config: &MachineConfig) -> Vec<Value> {
    let version = *config.effective_kubernetes_version();
    let suffix = if gates::KUBELET_CONFIG_MAP_NAME_HAS_MINOR.applies_to(version) {
        format!("-{}.{}", version.major(), version.minor())
    } else {
        String::new()
    };
    // `resolvConf` is omitted because it differs per machine. kubeadm adds it if systemd-resolved
    // is running, and a path that does not exist would prevent every pod from starting.
    let configuration = cluster_wide_kubelet_config(config, version);
    let name = format!("kubelet-config{suffix}");
    let role = format!("kubeadm:kubelet-config{suffix}");
    let mut objects = vec![config_map(
        SYSTEM_NAMESPACE,
        &name,
        json!({ "kubelet": to_yaml(&configuration) }),
    )];
    objects.extend(reader_role_and_binding(
        SYSTEM_NAMESPACE,
        &role,
        "configmaps",
        &name,
        &[
            group_subject(NODES_GROUP),
            group_subject(JOINING_NODES_GROUP),
        ],
    ));
    objects
}

fn cluster_configuration_for_kubeadm(config: &MachineConfig) -> Value {
    let version = *config.effective_kubernetes_version();
    let as_list = gates::KUBEADM_V1BETA4.applies_to(version);
    let api_version = if as_list {
        "v1beta4"
    } else if gates::KUBEADM_V1BETA3.applies_to(version) {
        "v1beta3"
    } else {
        "v1beta2"
    };
    let mut api_server = component(config.api_server(), as_list);
    let sans: Vec<String> = config
        .api_server()
        .cert_sans
        .iter()
        .map(ToString::to_string)
        .collect();
    if !sans.is_empty() {
        api_server["certSANs"] = sans.into();
    }
    if !as_list {
        api_server["timeoutForControlPlane"] = "4m0s".into();
    }
    let etcd = match remote_etcd_endpoints(config) {
        Some(endpoints) => json!({ "external": {
            "endpoints": endpoints,
            "caFile": format!("{PKI_DIR}/etcd/ca.crt"),
            "certFile": format!("{PKI_DIR}/apiserver-etcd-client.crt"),
            "keyFile": format!("{PKI_DIR}/apiserver-etcd-client.key"),
        } }),
        None => {
            let mut member = component(config.etcd(), as_list);
            member["dataDir"] = ETCD_DATA_DIR.into();
            json!({ "local": member })
        }
    };

    let mut configuration = json!({
        "apiVersion": format!("kubeadm.k8s.io/{api_version}"),
        "kind": "ClusterConfiguration",
        "apiServer": api_server,
        "certificatesDir": PKI_DIR,
        "clusterName": config.cluster_name(),
        "controlPlaneEndpoint": config.control_plane_endpoint().to_string(),
        "controllerManager": component(config.controller_manager(), as_list),
        "etcd": etcd,
        "kubernetesVersion": version.to_string(),
        "networking": networking(config),
        "scheduler": component(config.scheduler(), as_list),
    });
    if gates::KUBEADM_V1BETA2.applies_to(version) {
        configuration["dns"] = json!({ "type": "CoreDNS" });
    }
    if let ComponentImageSource::Registry(prefix) = config.control_plane_image_source() {
        configuration["imageRepository"] = prefix.trim_end_matches('/').into();
    }
    if needs_dual_stack_gate(config) {
        configuration["featureGates"] = json!({ "IPv6DualStack": true });
    }
    if as_list {
        configuration["encryptionAlgorithm"] = "ECDSA-P256".into();
    }
    configuration
}

fn networking(config: &MachineConfig) -> Value {
    let mut networking = json!({ "dnsDomain": config.dns_domain() });
    if !config.pod_subnets().is_empty() {
        networking["podSubnet"] = join(config.pod_subnets()).into();
    }
    networking["serviceSubnet"] = join(config.service_subnets()).into();
    networking
}

fn component(settings: &ComponentSettings, as_list: bool) -> Value {
    let mut component = json!({});
    if !settings.extra_args.is_empty() {
        component["extraArgs"] = if as_list {
            settings.extra_args.iter().map(argument).collect()
        } else {
            // A map cannot repeat a name, so the last value wins, as it would in most programs.
            let pairs = settings.extra_args.iter();
            let map: Map<String, Value> = pairs
                .map(|arg| (arg.name.clone(), arg.value.as_str().into()))
                .collect();
            map.into()
        };
    }
    if !settings.extra_volumes.is_empty() {
        component["extraVolumes"] = settings.extra_volumes.iter().map(volume).collect();
    }
    component
}

fn argument(arg: &Arg) -> Value {
    json!({ "name": arg.name, "value": arg.value })
}

fn volume(volume: &HostVolume) -> Value {
    let mut value = json!({
        "name": volume.name,
        "hostPath": volume.host_path,
        "mountPath": volume.mount_path,
    });
    if volume.read_only {
        value["readOnly"] = true.into();
    }
    if let Some(kind) = volume.path_type {
        value["pathType"] = kind.as_str().into();
    }
    value
}
