//! Finds the pods that are configured with an API server's address, and the pods that have not
//! restarted since that address changed.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use machine_cluster::kube_objects::{is_static_pod, items, name_of, text};
use machine_cluster::survey::takeover::{AddOnClient, LiveNode, parse_server};
use machine_config::Endpoint;
use serde_json::Value;

const HOST_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";
const PORT_VARIABLE: &str = "KUBERNETES_SERVICE_PORT";
const CILIUM_KEYS: [&str; 2] = ["k8s-api-server", "k8s-api-server-urls"];
const KUBE_PROXY: &str = "DaemonSet kube-system/kube-proxy";
const CONTROL_PLANE_LABELS: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];

/// ConfigMaps by namespace and name.
pub(super) type ConfigMaps = BTreeMap<(String, String), Value>;

/// A container whose API server may not be the Service `kubernetes`.
pub(super) struct ClientContainer {
    node: String,
    namespace: String,
    workload: String,
    is_for_control_planes: bool,
    is_cilium: bool,
    /// `None` if a restart cannot be expected, because the container or its Node is down.
    started: Option<Timestamp>,
    /// The sources of each variable. The last source that has a value wins.
    host: Vec<Source>,
    port: Vec<Source>,
}

enum Source {
    Literal(String),
    ConfigMap {
        name: String,
        key: String,
    },
    /// A Secret, or a field of the pod.
    Other,
}

/// Leaves out static pods, which are retired with their machine.
pub(super) fn client_containers(node: &LiveNode, pods: &[Value]) -> Vec<ClientContainer> {
    let is_current = |pod: &&Value| {
        !is_static_pod(pod)
            && pod["metadata"]["deletionTimestamp"].is_null()
            && !["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"]))
    };
    let mut found = Vec::new();
    for pod in pods.iter().filter(is_current) {
        let spec = &pod["spec"];
        for container in items(&spec["containers"]).chain(items(&spec["initContainers"])) {
            let client = ClientContainer {
                node: node.summary.name.clone(),
                namespace: text(&pod["metadata"]["namespace"]).to_owned(),
                workload: workload_of(pod),
                is_for_control_planes: requires_control_plane(spec),
                is_cilium: container["name"] == "cilium-agent",
                started: start_of(pod, container).filter(|_| node.summary.ready),
                host: sources(container, HOST_VARIABLE),
                port: sources(container, PORT_VARIABLE),
            };
            if !client.host.is_empty() || client.is_cilium || client.workload == KUBE_PROXY {
                found.push(client);
            }
        }
    }
    found
}

/// Returns the namespace and the name of each ConfigMap that [`find_clients`] needs.
pub(super) fn needed_config_maps(containers: &[ClientContainer]) -> BTreeSet<(String, String)> {
    let mut found = BTreeSet::new();
    for container in containers {
        for source in container.host.iter().chain(&container.port) {
            if let Source::ConfigMap { name, .. } = source {
                found.insert((container.namespace.clone(), name.clone()));
            }
        }
        if container.is_cilium {
            found.insert(container.cilium_config());
        }
    }
    found
}

/// Returns each workload once for each of its servers.
pub(super) fn find_clients(containers: &[ClientContainer], maps: &ConfigMaps) -> Vec<AddOnClient> {
    let mut found = BTreeMap::new();
    for container in containers {
        let servers = container.server_in_environment(maps).into_iter();
        for (server, setting, changed) in servers.chain(container.cilium_servers(maps)) {
            let key = (&container.workload, setting.clone(), server.to_string());
            let client = found.entry(key).or_insert_with(|| AddOnClient {
                workload: container.workload.clone(),
                setting,
                server,
                is_for_control_planes: container.is_for_control_planes,
                outdated_nodes: BTreeSet::new(),
            });
            if container.started_before(changed) {
                client.outdated_nodes.insert(container.node.clone());
            }
        }
    }
    found.into_values().collect()
}

/// The DaemonSet controller replaces a pod's node affinity with its Node's name, so only the
/// DaemonSet itself shows that its pods are for control planes.
pub(super) fn add_daemon_set_placement(clients: &mut [AddOnClient], daemon_sets: &[Value]) {
    for object in daemon_sets {
        let namespace = text(&object["metadata"]["namespace"]);
        let workload = format!("DaemonSet {namespace}/{}", name_of(object));
        for client in clients
            .iter_mut()
            .filter(|client| client.workload == workload)
        {
            client.is_for_control_planes =
                requires_control_plane(&object["spec"]["template"]["spec"]);
        }
    }
}

/// kube-proxy reads its kubeconfig only when it starts.
pub(super) fn outdated_kube_proxies(
    containers: &[ClientContainer],
    config_map: &Value,
) -> BTreeSet<String> {
    let changed = last_change(config_map, "kubeconfig.conf");
    containers
        .iter()
        .filter(|container| container.workload == KUBE_PROXY && container.started_before(changed))
        .map(|container| container.node.clone())
        .collect()
}

/// A server, the description of its setting, and the time of the setting's last change.
type ConfiguredServer = (Endpoint, String, Option<Timestamp>);

impl ClientContainer {
    fn started_before(&self, changed: Option<Timestamp>) -> bool {
        self.started
            .zip(changed)
            .is_some_and(|(started, changed)| started < changed)
    }

