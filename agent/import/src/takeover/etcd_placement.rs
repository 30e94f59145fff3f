//! Decides whether new control planes join the old etcd as members, or use it as an external etcd.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use machine_config::ValueError;
use machine_pki::{key_matches_certificate, split_certificates};

use super::manifest::ControlPlanePods;
use super::{KubeadmCopy, LiveCluster, has_name_or_address};
use crate::InputFile;
use crate::input::ValueOrigin;
use crate::state::ImportState;

/// The topology of the old cluster's etcd.
pub(super) enum EtcdPlacement {
    /// In static pods.
    StaticPod,
    /// As a service on Nodes, including a control plane, which new control planes join.
    HostService { ca_key_path: String },
    /// On other machines, or as a service that new control planes cannot join.
    External,
}

/// Returns the old machine's directory that contains the API server's `--etcd-cafile`.
pub fn etcd_ca_directory(manifests: &[InputFile]) -> Option<PathBuf> {
    let pods = ControlPlanePods::parse(manifests, &mut ImportState::default())?;
    let path = pods.api_server.flag_file("etcd-cafile")?;
    Path::new(&path).parent().map(Path::to_owned)
}

/// Returns `None` after recording a problem.
pub(super) fn locate_etcd(
    pods: &ControlPlanePods,
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
    state: &mut ImportState,
) -> Option<EtcdPlacement> {
    if pods.etcd.is_some() {
        if copy.etcd_config.is_none() {
            return Some(EtcdPlacement::StaticPod);
        }
        let error = ValueError::new("etcd runs as a static pod, whose manifest has its settings");
        let origin = ValueOrigin::Flag("--etcd-config");
        state.record_error(&origin, error.with_hint("omit --etcd-config"));
        return None;
    }
    let api_server = &pods.api_server;
    let origin = api_server.origin_of("etcd-servers", &api_server.container);
    let list = api_server.flag("etcd-servers").unwrap_or_default();
    let servers = EtcdUrl::parse_list(&list);
    if !servers.iter().any(|url| url.is_on_node(live)) {
        if copy.has_etcd_dir || copy.etcd_config.is_some() {
            state.record_note(
                &origin,
                "etcd stays external and its settings are not imported, because no etcd server \
                 has the name or address of a Node",
                "if etcd does run on the control planes, write their IP addresses into \
                 --etcd-servers in your copy, and import again into an empty directory",
            );
        }
        return Some(EtcdPlacement::External);
    }
    let checked = check_servers(&servers, pods, copy, live);
    match checked.and_then(|()| find_ca_key(pods, copy)) {
        Ok(ca_key_path) => {
            state.record_note(
                &origin,
                "etcd runs as a service on the old control planes; new control planes join it as \
                 members, and replace the old members",
                "if etcd is a static pod instead, copy etcd.yaml too and import again",
            );
            Some(EtcdPlacement::HostService { ca_key_path })
        }
        // New machines cannot use a loopback address as an external etcd.
        Err(obstacle) if servers.iter().any(EtcdUrl::is_loopback) => {
            let error = ValueError::new(format!(
                "the API server uses an etcd on its own machine, but there is no manifest for \
                 etcd, and {}",
                obstacle.cause
            ));
            let hint = format!(
                "if etcd is a static pod, copy etcd.yaml too; otherwise {}",
                obstacle.remedy
            );
            state.record_error(&origin, error.with_hint(hint));
            None
        }
        Err(obstacle) if obstacle.is_fatal => {
            let error = ValueError::new(format!(
                "new control planes cannot join the etcd on the old machines, because {}",
                obstacle.cause
            ));
            state.record_error(&origin, error.with_hint(obstacle.remedy));
            None
        }
        Err(obstacle) => {
            let message = format!(
                "etcd is imported as external and without its settings, because {}. No machine \
                 can join while a member of an external etcd runs on an old machine",
                obstacle.cause
            );
            let hint = format!(
                "to move etcd to the new control planes, {}; then import again into an empty \
                 directory, before any machine joins",
                obstacle.remedy
            );
            state.record_note(&origin, &message, hint);
            Some(EtcdPlacement::External)
        }
    }
}

/// The reason why new control planes cannot join an etcd that runs on Nodes.
struct Obstacle {
    cause: String,
    remedy: String,
    /// Whether the import fails, instead of treating etcd as external.
    is_fatal: bool,
}

