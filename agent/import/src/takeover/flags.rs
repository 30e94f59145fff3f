//! Imports the flags and volumes in which a static pod differs from the pod that the agent renders.

use std::path::Path;

use machine_config::ComponentKind::{self, ApiServer, ControllerManager, Etcd, Scheduler};
use machine_config::checks::{RESERVED_POD_VOLUME_NAMES, is_managed_flag};
use machine_config::syntax::{DocumentPath, YamlNode, YamlValue, parse_expanding_aliases};
use serde_json::json;

use super::etcd_flags::{DEFAULT_FEATURE_GATES, replace_experimental_flags, works_on_new_member};
use super::etcd_settings::{ETCD_VARIABLE_PREFIX, EtcdSettings};
use super::manifest::StaticPod;
use super::{KubeadmCopy, LiveCluster, flag_files, list_at, text_at};
use crate::args::{self, InputArg};
use crate::draft::field_path;
use crate::files::is_output_path_arg;
use crate::input::{InputValue, ValueOrigin};
use crate::state::ImportState;
use crate::subnets;

/// Flags that kubeadm and the agent both set to these values, and that a config may override.
const DEFAULTS: &[(ComponentKind, &str, &str)] = &[
    (ApiServer, "allow-privileged", "true"),
    (ApiServer, "authorization-mode", "Node,RBAC"),
    (ApiServer, "enable-admission-plugins", "NodeRestriction"),
    (ApiServer, "enable-bootstrap-token-auth", "true"),
    (
        ApiServer,
        "kubelet-preferred-address-types",
        "InternalIP,ExternalIP,Hostname",
    ),
    (
        ApiServer,
        "requestheader-allowed-names",
        "front-proxy-client",
    ),
    (
        ApiServer,
        "requestheader-extra-headers-prefix",
        "X-Remote-Extra-",
    ),
    (ApiServer, "requestheader-group-headers", "X-Remote-Group"),
    (ApiServer, "requestheader-username-headers", "X-Remote-User"),
    (ControllerManager, "allocate-node-cidrs", "true"),
    (ControllerManager, "bind-address", "127.0.0.1"),
    (
        ControllerManager,
        "controllers",
        "*,bootstrapsigner,tokencleaner",
    ),
    (ControllerManager, "leader-elect", "true"),
    (ControllerManager, "use-service-account-credentials", "true"),
    (Scheduler, "bind-address", "127.0.0.1"),
    (Scheduler, "leader-elect", "true"),
    (Etcd, "feature-gates", DEFAULT_FEATURE_GATES),
    (Etcd, "listen-metrics-urls", "http://127.0.0.1:2381"),
    (Etcd, "snapshot-count", "10000"),
    (Etcd, "watch-progress-notify-interval", "5s"),
];

/// etcd's own defaults, which installers such as Kubespray set explicitly.
const ETCD_DEFAULTS: [(&str, &str); 2] = [("max-snapshots", "5"), ("max-wals", "5")];

/// A pod has neither a service's journal socket nor its log files, and etcd exits without them.
const HOST_LOG_FLAGS: [&str; 3] = [
    "log-outputs",
    "enable-log-rotation",
    "log-rotation-config-json",
];

/// The directories of CA certificates that kubeadm mounts if the host has them.
const HOST_CA_DIRS: [&str; 4] = [
    "/etc/ca-certificates",
    "/etc/pki",
    "/usr/local/share/ca-certificates",
    "/usr/share/ca-certificates",
];

/// Imports a Kubernetes component into the field `section` of `cluster`.
pub(super) fn import_component(
    (component, section): (ComponentKind, &str),
    pod: &StaticPod,
    copy: &KubeadmCopy<'_>,
    live: &LiveCluster,
    state: &mut ImportState,
) {
    let to = field_path(&["cluster", section]);
    let all = pod.flags();
    let mut flags = portable_flags(component, pod.flags(), live, state);
    // An embedded copy of the cluster's CA would be outdated after a CA rotation.
    let cluster_ca = pod.flag("client-ca-file");
    for flag in &mut flags {
        if flag.name == "kubelet-certificate-authority" && cluster_ca.as_ref() == Some(&flag.value)
        {
            flag.value = "/etc/kubernetes/pki/ca.crt".to_owned();
        }
    }
    flag_files::provide_files(&mut flags, pod, copy, &to, state);
    let volumes = extra_volumes(pod, &all);
    args::import_args_and_volumes(flags, Some(volumes), component, &[], &to, state);
    report_missing_defaults(component, &all, &pod.origin(), &to, state);
    report_pod_settings(component, pod, state);
}

