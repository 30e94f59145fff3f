//! Compares the cluster file and its secrets with the settings that the old machines run with.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;

use machine_config::MachineConfig;
use machine_plan::render::API_SERVER_PORT;

use super::addresses::{is_loopback, old_machine_at};
use super::{Blocker, BlockerKind, TakeoverSurvey, blocker, security};
use crate::kube_objects::minor_version;
use crate::survey::takeover::{ApiServer, KeyMismatch, LiveCluster, LiveNode, TakeoverSettings};
use crate::urls::host_of;

pub(super) const REIMPORT_HINT: &str =
    "import the cluster again, from the current files of one of its control planes";

const CLOUD_PROVIDER_HINT: &str =
    "set machine.cloudProvider to external for all new machines before they join";

pub(super) const API_SERVER: &str = "kube-apiserver";
const CONTROLLER_MANAGER: &str = "kube-controller-manager";

/// Returns each difference once, with the first machine that shows it.
pub(super) fn check(takeover: &TakeoverSurvey) -> Vec<Blocker> {
    let settings = &takeover.settings;
    let mut found = check_new_machines(takeover);
    if let Ok(live) = &takeover.live {
        found.extend(check_cluster(settings, live));
    }
    found.extend(check_stored_data(takeover));
    let mut seen = BTreeSet::new();
    for node in takeover.old_nodes() {
        let name = &node.summary.name;
        let mut own = node
            .ready_api_server()
            .map(|server| check_api_server(settings, server))
            .unwrap_or_default();
        if node.flags.contains_key(API_SERVER) {
            own.extend(check_listener(settings, node));
            own.extend(check_encryption(settings, node));
            own.extend(check_etcd_overrides(takeover, node));
            for config in settings.other_configs.iter().chain([&settings.config]) {
                own.extend(check_flags(config, node));
                own.extend(check_cloud_provider(config, node));
                own.extend(security::check(
                    config.api_server(),
                    node,
                    settings.section.from,
                ));
            }
        }
        own.extend(check_address_holder(settings, node));
        if node.needs_flannel_plugin {
            own.push(blocker(
                BlockerKind::TakeoverPodNetwork,
                "Flannel does not install its CNI plugin, and the OS image lacks that plugin, so \
                 no pod could start on a new machine",
                "add the init container install-cni-plugin and its volume /opt/cni/bin from \
                 Flannel's own manifest to the DaemonSet, and wait for its pods to restart",
            ));
        }
        own.retain(|finding| seen.insert(finding.message.clone()));
        for mut finding in own {
            finding.message = format!("{name}: {}", finding.message);
            found.push(finding.on(name));
        }
    }
    found
}

/// Reports the comparisons that were not possible.
pub(super) fn warnings(takeover: &TakeoverSurvey) -> Vec<String> {
    let mut found = Vec::new();
    for node in takeover
        .old_nodes()
        .filter(|node| node.ready_api_server().is_some())
    {
        for component in [API_SERVER, CONTROLLER_MANAGER] {
            if !node.flags.contains_key(component) {
                found.push(format!(
                    "{} has no mirror pod for {component}, so its flags were not compared with \
                     the cluster file",
                    node.summary.name
                ));
            }
        }
    }
    if !uses_cloud_provider(&takeover.settings.config)
        && takeover.old_nodes().any(|node| node.has_provider_id)
    {
        found.push(format!(
            "the old Nodes have provider IDs; if a cloud controller manager runs, \
             {CLOUD_PROVIDER_HINT}"
        ));
    }
    found
}

