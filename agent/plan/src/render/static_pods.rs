//! Renders the static pod manifests of the control plane.

use std::net::{IpAddr, SocketAddr};

use machine_config::{EtcdRunAs, MachineConfig, PathType};

use super::args::{ArgsBuilder, last_value};
use super::ca::SIGNING_CA_FILE;
use super::etcd::{
    ETCD_CLIENT_PORT, EtcdStartMode, etcd_manifest_or_env_file, remote_etcd_endpoints,
};
use super::pod::{HostMounts, Probes, StaticPodSpec, probe_host_for_bind_address};
use super::{
    API_SERVER_PORT, KUBERNETES_DIR, PKI_DIR, component_files, egress, gates, images, join,
};
use crate::facts::HostFacts;
use crate::render::files::RenderedFile;

/// The directory in which the controller manager and the kubelet look for FlexVolume drivers.
/// kubeadm's default is under `/usr`, which is read-only on this OS.
pub(super) const FLEXVOLUME_DIR: &str = "/var/lib/kubelet/volumeplugins";

/// The TLS 1.2 cipher suites that API servers and kubelets accept. All have forward secrecy and
/// none uses CBC. Every supported Kubernetes version recognizes these names.
pub(super) const CIPHER_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
];

const CA_CERTIFICATES: &str = "/etc/ssl/certs";
/// The address that the controller manager and scheduler listen on. It is the IPv4 loopback address
/// even on IPv6 nodes.
const BIND_ADDRESS: &str = "127.0.0.1";
const CONTROLLER_MANAGER_PORT: u16 = 10257;
const SCHEDULER_PORT: u16 = 10259;

/// The name and loopback port of each component that uses leader election. Each holds a Lease of
/// the same name in `kube-system`.
pub const LEADER_ELECTED_COMPONENTS: [(&str, u16); 2] = [
    ("kube-controller-manager", CONTROLLER_MANAGER_PORT),
    ("kube-scheduler", SCHEDULER_PORT),
];

/// Renders the manifests of etcd, the API server, the controller manager and the scheduler, in
/// startup order. etcd is omitted if it runs on other machines or as a systemd unit. `encryption`
/// is the path of the API server's encryption configuration, if any.
#[must_use]
pub fn render_static_pods(
    config: &MachineConfig,
    facts: &HostFacts,
    etcd: &EtcdStartMode,
    encryption: Option<&str>,
) -> Vec<RenderedFile> {
    let member = config.has_etcd_member() && config.etcd_run_as() == EtcdRunAs::Pod;
    let member = member.then(|| etcd_manifest_or_env_file(config, facts, etcd));
    let others = [
        api_server(config, facts, encryption),
        controller_manager(config, facts),
        scheduler(config),
    ];
    let others = others.map(|component| component.into_manifest(config));
    member.into_iter().chain(others).collect()
}

pub(super) fn pki_path(name: &str) -> String {
    format!("{PKI_DIR}/{name}")
}

pub(super) fn url_from_ip_and_port(scheme: &str, address: IpAddr, port: u16) -> String {
    format!("{scheme}://{}", SocketAddr::new(address, port))
}

pub(super) fn loopback_ip(facts: &HostFacts) -> IpAddr {
    match facts.node_ip {
        IpAddr::V4(_) => std::net::Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(_) => std::net::Ipv6Addr::LOCALHOST.into(),
    }
}

pub(super) fn is_dual_stack(config: &MachineConfig) -> bool {
    let subnets = || config.pod_subnets().iter().chain(config.service_subnets());
    subnets().any(|net| net.addr().is_ipv4()) && subnets().any(|net| net.addr().is_ipv6())
}

/// Whether the `IPv6DualStack` feature gate must be set, which dual-stack clusters need before
/// Kubernetes 1.21.
pub(super) fn needs_dual_stack_gate(config: &MachineConfig) -> bool {
    is_dual_stack(config)
        && gates::DUAL_STACK_IS_ALPHA.applies_to(*config.effective_kubernetes_version())
}