    fn server_in_environment(&self, maps: &ConfigMaps) -> Option<ConfiguredServer> {
        let (host, source) = self.value_of(&self.host, maps)?;
        let port = self
            .value_of(&self.port, maps)
            .map_or("443", |(port, _)| port);
        let server = if host.contains(':') {
            parse_server(&format!("[{host}]:{port}"))?
        } else {
            parse_server(&format!("{host}:{port}"))?
        };
        let Source::ConfigMap { name, key } = source else {
            let setting = format!("the variables {HOST_VARIABLE} and {PORT_VARIABLE}");
            return Some((server, setting, None));
        };
        let changed = last_change(self.config_map(maps, name)?, key);
        let setting = format!("the ConfigMap {}/{name}", self.namespace);
        Some((server, setting, changed))
    }

    /// Helm owns all keys of `cilium-config`, so the time of one key's change is unknown.
    fn cilium_servers(&self, maps: &ConfigMaps) -> Vec<ConfiguredServer> {
        let Some(config) = maps.get(&self.cilium_config()).filter(|_| self.is_cilium) else {
            return Vec::new();
        };
        let mut found = Vec::new();
        for key in CILIUM_KEYS {
            let setting = format!("{key} in the ConfigMap {}/cilium-config", self.namespace);
            let urls = text(&config["data"][key]).split([' ', ',']);
            found.extend(
                urls.filter_map(parse_server)
                    .map(|server| (server, setting.clone(), None)),
            );
        }
        found
    }

    fn cilium_config(&self) -> (String, String) {
        (self.namespace.clone(), "cilium-config".to_owned())
    }

    fn config_map<'a>(&self, maps: &'a ConfigMaps, name: &str) -> Option<&'a Value> {
        maps.get(&(self.namespace.clone(), name.to_owned()))
    }

    /// Returns an empty value if the source that wins cannot be read.
    fn value_of<'a>(
        &self,
        sources: &'a [Source],
        maps: &'a ConfigMaps,
    ) -> Option<(&'a str, &'a Source)> {
        sources.iter().rev().find_map(|source| {
            let value = match source {
                Source::Literal(value) => value.as_str(),
                Source::ConfigMap { name, key } => {
                    self.config_map(maps, name)?["data"][key].as_str()?
                }
                Source::Other => "",
            };
            Some((value, source))
        })
    }
}

fn sources(container: &Value, variable: &str) -> Vec<Source> {
    let imported = items(&container["envFrom"]).filter_map(|entry| {
        Some(Source::ConfigMap {
            name: entry["configMapRef"]["name"].as_str()?.to_owned(),
            key: variable.strip_prefix(text(&entry["prefix"]))?.to_owned(),
        })
    });
    let own = items(&container["env"])
        .filter(|entry| entry["name"] == variable)
        .map(|entry| {
            let reference = &entry["valueFrom"]["configMapKeyRef"];
            match (entry["value"].as_str(), reference["name"].as_str()) {
                (Some(value), _) => Source::Literal(value.to_owned()),
                (None, Some(name)) => Source::ConfigMap {
                    name: name.to_owned(),
                    key: text(&reference["key"]).to_owned(),
                },
                (None, None) => Source::Other,
            }
        });
    imported.chain(own).collect()
}

fn workload_of(pod: &Value) -> String {
    let metadata = &pod["metadata"];
    let owner = &metadata["ownerReferences"][0];
    let hash = format!("-{}", text(&metadata["labels"]["pod-template-hash"]));
    let (kind, name) = match (text(&owner["kind"]), text(&owner["name"])) {
        ("", _) => ("Pod", name_of(pod)),
        ("ReplicaSet", name) => match name.strip_suffix(hash.as_str()) {
            Some(deployment) => ("Deployment", deployment),
            None => ("ReplicaSet", name),
        },
        other => other,
    };
    format!("{kind} {}/{name}", text(&metadata["namespace"]))
}

fn requires_control_plane(spec: &Value) -> bool {
    let required =
        &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let terms = &required["nodeSelectorTerms"];
    let selects_control_plane = |term: &Value| {
        items(&term["matchExpressions"]).any(|rule| {
            CONTROL_PLANE_LABELS.contains(&text(&rule["key"]))
                && ["Exists", "In"].contains(&text(&rule["operator"]))
        })
    };
    CONTROL_PLANE_LABELS
        .iter()
        .any(|label| spec["nodeSelector"][*label].is_string())
        || (items(terms).next().is_some() && items(terms).all(selects_control_plane))
}

/// The pod's creation time is a lower limit that does not depend on the Node's clock.
fn start_of(pod: &Value, container: &Value) -> Option<Timestamp> {
    let status = items(&pod["status"]["containerStatuses"])
        .find(|status| status["name"] == container["name"])?;
    let started = time_of(&status["state"]["running"]["startedAt"])?;
    Some(started).max(time_of(&pod["metadata"]["creationTimestamp"]))
}

/// Returns the latest time at which a key can have changed. A field manager's time also advances
/// with the manager's other keys. Managers share a key only if they have set the same value.
fn last_change(config_map: &Value, key: &str) -> Option<Timestamp> {
    let field = format!("f:{key}");
    items(&config_map["metadata"]["managedFields"])
        .filter(|entry| entry["fieldsV1"]["f:data"][&field].is_object())
        .filter_map(|entry| time_of(&entry["time"]))
        .min()
}

fn time_of(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests;