fn check_new_machines(takeover: &TakeoverSurvey) -> Vec<Blocker> {
    let (settings, mut found) = (&takeover.settings, Vec::new());
    for kind in &settings.keys.unusable_cas {
        found.push(blocker(
            BlockerKind::TakeoverKeys,
            format!(
                "the CA {} in the secrets file has no private key, or is outside its validity \
                 period",
                kind.common_name()
            ),
            format!("every new control plane needs a valid CA with its key; {REIMPORT_HINT}"),
        ));
    }
    for name in &settings.without_section {
        let message = format!("the config of {name} has no cluster.takeover, but other configs do");
        let next = "move cluster.takeover to the top-level config of the cluster file";
        found.push(blocker(BlockerKind::TakeoverMachines, message, next).on(name));
    }
    let kubernetes = settings
        .config
        .configured_kubernetes_version()
        .to_minor_string();
    let etcd = settings
        .section
        .etcd_minor
        .map(|minor| format!(" and etcd 3.{minor}"))
        .unwrap_or_default();
    for (name, reason) in &takeover.refused_images {
        let message = format!(
            "the OS image of {name} does not accept the versions in the cluster file: {reason}"
        );
        let next = format!(
            "boot an image that contains Kubernetes {kubernetes}{etcd}, or upgrade the old cluster and import it again"
        );
        found.push(blocker(BlockerKind::TakeoverVersion, message, next).on(name));
    }
    found
}

fn check_cluster(settings: &TakeoverSettings, live: &LiveCluster) -> Vec<Blocker> {
    let mut found = Vec::new();
    let trusted = &live.front_proxy_fingerprints;
    if !trusted.is_empty() && !trusted.contains(&settings.keys.front_proxy_fingerprint) {
        found.push(blocker(
            BlockerKind::TakeoverKeys,
            "the cluster does not trust the front-proxy CA in the secrets file",
            REIMPORT_HINT,
        ));
    }
    if let Some(domain) = live
        .dns_domain
        .as_deref()
        .filter(|domain| *domain != settings.config.dns_domain())
    {
        found.push(blocker(
            BlockerKind::TakeoverSubnets,
            format!(
                "the cluster's DNS domain is {domain}, but the file has {}",
                settings.config.dns_domain()
            ),
            format!("set cluster.networking.dnsDomain to {domain}"),
        ));
    }
    let mut versions = live.etcd.iter().flat_map(|etcd| &etcd.versions);
    if let Some(pinned) = settings.section.etcd_minor
        && let Some((name, version)) =
            versions.find(|(_, version)| minor_version(version) != Some(pinned))
    {
        found.push(blocker(
            BlockerKind::TakeoverVersion,
            format!(
                "etcd member {name} runs {version}, but cluster.takeover.etcdVersion is 3.{pinned}"
            ),
            "set etcdVersion to the minor version of the old members; if they differ, finish \
             their upgrade first",
        ));
    }
    found
}

/// Finds a static pod that may announce the endpoint's address, although no new machine would.
fn check_address_holder(settings: &TakeoverSettings, node: &LiveNode) -> Option<Blocker> {
    if !node.summary.control_plane || settings.config.virtual_ip().is_some() {
        return None;
    }
    let suffix = format!("-{}", node.summary.name);
    let mut pods = node.local.static_pods.iter();
    let pod = pods.find_map(|pod| {
        let pod = pod.strip_suffix(suffix.as_str())?;
        (pod.contains("kube-vip") || pod.contains("keepalived")).then_some(pod)
    })?;
    Some(blocker(
        BlockerKind::TakeoverEndpoint,
        format!(
            "the static pod {pod} may announce the endpoint's address, but the file has no \
             cluster.virtualIP, so the endpoint would stop with the last old control plane"
        ),
        "set cluster.virtualIP; if the address is announced with BGP or is not the endpoint, replace the static pod with a DaemonSet",
    ))
}

fn check_etcd_overrides(takeover: &TakeoverSurvey, node: &LiveNode) -> Option<Blocker> {
    let overrides = node
        .flag_values(API_SERVER, "etcd-servers-overrides")
        .join(",");
    let is_on_old_machine =
        |host: &str| is_loopback(host) || old_machine_at(takeover, host).is_some();
    let url = overrides
        .split([',', '#', ';'])
        .find(|url| host_of(url).is_some_and(|host| is_on_old_machine(&host)))?;
    Some(blocker(
        BlockerKind::TakeoverEtcd,
        format!(
            "the API server stores some resources in a second etcd at {url}, which would be lost with the old machines"
        ),
        "move that etcd to machines outside the cluster; if it stores only Events, remove \
         etcd-servers-overrides from the old API servers and the cluster file",
    ))
}

