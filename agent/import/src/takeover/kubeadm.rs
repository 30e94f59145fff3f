//! Imports the settings of a running kubeadm cluster. Flags come from the static pod manifests,
//! because operators often edit those without updating the ConfigMap `kubeadm-config`.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use machine_config::syntax::YamlValue;
use machine_config::{ComponentKind, Endpoint, ValueError};

use super::manifest::{ControlPlanePods, StaticPod};
use super::{KubeadmCopy, LiveCluster, etcd, flags, import_live_cluster, text_at, trust_store};
use crate::documents::{self, KubeadmDocuments};
use crate::draft::field_path;
use crate::input::{InputValue, ValueOrigin};
use crate::state::ImportState;
use crate::subnets::{POD_SUBNET_PATH, SERVICE_SUBNET_PATH};
use crate::validation::KUBEADM_REQUIREMENTS;
use crate::{
    ImportError, ImportOptions, ImportedConfig, InputFile, apply_options, is_loopback_endpoint,
    kubelet, proxy,
};

const DNS_DOMAIN_PATH: [&str; 3] = ["cluster", "networking", "dnsDomain"];
const KUBESPRAY_KUBELET_CONFIG: &str = "/etc/kubernetes/kubelet-config.yaml";
/// The fields of that file which describe the old machine or its systemd units.
const OWN_KUBELET_FIELDS: [&str; 6] = [
    "address",
    "enforceNodeAllocatable",
    "providerID",
    "kubeletCgroups",
    "kubeReservedCgroup",
    "systemReservedCgroup",
];

/// Converts the settings of a running kubeadm cluster into the config of a new control plane.
///
/// # Errors
///
/// Returns all problems that prevent a takeover with these settings.
pub fn import_kubeadm_takeover(
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
    options: &ImportOptions,
) -> Result<ImportedConfig, ImportError> {
    let mut state = ImportState::default();
    state.files.clone_from(&options.files);
    let mut stored = KubeadmDocuments::default();
    if !live.documents.is_empty() {
        stored = documents::read_kubeadm_documents(&live.documents, &mut state);
    }
    let Some(pods) = ControlPlanePods::parse(copy.manifests, &mut state) else {
        return Err(state.into_error());
    };
    let cluster = stored.take(documents::CLUSTER_KIND);
    let kubelet_config = read_kubespray_kubelet_config(copy, &mut state)
        .or_else(|| stored.take(documents::KUBELET_KIND));
    let domain = field(kubelet_config.as_ref(), &["clusterDomain"])
        .or_else(|| field(cluster.as_ref(), &DNS_DOMAIN_PATH[1..]));
    state.copy_string(domain, field_path(&DNS_DOMAIN_PATH));
    import_name_and_images(&pods, options, &mut state);
    import_endpoint(cluster.as_ref(), live, options, &mut state);
    import_virtual_ip(&pods.others, options, &mut state);
    import_components(&pods, copy, live, &mut state);
    if !state.draft.has(&field_path(&POD_SUBNET_PATH)) {
        let subnet = field(cluster.as_ref(), &POD_SUBNET_PATH[1..]);
        crate::subnets::import_subnet(subnet, field_path(&POD_SUBNET_PATH), &mut state);
    }
    if kubelet_config.is_none() {
        state.record_skipped(
            &ValueOrigin::Implicit(documents::KUBELET_KIND),
            "the cluster has no ConfigMap kubelet-config, so new machines use the default kubelet \
             settings",
            "copy your settings to machine.kubelet.extraConfig",
        );
    }
    kubelet::import_kubelet_config(kubelet_config, &mut state);
    if live.has_kube_proxy {
        proxy::import_kube_proxy_config(stored.take(documents::PROXY_KIND), &mut state);
    }
    apply_options(options, &mut state);
    if !state.draft.has(&field_path(&POD_SUBNET_PATH)) {
        let error = ValueError::new(
            "the pod subnet is unknown, because the controller manager has no --cluster-cidr",
        );
        state.record_error(
            &pods.controller_manager.origin(),
            error.with_hint("pass --pod-subnet with the range that your pod network uses"),
        );
    }
    import_live_cluster("kubeadm", live, &mut state);
    state.finish(&KUBEADM_REQUIREMENTS)
}

/// Returns the URL of the API server in a control plane's manifests, from its `--advertise-address`.
pub fn advertised_api_server_url(manifests: &[InputFile]) -> Option<String> {
    let pod = ControlPlanePods::parse(manifests, &mut ImportState::default())?.api_server;
    let ip: IpAddr = pod.flag("advertise-address")?.parse().ok()?;
    let port = pod.flag("secure-port").and_then(|port| port.parse().ok());
    let address = SocketAddr::new(ip, port.unwrap_or(Endpoint::DEFAULT_KUBERNETES_API_PORT));
    (!ip.is_unspecified()).then(|| format!("https://{address}"))
}

