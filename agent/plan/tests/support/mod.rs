//! Helpers shared by the planner's integration tests.
#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

use std::time::{Duration, SystemTime};

use machine_config::{
    CaCertAndOptionalKey, ClusterSecrets, EncryptionKeys, EtcdRunAs, IpNet, MachineConfig,
    NetworkAddon,
};
use machine_pki::Secret;
use machine_plan::facts::HostFacts;
use machine_plan::render::files::RenderedFile;
use machine_plan::render::{self, EtcdStartMode};
use serde_json::Value;

/// Parses and validates a config, as the agent does.
pub(crate) fn config(text: &str) -> MachineConfig {
    machine_config::parse_and_validate(text.as_bytes())
        .unwrap_or_else(|problems| panic!("{problems}"))
        .config
}

/// Returns fake secrets. They suffice because rendering objects only copies the CA certificate and
/// the token.
pub(crate) fn secrets() -> ClusterSecrets {
    let authority =
        |name: &str| CaCertAndOptionalKey::new(format!("certificate of {name}\n"), None);
    ClusterSecrets {
        registries: Default::default(),
        proxy: None,
        backup_store: None,
        disk_recovery: Default::default(),
        machine_ca: authority("machined-ca"),
        kubernetes_ca: Some(authority("kubernetes")),
        etcd_ca: None,
        external_etcd: None,
        front_proxy_ca: None,
        service_account: None,
        machine_identity: None,
        bootstrap_token: Some(Secret::new("abcdef.0123456789abcdef".to_owned())),
        encryption: EncryptionKeys::default(),
    }
}

/// Returns host facts with the config's first static address, or with a documentation address if it
/// has none.
pub(crate) fn facts(config: &MachineConfig) -> HostFacts {
    let fallback = "192.0.2.10".parse().unwrap();
    let interfaces = config.network().interfaces.iter();
    let subnets: Vec<_> = interfaces.flat_map(|i| i.addresses.clone()).collect();
    let addresses: Vec<_> = subnets.iter().map(IpNet::addr).collect();
    let node_ip = addresses.first().copied().unwrap_or(fallback);
    HostFacts {
        interface: Some("eth0".to_owned()),
        addresses,
        subnets,
        nameservers: vec!["192.0.2.53".parse().unwrap()],
        memory: None,
        control_planes: ["192.0.2.11", "192.0.2.12"]
            .map(|ip| ip.parse().unwrap())
            .into(),
        ..HostFacts::with_node_ip(node_ip)
    }
}

/// Returns the etcd start mode of a cluster's first control plane.
pub(crate) fn first_member(config: &MachineConfig) -> EtcdStartMode {
    EtcdStartMode::New {
        name: config.hostname().to_string(),
    }
}

/// Renders every file of the node.
pub(crate) fn files(config: &MachineConfig) -> Vec<RenderedFile> {
    let facts = facts(config);
    let mut files = render::host_files(config, None);
    files.extend(render::dns_forward_file(config, &facts));
    files.push(render::firewall_rules(config, &facts));
    if config.role().is_kubernetes_node() {
        files.extend(render::containerd_files(config, &facts, None));
        files.extend(render::kubelet_files(config, &facts, None));
    }
    files.extend(
        render::haproxy_files(config, &facts, false)
            .into_iter()
            .flatten(),
    );
    files.extend(
        render::keepalived_files(config, &facts)
            .into_iter()
            .flatten(),
    );
    if config.role().is_kubernetes_node() && *config.network_addon() == NetworkAddon::Bridge {
        files.push(render::cni_config(config, config.pod_subnets(), None));
    }
    if config.role().is_control_plane() {
        let wish = first_member(config);
        files.extend(render::render_static_pods(config, &facts, &wish, None));
    }
    if config.has_etcd_member() && config.etcd_run_as() == EtcdRunAs::Unit {
        files.push(render::etcd_manifest_or_env_file(
            config,
            &facts,
            &first_member(config),
        ));
    }
    files
}

/// Renders every Kubernetes object of the cluster.
pub(crate) fn objects(config: &MachineConfig) -> Vec<Value> {
    let expires = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    render::kubeadm_cluster_objects(config, &secrets(), Some(expires))
}