pub(super) fn api_server(
    config: &MachineConfig,
    facts: &HostFacts,
    encryption: Option<&str>,
) -> StaticPodSpec {
    let version = config.api_server_version();
    let settings = config.api_server();

    let mut args = ArgsBuilder::new();
    args.add_default("advertise-address", facts.node_ip.to_string());
    args.add_default("allow-privileged", "true");
    let structured = gates::AUTHORIZATION_CONFIG.applies_to(version)
        && last_value(&settings.extra_args, "authorization-config").is_some();
    args.add_default_if(!structured, "authorization-mode", "Node,RBAC");
    args.add_default("client-ca-file", pki_path("ca.crt"));
    args.add_default("enable-admission-plugins", "NodeRestriction");
    args.add_default("enable-bootstrap-token-auth", "true");
    if let Some(path) = encryption {
        args.add_default("encryption-provider-config", path);
    }
    args.add_default("etcd-cafile", pki_path("etcd/ca.crt"));
    args.add_default("etcd-certfile", pki_path("apiserver-etcd-client.crt"));
    args.add_default("etcd-keyfile", pki_path("apiserver-etcd-client.key"));
    let members = match remote_etcd_endpoints(config) {
        Some(endpoints) => join(endpoints),
        None => url_from_ip_and_port("https", loopback_ip(facts), ETCD_CLIENT_PORT),
    };
    args.add_default("etcd-servers", members);
    args.add_default_if(
        needs_dual_stack_gate(config),
        "feature-gates",
        "IPv6DualStack=true",
    );
    args.add_default_if(
        gates::APISERVER_INSECURE_PORT.applies_to(version),
        "insecure-port",
        "0",
    );
    args.add_default(
        "kubelet-client-certificate",
        pki_path("apiserver-kubelet-client.crt"),
    );
    args.add_default(
        "kubelet-client-key",
        pki_path("apiserver-kubelet-client.key"),
    );
    args.add_default(
        "kubelet-preferred-address-types",
        "InternalIP,ExternalIP,Hostname",
    );
    args.add_default("profiling", "false");
    args.add_default("proxy-client-cert-file", pki_path("front-proxy-client.crt"));
    args.add_default("proxy-client-key-file", pki_path("front-proxy-client.key"));
    args.add_default("requestheader-allowed-names", "front-proxy-client");
    args.add_default(
        "requestheader-client-ca-file",
        pki_path("front-proxy-ca.crt"),
    );
    args.add_default("requestheader-extra-headers-prefix", "X-Remote-Extra-");
    args.add_default("requestheader-group-headers", "X-Remote-Group");
    args.add_default("requestheader-username-headers", "X-Remote-User");
    args.add_default("secure-port", API_SERVER_PORT.to_string());
    let issuer = format!("https://kubernetes.default.svc.{}", config.dns_domain());
    args.add_default("service-account-issuer", issuer);
    args.add_default("service-account-key-file", pki_path("sa.pub"));
    args.add_default("service-account-signing-key-file", pki_path("sa.key"));
    args.add_default("service-cluster-ip-range", join(config.service_subnets()));
    if let Some(delay) = shutdown_delay(config, facts) {
        args.add_default("shutdown-delay-duration", delay);
    }
    args.add_default("tls-cert-file", pki_path("apiserver.crt"));
    args.add_default("tls-cipher-suites", join(CIPHER_SUITES));
    args.add_default("tls-private-key-file", pki_path("apiserver.key"));

    let mut mounts = HostMounts::default();
    mounts.mount_at_same_path(
        "ca-certs",
        CA_CERTIFICATES,
        true,
        PathType::DirectoryOrCreate,
    );
    mounts.mount_at_same_path("k8s-certs", PKI_DIR, true, PathType::DirectoryOrCreate);
    mounts.add_or_replace_volumes(&settings.extra_volumes);
    mounts.add_or_replace_volumes(
        component_files::extra_files_volume("kube-apiserver", settings).as_slice(),
    );
    let endpoint = SocketAddr::new(facts.node_ip, API_SERVER_PORT).to_string();
    StaticPodSpec {
        name: "kube-apiserver",
        program: images::component_image_and_binary(config, "kube-apiserver", version),
        args: args.finish_with_user_args(&settings.extra_args, version),
        mounts,
        probes: Probes {
            host: Some(facts.node_ip.to_string()),
            port: API_SERVER_PORT,
            scheme: "HTTPS",
            live: "/livez",
            ready: Some("/readyz"),
            startup: "/livez",
        },
        environment: egress::proxy_variables(config, facts, None),
        requests: vec![("cpu", "250m")],
        annotations: [(
            "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint",
            endpoint,
        )]
        .into_iter()
        .chain(egress::trusted_cas_annotation(config))
        .collect(),
    }
}