/// Kubespray's kubelets read this file instead of the ConfigMap `kubelet-config`.
fn read_kubespray_kubelet_config(
    copy: &KubeadmCopy<'_>,
    state: &mut ImportState,
) -> Option<InputValue> {
    let file = InputFile {
        name: KUBESPRAY_KUBELET_CONFIG.to_owned(),
        bytes: (copy.read)(KUBESPRAY_KUBELET_CONFIG).ok()?.expose().into(),
    };
    let mut config =
        documents::read_kubeadm_documents(&[file], state).take(documents::KUBELET_KIND)?;
    state.record_note(
        &config.origin,
        &format!(
            "kubelet's settings come from {KUBESPRAY_KUBELET_CONFIG}, and apply to all new machines"
        ),
        "compare the reservations and limits with the same file on a worker",
    );
    if let YamlValue::Map(fields) = &mut config.node.body {
        fields.retain(|(key, value)| {
            let name = key.text.as_deref().unwrap_or_default();
            let is_own = OWN_KUBELET_FIELDS.contains(&name);
            if is_own {
                state.record_skipped(
                    &config.origin.with_path(&field_path(&[name]), value.place),
                    "the value depends on the old machine or on its systemd units",
                    "if a new machine needs this field, set it in machine.kubelet.extraConfig",
                );
            }
            !is_own
        });
    }
    Some(config)
}

/// Returns a document's nested field, if that field is non-empty text.
fn field(document: Option<&InputValue>, keys: &[&str]) -> Option<InputValue> {
    let document = document.filter(|document| text_at(&document.node, keys).is_some())?;
    let path = field_path(keys);
    let node = document.node.get_path(&path)?.clone();
    Some(InputValue {
        origin: document.origin.with_path(&path, node.place),
        node,
    })
}

fn import_name_and_images(
    pods: &ControlPlanePods,
    options: &ImportOptions,
    state: &mut ImportState,
) {
    let manager = &pods.controller_manager;
    let (name, origin) = match &options.name {
        Some(name) => (Some(name.clone()), ValueOrigin::Flag("--name")),
        None => (
            manager.flag("cluster-name"),
            manager.origin_of("cluster-name", &manager.container),
        ),
    };
    state.draft.set(
        field_path(&["cluster", "name"]),
        name.as_deref().unwrap_or("kubernetes"),
        origin,
    );
    let image = text_at(&pods.api_server.container, &["image"]).unwrap_or_default();
    if let Some(source) = &options.image {
        state.draft.set(
            field_path(&["cluster", "image"]),
            source.as_str(),
            ValueOrigin::Flag("--image"),
        );
    } else if !image.starts_with("registry.k8s.io/") {
        state.record_note(
            &pods.api_server.origin(),
            &format!("new machines run Kubernetes from their OS image instead of {image}"),
            "pass --image to pull the components from a registry",
        );
    }
}

fn import_endpoint(
    cluster: Option<&InputValue>,
    live: &LiveCluster,
    options: &ImportOptions,
    state: &mut ImportState,
) {
    state.endpoint = Some(
        match (&options.endpoint, field(cluster, &["controlPlaneEndpoint"])) {
            (Some(endpoint), _) => (endpoint.clone(), ValueOrigin::Flag("--endpoint")),
            (None, Some(item)) => (item.text().unwrap_or_default().to_owned(), item.origin),
            (None, None) => {
                let host = live
                    .server
                    .trim_start_matches("https://")
                    .trim_end_matches('/');
                let port = if host.ends_with(']') || !host.contains(':') {
                    ":443"
                } else {
                    ""
                };
                let origin = ValueOrigin::Flag("--kubeconfig");
                state.record_note(
                    &origin,
                    &format!(
                        "the cluster has no controlPlaneEndpoint, so the server {host} is imported \
                         as the endpoint"
                    ),
                    "the endpoint must outlive the old machines; pass --endpoint to use another \
                     address",
                );
                (format!("{host}{port}"), origin)
            }
        },
    );
    if let Some((text, origin)) = state.endpoint.clone()
        && text
            .parse()
            .is_ok_and(|endpoint| is_loopback_endpoint(&endpoint))
    {
        state.record_note(
            &origin,
            &format!("the endpoint {text} is on loopback, so new machines cannot join through it"),
            "pass --endpoint with a load balancer or a virtual IP",
        );
    }
}