/// Imports etcd's settings into `cluster.etcd`, which has no field for files.
pub(super) fn import_etcd_flags(
    EtcdSettings { mut flags, origin }: EtcdSettings,
    pod: Option<&StaticPod>,
    live: &LiveCluster,
    state: &mut ImportState,
) {
    let to = field_path(&["cluster", "etcd"]);
    replace_experimental_flags(&mut flags, state);
    report_missing_defaults(Etcd, &flags, &origin, &to, state);
    let volumes = pod.map(|pod| extra_volumes(pod, &flags));
    // These flags apply only to the first start of the old members, and may contain a password.
    flags.retain(|flag| !flag.name.starts_with("discovery"));
    for (name, default) in ETCD_DEFAULTS {
        let last = flags.iter().rfind(|flag| flag.name == name);
        if last.is_some_and(|flag| flag.value == default) {
            flags.retain(|flag| flag.name != name);
        }
    }
    flags.retain(|flag| {
        let is_host_log = pod.is_none() && HOST_LOG_FLAGS.contains(&flag.name.as_str());
        if is_host_log {
            state.record_skipped(
                &flag.item.origin,
                "etcd on new machines logs to standard error",
                "read the log with machinectl logs etcd",
            );
        }
        !is_host_log && works_on_new_member(flag, state)
    });
    let flags = portable_flags(Etcd, flags, live, state);
    args::import_args_and_volumes(flags, volumes, Etcd, &[], &to, state);
    if let Some(pod) = pod {
        report_pod_settings(Etcd, pod, state);
    }
}

/// Removes the default flags, and the flags that apply only to the old machine.
fn portable_flags(
    component: ComponentKind,
    mut flags: Vec<InputArg>,
    live: &LiveCluster,
    state: &mut ImportState,
) -> Vec<InputArg> {
    let domain = state
        .draft
        .string_at(&["cluster", "networking", "dnsDomain"]);
    let issuer = format!(
        "https://kubernetes.default.svc.{}",
        domain.unwrap_or("cluster.local")
    );
    let names: Vec<_> = flags.iter().map(|flag| flag.name.clone()).collect();
    flags.retain(|flag| {
        let (name, value) = (flag.name.as_str(), flag.value.as_str());
        let is_default = DEFAULTS.contains(&(component, name, value))
            || (name == "service-account-issuer" && value == issuer);
        // An extra argument replaces the default, so a repeated flag needs all of its values.
        let is_repeated = names.iter().filter(|other| *other == name).count() > 1;
        (is_repeated || !is_default) && is_portable(component, flag, live, state)
    });
    flags
}

/// Reports the flags that only new machines set.
fn report_missing_defaults(
    component: ComponentKind,
    flags: &[InputArg],
    origin: &ValueOrigin,
    to: &DocumentPath,
    state: &mut ImportState,
) {
    let is_set = |name: &str| flags.iter().any(|flag| flag.name == name);
    for (_, name, value) in DEFAULTS.iter().filter(|(of, ..)| *of == component) {
        let is_replaced = *name == "authorization-mode" && is_set("authorization-config");
        if is_replaced || is_set(name) {
            continue;
        }
        if *name == "allocate-node-cidrs" {
            state.draft.append(
                to.key("extraArgs"),
                json!({ "name": name, "value": "false" }),
                origin.clone(),
            );
        } else {
            let message = format!(
                "the old {component} has no --{name}, but new machines set this flag to {value}"
            );
            state.record_note(
                origin,
                &message,
                format!("to use another value, set {to}.extraArgs"),
            );
        }
    }
}