pub(super) fn controller_manager(config: &MachineConfig, facts: &HostFacts) -> StaticPodSpec {
    let version = *config.effective_kubernetes_version();
    let settings = config.controller_manager();
    let kubeconfig = format!("{KUBERNETES_DIR}/controller-manager.conf");

    let mut args = ArgsBuilder::new();
    if !config.pod_subnets().is_empty() {
        args.add_default("allocate-node-cidrs", "true");
        args.add_default("cluster-cidr", join(config.pod_subnets()));
        args.add_default("service-cluster-ip-range", join(config.service_subnets()));
    }
    args.add_default("authentication-kubeconfig", &kubeconfig);
    args.add_default("authorization-kubeconfig", &kubeconfig);
    args.add_default("bind-address", BIND_ADDRESS);
    args.add_default("client-ca-file", pki_path("ca.crt"));
    args.add_default("cluster-name", config.cluster_name());
    args.add_default("cluster-signing-cert-file", pki_path(SIGNING_CA_FILE));
    args.add_default("cluster-signing-key-file", pki_path("ca.key"));
    args.add_default("controllers", "*,bootstrapsigner,tokencleaner");
    args.add_default_if(
        needs_dual_stack_gate(config),
        "feature-gates",
        "IPv6DualStack=true",
    );
    let flexvolume = gates::FLEXVOLUME_MOUNT.applies_to(version);
    args.add_default_if(flexvolume, "flex-volume-plugin-dir", FLEXVOLUME_DIR);
    args.add_default("kubeconfig", &kubeconfig);
    args.add_default("leader-elect", "true");
    args.add_default("profiling", "false");
    args.add_default_if(
        gates::CONTROLLER_MANAGER_INSECURE_PORT.applies_to(version),
        "port",
        "0",
    );
    args.add_default(
        "requestheader-client-ca-file",
        pki_path("front-proxy-ca.crt"),
    );
    args.add_default("root-ca-file", pki_path("ca.crt"));
    args.add_default("service-account-private-key-file", pki_path("sa.key"));
    args.add_default("use-service-account-credentials", "true");

    let mut mounts = HostMounts::default();
    mounts.mount_at_same_path(
        "ca-certs",
        CA_CERTIFICATES,
        true,
        PathType::DirectoryOrCreate,
    );
    mounts.mount_at_same_path("k8s-certs", PKI_DIR, true, PathType::DirectoryOrCreate);
    mounts.mount_at_same_path("kubeconfig", &kubeconfig, true, PathType::FileOrCreate);
    if flexvolume {
        let drivers =
            last_value(&settings.extra_args, "flex-volume-plugin-dir").unwrap_or(FLEXVOLUME_DIR);
        mounts.mount_at_same_path(
            "flexvolume-dir",
            drivers,
            false,
            PathType::DirectoryOrCreate,
        );
    }
    mounts.add_or_replace_volumes(&settings.extra_volumes);
    mounts.add_or_replace_volumes(
        component_files::extra_files_volume("kube-controller-manager", settings).as_slice(),
    );
    let bind = last_value(&settings.extra_args, "bind-address").unwrap_or(BIND_ADDRESS);
    StaticPodSpec {
        name: "kube-controller-manager",
        program: images::component_image_and_binary(config, "kube-controller-manager", version),
        args: args.finish_with_user_args(&settings.extra_args, version),
        mounts,
        probes: Probes {
            host: probe_host_for_bind_address(bind),
            port: CONTROLLER_MANAGER_PORT,
            scheme: "HTTPS",
            live: "/healthz",
            ready: None,
            startup: "/healthz",
        },
        environment: egress::proxy_variables(config, facts, None),
        requests: vec![("cpu", "200m")],
        annotations: egress::trusted_cas_annotation(config).into_iter().collect(),
    }
}