/// Imports the address that a kube-vip or keepalived pod holds, and reports all other static pods.
fn import_virtual_ip(pods: &[StaticPod], options: &ImportOptions, state: &mut ImportState) {
    let endpoint = state
        .endpoint
        .as_ref()
        .and_then(|(text, _)| text.parse::<Endpoint>().ok());
    let has_api_port = endpoint
        .as_ref()
        .is_none_or(|endpoint| endpoint.port() == Endpoint::DEFAULT_KUBERNETES_API_PORT);
    let mut has_virtual_ip = options.virtual_ip.is_some();
    for pod in pods {
        let enables = |name: &str| {
            matches!(
                pod.variable(name),
                Some("true" | "True" | "TRUE" | "t" | "T" | "1")
            )
        };
        let address = if enables("cp_enable") && enables("vip_arp") {
            pod.variable("address")
                .or(pod.variable("vip_address"))
                .map(str::to_owned)
        } else if pod.name.contains("keepalived") {
            endpoint
                .as_ref()
                .and_then(Endpoint::ip)
                .map(|ip| ip.to_string())
        } else {
            None
        };
        if address.is_none() || enables("svc_enable") {
            state.record_skipped(
                &pod.origin(),
                "new machines do not run this static pod",
                "run the pod as a DaemonSet; if it only holds the endpoint's address, pass \
                 --virtual-ip",
            );
        }
        let announced = address
            .as_deref()
            .and_then(|text| text.parse::<IpAddr>().ok());
        let requested = options
            .virtual_ip
            .as_deref()
            .and_then(|text| text.parse::<IpAddr>().ok());
        // The address of a keepalived pod is only a guess.
        if let Some((announced, requested)) = announced.zip(requested)
            && announced != requested
            && enables("cp_enable")
        {
            let error = ValueError::new(format!(
                "kube-vip announces {announced}, but --virtual-ip is {requested}"
            ));
            state.record_error(
                &pod.origin(),
                error.with_hint("omit --virtual-ip to import kube-vip's address"),
            );
        }
        if let Some(address) = address.filter(|_| !has_virtual_ip) {
            has_virtual_ip = true;
            state.draft.set_if_valid(
                field_path(&["cluster", "virtualIP", "address"]),
                address,
                pod.origin(),
            );
        }
    }
    if has_virtual_ip && !has_api_port {
        let error = ValueError::new(
            "the endpoint does not use port 6443, the only port that new control planes serve on the virtual IP",
        );
        let hint =
            "point the kubelets and other clients at port 6443, then pass --endpoint HOST:6443";
        state.record_error(
            &ValueOrigin::Implicit("controlPlaneEndpoint"),
            error.with_hint(hint),
        );
    }
}

fn import_components(
    pods: &ControlPlanePods,
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
    state: &mut ImportState,
) {
    let api_server = &pods.api_server;
    for (kind, section, pod) in [
        (ComponentKind::ApiServer, "apiServer", api_server),
        (
            ComponentKind::ControllerManager,
            "controllerManager",
            &pods.controller_manager,
        ),
        (ComponentKind::Scheduler, "scheduler", &pods.scheduler),
    ] {
        flags::import_component((kind, section), pod, copy, live, state);
    }
    trust_store::note_oidc_flags(api_server, state);
    let certificate = ("tls-cert-file", api_server.flag_file("tls-cert-file"));
    let (origin, to) = (api_server.origin(), ("apiServer", "certSANs"));
    import_certificate_names(certificate, &origin, to, copy, live, state);
    etcd::import_etcd(pods, copy, live, state);
}

/// Adds the extra names of the certificate at `path`, which `flag` names, to `cluster.section.list`.
pub(super) fn import_certificate_names(
    (flag, path): (&str, Option<String>),
    origin: &ValueOrigin,
    (section, list): (&str, &str),
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
    state: &mut ImportState,
) {
    let to = field_path(&["cluster", section, list]);
    let pem = path.and_then(|path| (copy.read)(&path).ok());
    let Some(facts) = pem.and_then(|pem| machine_pki::inspect_certificate(pem.expose()).ok())
    else {
        let why =
            format!("the certificate of --{flag} cannot be read, so its names are not imported");
        return state.record_skipped(origin, &why, format!("add any extra names to {to}"));
    };
    let automatic = automatic_names(section, state);
    let ips = facts.ips.iter().map(ToString::to_string);
    for name in facts.dns.iter().cloned().chain(ips) {
        if !automatic.contains(&name) && !live.identifies_node(&name) {
            state
                .draft
                .append_if_valid(to.clone(), name.into(), origin.clone());
        }
    }
}

/// Returns the names that the agent always puts in the certificate of etcd or the API server.
fn automatic_names(section: &str, state: &ImportState) -> Vec<String> {
    if section == "etcd" {
        return ["localhost", "127.0.0.1", "::1"]
            .map(str::to_owned)
            .to_vec();
    }
    let mut names = ["kubernetes", "kubernetes.default", "kubernetes.default.svc"]
        .map(str::to_owned)
        .to_vec();
    let domain = state
        .draft
        .string_at(&DNS_DOMAIN_PATH)
        .unwrap_or("cluster.local");
    names.push(format!("kubernetes.default.svc.{domain}"));
    let services = state
        .draft
        .string_at(&SERVICE_SUBNET_PATH)
        .unwrap_or_default();
    if let Some(Ok(subnet)) = services.split(',').next().map(str::parse::<IpNet>) {
        let first = subnet.hosts().find(|ip| *ip != subnet.network());
        names.extend(first.map(|ip| ip.to_string()));
    }
    names
}