/// Lists the fields of the pod that new machines do not support.
fn report_pod_settings(component: ComponentKind, pod: &StaticPod, state: &mut ImportState) {
    for variable in list_at(&pod.container, &["env"]) {
        let name = text_at(variable, &["name"]).unwrap_or_default();
        let is_etcd_setting = component == Etcd && name.starts_with(ETCD_VARIABLE_PREFIX);
        if is_etcd_setting && variable.get("valueFrom").is_none() {
            continue;
        }
        state.record_skipped(
            &pod.origin_of("env", variable),
            &format!("{name}: environment variables for individual components are not supported"),
            "use machine.proxy for an HTTP proxy, or the equivalent flag in extraArgs",
        );
    }
    for alias in list_at(&pod.spec, &["hostAliases"]) {
        state.record_skipped(
            &pod.origin_of("hostAliases", alias),
            "the component on a new machine would not resolve these names to this address",
            "add the entry to machine.network.hosts",
        );
    }
    // With the host's network, the policies ClusterFirst and Default both use the host's DNS servers.
    let policy = pod
        .spec
        .get("dnsPolicy")
        .filter(|policy| matches!(policy.text(), Some("None" | "ClusterFirstWithHostNet")));
    for (field, node) in [
        ("dnsPolicy", policy),
        ("dnsConfig", pod.spec.get("dnsConfig")),
    ] {
        if let Some(node) = node {
            state.record_skipped(
                &pod.origin_of(field, node),
                "the component on a new machine uses that machine's DNS servers",
                "add the names of OIDC issuers and webhooks to your DNS or to \
                 machine.network.hosts",
            );
        }
    }
    let sidecars = list_at(&pod.spec, &["containers"]).iter().skip(1);
    for container in sidecars.chain(list_at(&pod.spec, &["initContainers"])) {
        state.record_skipped(
            &pod.origin_of("containers", container),
            "additional containers in control plane pods are not supported",
            "run the container in a DaemonSet",
        );
    }
}

/// Whether a flag belongs in the `extraArgs` of every new control plane.
fn is_portable(
    component: ComponentKind,
    flag: &InputArg,
    live: &LiveCluster,
    state: &mut ImportState,
) -> bool {
    if subnets::move_subnet_arg_to_config_field(component, flag, state)
        || flag.name == "encryption-provider-config-automatic-reload"
    {
        return false;
    }
    if is_managed_flag(component, &flag.name) {
        // Validation reports these flags. The other managed flags describe the old machine or its keys.
        return match flag.name.as_str() {
            "bind-address" => !["0.0.0.0", "::"].contains(&flag.value.as_str()),
            "secure-port" => !["6443", "10257", "10259"].contains(&flag.value.as_str()),
            "cluster-cidr" | "service-cluster-ip-range" => true,
            _ => false,
        };
    }
    let listens = flag.name == "bind-address" || flag.name.starts_with("listen-");
    let parts = flag.value.split([',', '/', '[', ']']);
    let mut hosts = parts.flat_map(|part| [part, part.split(':').next().unwrap_or(part)]);
    if listens && hosts.any(|host| live.identifies_node(host)) {
        state.record_skipped(
            &flag.item.origin,
            "a new machine cannot listen on an old machine's address",
            "add the flag to extraArgs with 0.0.0.0, or set it for each new machine",
        );
        return false;
    }
    true
}

/// Returns the pod's own volumes in the format of kubeadm's `extraVolumes`. Omits volumes that only
/// supply files for flags, because those files are embedded or reported.
fn extra_volumes(pod: &StaticPod, flags: &[InputArg]) -> InputValue {
    let mut volumes = Vec::new();
    for mount in pod.host_mounts() {
        let users: Vec<_> = flags
            .iter()
            .filter(|flag| Path::new(&flag.value).starts_with(mount.mount_path))
            .collect();
        let is_input =
            !users.is_empty() && users.iter().all(|flag| !is_output_path_arg(&flag.name));
        if is_input
            || RESERVED_POD_VOLUME_NAMES.contains(&mount.name)
            || HOST_CA_DIRS
                .iter()
                .any(|dir| Path::new(mount.host_path).starts_with(dir))
        {
            continue;
        }
        let volume = json!({
            "name": mount.name,
            "hostPath": mount.host_path,
            "mountPath": mount.mount_path,
            "pathType": mount.path_type,
            "readOnly": text_at(mount.node, &["readOnly"]) == Some("true"),
        });
        for mut node in parse_expanding_aliases(&format!("{volume:#}"), &mut Vec::new()) {
            node.place = mount.node.place;
            volumes.push(node);
        }
    }
    InputValue {
        origin: pod.origin_of("extraVolumes", &pod.container),
        node: YamlNode {
            place: pod.container.place,
            bytes: 0..0,
            body: YamlValue::List(volumes),
        },
    }
}