pub(super) fn scheduler(config: &MachineConfig) -> StaticPodSpec {
    let version = *config.effective_kubernetes_version();
    let settings = config.scheduler();
    let kubeconfig = format!("{KUBERNETES_DIR}/scheduler.conf");

    let mut args = ArgsBuilder::new();
    args.add_default("authentication-kubeconfig", &kubeconfig);
    args.add_default("authorization-kubeconfig", &kubeconfig);
    args.add_default("bind-address", BIND_ADDRESS);
    args.add_default_if(
        needs_dual_stack_gate(config),
        "feature-gates",
        "IPv6DualStack=true",
    );
    args.add_default("kubeconfig", &kubeconfig);
    args.add_default("leader-elect", "true");
    args.add_default("profiling", "false");
    args.add_default_if(
        gates::SCHEDULER_INSECURE_PORT.applies_to(version),
        "port",
        "0",
    );

    let mut mounts = HostMounts::default();
    mounts.mount_at_same_path("kubeconfig", &kubeconfig, true, PathType::FileOrCreate);
    mounts.add_or_replace_volumes(&settings.extra_volumes);
    mounts.add_or_replace_volumes(
        component_files::extra_files_volume("kube-scheduler", settings).as_slice(),
    );
    let bind = last_value(&settings.extra_args, "bind-address").unwrap_or(BIND_ADDRESS);
    let (live, ready) = if gates::SCHEDULER_LIVEZ.applies_to(version) {
        ("/livez", Some("/readyz"))
    } else {
        ("/healthz", None)
    };
    StaticPodSpec {
        name: "kube-scheduler",
        program: images::component_image_and_binary(config, "kube-scheduler", version),
        args: args.finish_with_user_args(&settings.extra_args, version),
        mounts,
        probes: Probes {
            host: probe_host_for_bind_address(bind),
            port: SCHEDULER_PORT,
            scheme: "HTTPS",
            live,
            ready,
            startup: live,
        },
        environment: Vec::new(),
        requests: vec![("cpu", "100m")],
        annotations: Vec::new(),
    }
}

/// Returns how long a terminating API server keeps serving after it reports not ready, so that
/// every load balancer stops using it first.
///
/// The built-in load balancer needs up to 4 s (`inter`, `fastinter`) plus two checks. An external
/// load balancer's timing is unknown: 15 s allows three checks of 5 s, and is half of the kubelet's
/// grace period for a static pod.
fn shutdown_delay(config: &MachineConfig, facts: &HostFacts) -> Option<&'static str> {
    let alone = config.control_plane_addresses() == [facts.node_ip] && config.takeover().is_none();
    let external_balancer = config.virtual_ip().is_none()
        && config.control_plane_endpoint().ip() != Some(facts.node_ip)
        && !alone;
    match (external_balancer, config.has_node_load_balancer()) {
        (true, _) => Some("15s"),
        (false, true) => Some("8s"),
        (false, false) => None,
    }
}
