//! Renders the file that starts this machine's etcd member: a static pod manifest, or the arguments
//! of a systemd unit.

use machine_config::{
    ComponentImageSource, Endpoint, EtcdRunAs, KubernetesVersion, MachineConfig, PathType,
};
use serde::{Deserialize, Serialize};

use super::args::ArgsBuilder;
use super::etcd_flags::{METRICS_URLS_FLAG, metrics_urls, migrate_experimental_flags};
use super::pod::{HostMounts, Probes, StaticPodSpec};
use super::static_pods::{loopback_ip, pki_path, url_from_ip_and_port};
use super::{gates, images, join};
use crate::facts::HostFacts;
use crate::render::files::RenderedFile;

/// The path of etcd's data directory.
pub const ETCD_DATA_DIR: &str = "/var/lib/etcd";

/// The environment file of `etcd.service`, in which one variable holds all of etcd's arguments.
pub const ETCD_ENV_FILE: &str = "/etc/etcd/etcd.env";

/// The port on which etcd serves clients.
pub const ETCD_CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const METRICS_PORT: u16 = 2381;

/// How this machine's etcd member initializes. etcd uses these settings only when it first starts
/// on an empty data directory. They are part of the manifest, so changing them later restarts etcd
/// needlessly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EtcdStartMode {
    /// The member is the first of a new cluster.
    New {
        /// The name of the etcd member.
        name: String,
    },
    /// The member was added to an existing cluster.
    Join {
        /// The name and peer URL of every member, including this one.
        initial_cluster: Vec<(String, String)>,
    },
    /// The member already has data, so etcd ignores its initial cluster settings. With these
    /// settings etcd refuses to start on an empty data directory, no matter who starts it.
    Begun,
}

/// Returns the URL at which other etcd members reach the member on this address.
#[must_use]
pub fn etcd_peer_url(node_ip: std::net::IpAddr) -> String {
    url_from_ip_and_port("https", node_ip, PEER_PORT)
}

/// Returns the client URLs of an etcd that runs on other machines, or `None` if the control plane
/// uses its own member.
#[must_use]
pub fn remote_etcd_endpoints(config: &MachineConfig) -> Option<Vec<String>> {
    let external = config.external_etcd_endpoints();
    let external = external.map(|all| all.iter().map(Endpoint::url).collect());
    external.or_else(|| {
        let members = config.dedicated_etcd_addresses()?.iter();
        Some(
            members
                .map(|ip| url_from_ip_and_port("https", *ip, ETCD_CLIENT_PORT))
                .collect(),
        )
    })
}

/// Renders the file that starts etcd: its static pod manifest, or its unit's environment file. Both
/// contain the same arguments.
#[must_use]
pub fn etcd_manifest_or_env_file(
    config: &MachineConfig,
    facts: &HostFacts,
    start_mode: &EtcdStartMode,
) -> RenderedFile {
    let member = etcd_component(config, facts, start_mode);
    match config.etcd_run_as() {
        EtcdRunAs::Pod => member.into_manifest(config),
        // No escaping is needed: config validation rejects arguments with characters that are
        // special to systemd.
        EtcdRunAs::Unit => {
            let text = format!(
                "ARGUMENTS=\"{}\"\n{}",
                member.args.join(" "),
                images::etcd_path_env_line(config)
            );
            RenderedFile::root_only(ETCD_ENV_FILE, text)
        }
    }
}