fn check_stored_data(takeover: &TakeoverSurvey) -> Option<Blocker> {
    const COPY_HINT: &str = "copy the old API servers' current EncryptionConfiguration to importedEncryption in the secrets file";
    let (message, next) = match takeover.etcd()?.key_mismatch.as_ref()? {
        KeyMismatch::Unreadable { etcd_key } => (
            format!("no key in the secrets file decrypts {etcd_key} in etcd"),
            format!(
                "{COPY_HINT}; if the old API servers cannot read the object either, restore its \
                 key or delete the object with etcdctl"
            ),
        ),
        KeyMismatch::OtherWriteKey => (
            "new API servers would encrypt Secrets differently from the newest Secret in etcd, so \
             the old API servers may be unable to read them"
                .to_owned(),
            format!(
                "{COPY_HINT}; if that is already the case, create any Secret through an old API \
                 server, and try again"
            ),
        ),
    };
    Some(blocker(BlockerKind::TakeoverEncryption, message, next))
}

fn check_api_server(settings: &TakeoverSettings, server: &ApiServer) -> Vec<Blocker> {
    let mut found = Vec::new();
    let wanted = settings.config.configured_kubernetes_version();
    if minor_version(&server.version) != Some(wanted.minor()) {
        found.push(blocker(
            BlockerKind::TakeoverVersion,
            format!(
                "the API server runs Kubernetes {}, but the file has {}",
                server.version,
                wanted.to_minor_string()
            ),
            "set cluster.kubernetesVersion to the minor version of the old control planes; if \
             they differ, finish their upgrade first",
        ));
    }
    let (ids, keys) = (&server.token_key_ids, &settings.keys);
    // An additional key is acceptable only if the API server also trusts the signing key.
    let is_known = |id: &String| {
        *id == keys.token_key_id
            || (keys.additional_token_key_ids.contains(id) && ids.contains(&keys.token_key_id))
    };
    if !ids.iter().all(is_known) {
        found.push(blocker(
            BlockerKind::TakeoverKeys,
            "the API server uses a service account key that the secrets file does not have",
            format!("finish any rotation of that key, and {REIMPORT_HINT}"),
        ));
    }
    if server.uses_kms {
        found.push(blocker(
            BlockerKind::TakeoverEncryption,
            "the API server uses KMS encryption, which machined does not support",
            format!(
                "rewrite the encrypted objects with a secretbox key, remove the kms provider, and \
                 {REIMPORT_HINT}"
            ),
        ));
    }
    found
}

/// The `kubernetes` Service has one port for all API servers, which each server sets when it starts.
/// A retirement also relies on this address and port to detect a running API server.
fn check_listener(settings: &TakeoverSettings, node: &LiveNode) -> Option<Blocker> {
    let last = |flag: &str| node.flag_values(API_SERVER, flag).pop();
    if let Some(port) = last("secure-port")
        && port.parse::<u16>() != Ok(API_SERVER_PORT)
    {
        return Some(blocker(
            BlockerKind::TakeoverEndpoint,
            format!(
                "the API server listens on port {port}, but a new API server would switch the kubernetes Service to port {API_SERVER_PORT}"
            ),
            format!("move all old API servers to port {API_SERVER_PORT} first"),
        ));
    }
    let bound = last("bind-address")?.parse::<IpAddr>().ok()?;
    let listed = settings.section.machine(&node.summary.name)?.address;
    (!bound.is_unspecified() && bound != listed).then(|| {
        blocker(
            BlockerKind::TakeoverEndpoint,
            format!("the API server listens only on {bound}, and not on its Node's address"),
            "remove --bind-address from the old API servers first",
        )
    })
}

fn uses_cloud_provider(config: &MachineConfig) -> bool {
    let kubelet = config.kubelet();
    kubelet.cloud_provider == machine_config::CloudProvider::External
        || kubelet
            .extra_args
            .iter()
            .any(|arg| arg.name == "cloud-provider")
}

/// kubelet requests initialization by the cloud controller manager only when it creates the Node.
fn check_cloud_provider(config: &MachineConfig, node: &LiveNode) -> Option<Blocker> {
    let provider = node.flag_values(CONTROLLER_MANAGER, "cloud-provider").pop();
    (provider == Some("external") && !uses_cloud_provider(config)).then(|| {
        blocker(
            BlockerKind::TakeoverMachines,
            "the cluster uses an external cloud provider, which would not initialize the new Nodes",
            CLOUD_PROVIDER_HINT,
        )
    })
}