fn check_servers(
    servers: &[EtcdUrl<'_>],
    pods: &ControlPlanePods,
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
) -> Result<(), Obstacle> {
    let obstacle = |cause: String, remedy: &str| Obstacle {
        cause,
        remedy: remedy.to_owned(),
        is_fatal: copy.has_etcd_dir || copy.etcd_config.is_some(),
    };
    if let Some(url) = servers.iter().find(|url| !url.is_on_node(live)) {
        return Err(obstacle(
            format!(
                "etcd runs on Nodes of the cluster, but its server {} is not a Node",
                url.host
            ),
            "move all etcd members to Nodes, and list the Nodes' addresses in --etcd-servers",
        ));
    }
    // New control planes search for the first member at the old control planes' addresses.
    if !servers.iter().any(|url| url.is_on_control_plane(live)) {
        return Err(obstacle(
            "etcd runs only on workers".to_owned(),
            "move an etcd member to a control plane, and update --etcd-servers",
        ));
    }
    if let Some(url) = servers.iter().find(|url| !url.is_tls_on_client_port()) {
        return Err(obstacle(
            format!(
                "the etcd server {} does not use https on port 2379",
                url.host
            ),
            "serve etcd's clients with TLS on port 2379, and update --etcd-servers",
        ));
    }
    // Each override has the form `group/resource#url;url`.
    let overrides = pods.api_server.flag("etcd-servers-overrides");
    let mut urls = overrides
        .as_deref()
        .unwrap_or_default()
        .split([',', '#', ';']);
    if urls.any(|text| EtcdUrl::parse(text).is_on_node(live)) {
        return Err(obstacle(
            "--etcd-servers-overrides names a second etcd on the old machines".to_owned(),
            "store those resources in the main etcd, and remove the flag from the old API servers",
        ));
    }
    Ok(())
}

/// Returns the path of the file that has the etcd CA's private key.
fn find_ca_key(pods: &ControlPlanePods, copy: &KubeadmCopy<'_>) -> Result<String, Obstacle> {
    let path = pods.api_server.flag_file("etcd-cafile");
    let path = path.ok_or_else(|| Obstacle {
        cause: "the API server has no flag --etcd-cafile".to_owned(),
        remedy: "enable TLS for etcd's clients and peers first".to_owned(),
        is_fatal: true,
    })?;
    let file = Path::new(&path);
    let remedy = format!(
        "copy {} from a control plane, add the CA's key as ca-key.pem or ca.key if the key is \
         kept elsewhere, and pass the copy to --etcd-dir",
        file.parent().unwrap_or(file).display()
    );
    let bundle = (copy.read)(&path).map_err(|why| Obstacle {
        cause: format!("the etcd CA {path} cannot be read: {why}"),
        remedy: remedy.clone(),
        is_fatal: true,
    })?;
    let is_ca_key = |candidate: &String| {
        (copy.read)(candidate).is_ok_and(|key| {
            split_certificates(bundle.expose()).any(|ca| key_matches_certificate(ca, &key))
        })
    };
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let beside = [stem.as_ref(), "ca"]
        .into_iter()
        .flat_map(|stem| [format!("{stem}-key.pem"), format!("{stem}.key")])
        .map(|name| file.with_file_name(name).display().to_string());
    // Some clusters use the Kubernetes CA for etcd too.
    let manager = &pods.controller_manager;
    let mut candidates = beside
        .clone()
        .chain(manager.flag_file("cluster-signing-key-file"));
    candidates.find(is_ca_key).ok_or_else(|| {
        let cause = match beside.clone().find(|other| (copy.read)(other).is_ok()) {
            Some(other) => format!("{other} is encrypted, or is not the key of the CA {path}"),
            None => format!("the private key of the etcd CA {path} was not found"),
        };
        Obstacle {
            cause,
            remedy,
            is_fatal: copy.has_etcd_dir,
        }
    })
}

/// A URL from a flag of etcd or the API server.
pub(super) struct EtcdUrl<'a> {
    pub(super) is_plain_http: bool,
    pub(super) host: &'a str,
    port: &'a str,
}

impl<'a> EtcdUrl<'a> {
    pub(super) fn parse_list(list: &'a str) -> Vec<Self> {
        let urls = list.split(',').map(str::trim);
        urls.filter(|url| !url.is_empty())
            .map(Self::parse)
            .collect()
    }

    fn parse(url: &'a str) -> Self {
        let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
        let rest = rest.trim_end_matches('/');
        let split = rest.rsplit_once(':').filter(|_| !rest.ends_with(']'));
        let (host, port) = split.unwrap_or((rest, ""));
        Self {
            is_plain_http: url.contains("http://"),
            host: host.trim_matches(['[', ']']),
            port,
        }
    }

    pub(super) fn is_tls_on_client_port(&self) -> bool {
        !self.is_plain_http && self.port == "2379"
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    fn is_on_control_plane(&self, live: &LiveCluster) -> bool {
        let mut nodes = live.control_planes();
        self.is_loopback() || nodes.any(|node| has_name_or_address(node, self.host))
    }

    pub(super) fn is_on_node(&self, live: &LiveCluster) -> bool {
        self.is_loopback() || live.identifies_node(self.host)
    }
}