pub(super) fn etcd_component(
    config: &MachineConfig,
    facts: &HostFacts,
    start_mode: &EtcdStartMode,
) -> StaticPodSpec {
    let source = match config.etcd_run_as() {
        EtcdRunAs::Pod => config.control_plane_image_source(),
        // A unit always runs the etcd from the OS image, even if other components come from a
        // registry.
        EtcdRunAs::Unit => &ComponentImageSource::Embedded,
    };
    // A Kubernetes upgrade must not restart etcd. An etcd from a registry therefore follows the
    // Kubernetes version in the config. The bundled etcd's arguments follow the kubelet's minor
    // version, which changes only with a reboot.
    let version = match source {
        ComponentImageSource::Embedded => config
            .running_component_versions()
            .map_or(*config.effective_kubernetes_version(), |versions| {
                versions.kubelet
            }),
        ComponentImageSource::Registry(_) => config.configured_kubernetes_version(),
    };
    let features = images::etcd_features(source, version);
    let ip = facts.node_ip;
    let peer = etcd_peer_url(ip);
    let client = url_from_ip_and_port("https", ip, ETCD_CLIENT_PORT);
    let local = loopback_ip(facts);

    let mut args = ArgsBuilder::new();
    args.add_default("advertise-client-urls", &client);
    args.add_default("cert-file", pki_path("etcd/server.crt"));
    args.add_default("client-cert-auth", "true");
    args.add_default("data-dir", ETCD_DATA_DIR);
    args.add_default("initial-advertise-peer-urls", &peer);
    // The token keeps two clusters apart that were accidentally bootstrapped with the same names
    // and addresses, provided that their configs have different cluster IDs.
    args.add_default("initial-cluster-token", config.cluster_id());
    args.add_default("key-file", pki_path("etcd/server.key"));
    let local_client = url_from_ip_and_port("https", local, ETCD_CLIENT_PORT);
    args.add_default("listen-client-urls", format!("{local_client},{client}"));
    let local_metrics = url_from_ip_and_port("http", local, METRICS_PORT);
    args.add_default(
        METRICS_URLS_FLAG,
        metrics_urls(&config.etcd().extra_args, &local_metrics),
    );
    args.add_default("listen-peer-urls", &peer);
    args.add_default("peer-cert-file", pki_path("etcd/peer.crt"));
    args.add_default("peer-client-cert-auth", "true");
    args.add_default("peer-key-file", pki_path("etcd/peer.key"));
    args.add_default("peer-trusted-ca-file", pki_path("etcd/ca.crt"));
    args.add_default("snapshot-count", "10000");
    args.add_default("trusted-ca-file", pki_path("etcd/ca.crt"));
    match start_mode {
        EtcdStartMode::New { name } => {
            args.add_default("name", name);
            args.add_default("initial-cluster", format!("{name}={peer}"));
        }
        EtcdStartMode::Begun => {
            let name = config.hostname().as_str();
            args.add_default("name", name);
            args.add_default("initial-cluster", format!("{name}={peer}"));
            args.add_default("initial-cluster-state", "existing");
        }
        EtcdStartMode::Join { initial_cluster } => {
            let members = initial_cluster
                .iter()
                .map(|(name, url)| format!("{name}={url}"));
            args.add_default("name", config.hostname().as_str());
            args.add_default("initial-cluster", join(members));
            args.add_default("initial-cluster-state", "existing");
        }
    }
    let (check, check_value, progress) = if features.feature_gates {
        (
            "feature-gates",
            "InitialCorruptCheck=true",
            "watch-progress-notify-interval",
        )
    } else {
        let progress = "experimental-watch-progress-notify-interval";
        ("experimental-initial-corrupt-check", "true", progress)
    };
    args.add_default_if(features.corrupt_check, check, check_value);
    args.add_default_if(features.watch_progress, progress, "5s");
    let extra = config.etcd().extra_args.iter();
    let extra: Vec<_> = extra
        .filter(|arg| arg.name != METRICS_URLS_FLAG)
        .cloned()
        .collect();
    let extra = if features.feature_gates {
        migrate_experimental_flags(&extra, check_value)
    } else {
        extra
    };

    let mut mounts = HostMounts::default();
    mounts.mount_at_same_path(
        "etcd-certs",
        &pki_path("etcd"),
        false,
        PathType::DirectoryOrCreate,
    );
    mounts.mount_at_same_path(
        "etcd-data",
        ETCD_DATA_DIR,
        false,
        PathType::DirectoryOrCreate,
    );
    mounts.add_or_replace_volumes(&config.etcd().extra_volumes);

    StaticPodSpec {
        name: "etcd",
        program: images::etcd_image_and_binary(config, source, version),
        args: args.finish_with_user_args(&extra, version),
        mounts,
        probes: probes(facts, features.livez, version),
        environment: Vec::new(),
        // kubeadm requested ephemeral storage until 1.22, but it is omitted here. A newly
        // registered node reports no such capacity yet, so kubelet would reject the pod
        // permanently.
        requests: vec![("cpu", "100m"), ("memory", "100Mi")],
        annotations: vec![("kubeadm.kubernetes.io/etcd.advertise-client-urls", client)],
    }
}

/// Returns etcd's probes. They use the metrics port, which needs no client certificate.
fn probes(facts: &HostFacts, livez: bool, version: KubernetesVersion) -> Probes {
    let (live, ready, startup) = if livez {
        // kubeadm's startup probe is `/readyz`, which fails while the member is a learner. kubelet
        // would then repeatedly kill a learner that is waiting for promotion.
        ("/livez", Some("/readyz"), "/livez")
    } else if gates::ETCD_HEALTH_PROBE_QUERY_PARAMS.applies_to(version) {
        (
            "/health?exclude=NOSPACE&serializable=true",
            None,
            "/health?serializable=false",
        )
    } else {
        ("/health", None, "/health")
    };
    Probes {
        host: Some(loopback_ip(facts).to_string()),
        port: METRICS_PORT,
        scheme: "HTTP",
        live,
        ready,
        startup,
    }
}