fn check_encryption(settings: &TakeoverSettings, node: &LiveNode) -> Option<Blocker> {
    let encrypts = !node
        .flag_values(API_SERVER, "encryption-provider-config")
        .is_empty();
    let message = match (encrypts, settings.keys.has_imported_encryption) {
        (true, false) => {
            "the API server has an EncryptionConfiguration, but the secrets file has no importedEncryption"
        }
        (false, true) => {
            "the API server has no EncryptionConfiguration, so it could not read Secrets that are written with importedEncryption"
        }
        _ => return None,
    };
    let next =
        format!("give all old control planes the same encryption settings, and {REIMPORT_HINT}");
    Some(blocker(BlockerKind::TakeoverEncryption, message, next))
}

fn check_flags(config: &MachineConfig, node: &LiveNode) -> Vec<Blocker> {
    let old = |flag: &str, default: &str| join_or(&node.flag_values(API_SERVER, flag), default);
    let new = |flag: &str, default: &str| {
        let args = config
            .api_server()
            .extra_args
            .iter()
            .filter(|arg| arg.name == flag);
        join_or(
            &args.map(|arg| arg.value.as_str()).collect::<Vec<_>>(),
            default,
        )
    };
    let mut found = Vec::new();
    let services = node
        .flag_values(API_SERVER, "service-cluster-ip-range")
        .pop();
    found.extend(check_subnets(
        "serviceSubnet",
        services,
        config.service_subnets(),
    ));
    let pods = node.flag_values(CONTROLLER_MANAGER, "cluster-cidr").pop();
    found.extend(check_subnets("podSubnet", pods, config.pod_subnets()));

    let issuer = "service-account-issuer";
    let default_issuer = format!("https://kubernetes.default.svc.{}", config.dns_domain());
    // The audiences default to the issuers. Using the old issuers for both sides reports a wrong issuer once.
    let default_audiences = old(issuer, &default_issuer);
    for (kind, flag, default) in [
        (BlockerKind::TakeoverIssuer, issuer, default_issuer.as_str()),
        (
            BlockerKind::TakeoverIssuer,
            "api-audiences",
            default_audiences.as_str(),
        ),
        (BlockerKind::TakeoverEtcd, "etcd-prefix", "/registry"),
        (
            BlockerKind::TakeoverEtcd,
            "etcd-servers-overrides",
            "no override",
        ),
    ] {
        let (running, wanted) = (old(flag, default), new(flag, default));
        if running != wanted {
            found.push(blocker(
                kind,
                format!(
                    "the API server's {flag} is {running}, but a new API server would use {wanted}"
                ),
                format!("copy the old API server's {flag} to cluster.apiServer.extraArgs"),
            ));
        }
    }
    let servers = old("etcd-servers", "");
    if let Some(endpoints) = config.external_etcd_endpoints()
        && !servers.split(',').filter_map(host_of).any(|host| {
            endpoints
                .iter()
                .any(|own| own.host().eq_ignore_ascii_case(&host))
        })
    {
        found.push(blocker(
            BlockerKind::TakeoverEtcd,
            format!(
                "the API server uses etcd at {servers}, but the file lists none of these servers"
            ),
            "set cluster.etcd.external.endpoints to these servers",
        ));
    }
    found
}

fn join_or(values: &[&str], default: &str) -> String {
    if values.is_empty() {
        default.to_owned()
    } else {
        values.join(",")
    }
}

fn check_subnets<T: FromStr + PartialEq + Display>(
    field: &str,
    running: Option<&str>,
    wanted: &[T],
) -> Option<Blocker> {
    let running = running?;
    let parsed: Vec<T> = running
        .split(',')
        .filter_map(|subnet| subnet.trim().parse().ok())
        .collect();
    let written: Vec<_> = wanted.iter().map(ToString::to_string).collect();
    (parsed != wanted).then(|| {
        blocker(
            BlockerKind::TakeoverSubnets,
            format!(
                "the {field} is {running}, but the file has {:?}",
                written.join(",")
            ),
            format!("set cluster.networking.{field} to {running}"),
        )
    })
}
