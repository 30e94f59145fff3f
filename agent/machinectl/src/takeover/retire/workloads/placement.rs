//! Finds the evicted pods that the scheduler certainly cannot place.
//!
//! Rules that this module does not evaluate, such as topology spread and pod affinity, count as
//! satisfied. The wait after the drain catches those cases.

use std::collections::{BTreeMap, BTreeSet};

use machine_cluster::kube_objects::{items, name_of, text};
use machine_plan::formats::list::short_list;
use machine_plan::kube::pod_placement::pod_matches_node;
use serde_json::{Value, json};

use super::resources::Resources;
use super::{
    ClusterWorkloads, is_placeholder, is_ready, is_terminating, namespace_of, node_of,
    qualified_name,
};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// A Ready, uncordoned Node other than the old machine's.
struct Destination<'a> {
    node: &'a Value,
    pods: Vec<&'a Value>,
    free: Resources<'a>,
}

/// An evicted pod, and the indexes of the destinations on which the pod fits if it is the only one.
struct Candidate<'a> {
    pod: &'a Value,
    requests: Resources<'a>,
    fits_on: BTreeSet<usize>,
}

/// Returns the pods of `evicted` that have no Node to run on, each with the reason.
pub(super) fn find_unplaceable<'a>(
    cluster: &'a ClusterWorkloads,
    old_node: &str,
    evicted: &[&'a Value],
) -> Vec<(&'a Value, String)> {
    let destinations = find_destinations(cluster, old_node);
    // A scheduler extender or a DRA driver provides the resources that the old Node does not list.
    let counted = cluster
        .node(old_node)
        .map(|node| Resources::parse(&node["status"]["allocatable"]))
        .unwrap_or_default();
    let (mut found, mut candidates) = (Vec::new(), Vec::new());
    for &pod in evicted {
        let mut requests = Resources::requested_by(pod);
        requests.restrict_to(&counted);
        let volumes: Vec<_> = cluster.volumes_of(pod).collect();
        let mut fits_on = BTreeSet::new();
        let mut obstacles: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (index, destination) in destinations.iter().enumerate() {
            if let Some(why) = destination.obstacle(pod, &requests, &volumes) {
                let nodes = obstacles.entry(why).or_default();
                nodes.push(name_of(destination.node));
            } else {
                fits_on.insert(index);
            }
        }
        if fits_on.is_empty() {
            found.push((pod, describe_obstacles(&obstacles)));
        } else {
            candidates.push(Candidate {
                pod,
                requests,
                fits_on,
            });
        }
    }
    for candidate in &candidates {
        if let Some(resource) = scarce_resource(candidate, &candidates, &destinations) {
            let why =
                format!("the suitable Nodes have too little free {resource} for all evicted pods");
            found.push((candidate.pod, why));
        }
    }
    found
}

fn find_destinations<'a>(cluster: &'a ClusterWorkloads, old_node: &str) -> Vec<Destination<'a>> {
    let mut destinations = BTreeMap::new();
    for node in &cluster.nodes {
        if name_of(node) != old_node && is_ready(node) && node["spec"]["unschedulable"] != true {
            let destination = Destination {
                node,
                pods: Vec::new(),
                free: Resources::parse(&node["status"]["allocatable"]),
            };
            destinations.insert(name_of(node), destination);
        }
    }
    for pod in &cluster.pods {
        if let Some(destination) = destinations.get_mut(node_of(pod))
            && !is_terminating(pod)
            && !is_placeholder(pod)
        {
            destination.free.subtract(&Resources::requested_by(pod));
            destination.pods.push(pod);
        }
    }
    destinations.into_values().collect()
}

fn describe_obstacles(obstacles: &BTreeMap<String, Vec<&str>>) -> String {
    if obstacles.is_empty() {
        return "no other Node is Ready and uncordoned".to_owned();
    }
    let reasons: Vec<_> = obstacles
        .iter()
        .map(|(why, nodes)| format!("{why} ({})", short_list(nodes)))
        .collect();
    reasons.join(", ")
}

/// Returns a resource that cannot suffice for `own` and the pods that have no other destinations.
///
/// Both tests are lower bounds, so a set of pods that fits in some arrangement always passes. The
/// evicted pods share a Node now, so their ports and anti-affinities do not exclude each other.
fn scarce_resource<'a>(
    own: &Candidate<'a>,
    all: &[Candidate<'a>],
    destinations: &[Destination<'a>],
) -> Option<&'a str> {
    let rivals: Vec<_> = all
        .iter()
        .filter(|other| other.fits_on.is_subset(&own.fits_on))
        .collect();
    own.requests.names().find(|resource| {
        let size = own.requests.amount(resource);
        let wanted = || rivals.iter().map(|rival| rival.requests.amount(resource));
        let free = || {
            let suitable = own.fits_on.iter().filter_map(|at| destinations.get(*at));
            suitable.map(|destination| destination.free.amount(resource))
        };
        let count_of_size = |amount: f64| (amount / size).floor();
        wanted().sum::<f64>() > free().sum::<f64>()
            || wanted().map(count_of_size).sum::<f64>() > free().map(count_of_size).sum::<f64>()
    })
}

impl Destination<'_> {
    /// Returns why the pod cannot run on this Node.
    fn obstacle(
        &self,
        pod: &Value,
        requests: &Resources<'_>,
        volumes: &[&Value],
    ) -> Option<String> {
        let (spec, node) = (&pod["spec"], self.node);
        if let Some(key) = untolerated_taints(spec, node).next() {
            return Some(format!("untolerated taint {key}"));
        }
        if !selects_node(spec, node) {
            return Some("nodeSelector or node affinity does not match".to_owned());
        }
        if let Some(volume) = volumes.iter().find(|volume| !volume_reaches(volume, node)) {
            return Some(format!("volume {} is not available", name_of(volume)));
        }
        let mut resources = requests.names();
        if let Some(name) = resources.find(|name| requests.amount(name) > self.free.amount(name)) {
            return Some(format!("too little free {name}"));
        }
        self.pods.iter().find_map(|other| {
            if repels(pod, other) || repels(other, pod) {
                return Some(format!("anti-affinity with {}", qualified_name(other)));
            }
            let port = host_ports(pod)
                .find(|own| host_ports(other).any(|used| ports_conflict(own, used)))?;
            Some(format!("host port {} is in use", port["hostPort"]))
        })
    }
}

/// Whether the DaemonSet controller creates a pod with this `spec` for the Node.
pub(super) fn daemon_set_selects(spec: &Value, node: &Value) -> bool {
    // The controller adds tolerations for the taints that reflect a Node's conditions.
    ["", name_of(node)].contains(&text(&spec["nodeName"]))
        && selects_node(spec, node)
        && untolerated_taints(spec, node).all(|key| key.starts_with("node.kubernetes.io/"))
}

/// Whether the Node satisfies the `nodeSelector` and the required node affinity in a pod's `spec`.
pub(super) fn selects_node(spec: &Value, node: &Value) -> bool {
    let labels = node["metadata"]["labels"].as_object().into_iter().flatten();
    let labels = labels.map(|(key, value)| (key.clone(), text(value).to_owned()));
    pod_matches_node(spec, name_of(node), &labels.collect())
}

pub(super) fn volume_reaches(volume: &Value, node: &Value) -> bool {
    let required = &volume["spec"]["nodeAffinity"]["required"];
    let spec = json!({ "affinity": { "nodeAffinity": { REQUIRED: required } } });
    selects_node(&spec, node)
}

/// Returns the keys of the taints that keep a pod with this `spec` off the Node.
fn untolerated_taints<'a>(spec: &'a Value, node: &'a Value) -> impl Iterator<Item = &'a str> {
    let tolerates = |toleration: &Value, taint: &Value| {
        let covers = |field: &str| ["", text(&taint[field])].contains(&text(&toleration[field]));
        let compares_values = ["", "Equal"].contains(&text(&toleration["operator"]));
        covers("key")
            && covers("effect")
            && (!compares_values || text(&toleration["value"]) == text(&taint["value"]))
    };
    items(&node["spec"]["taints"])
        .filter(|taint| taint["effect"] != "PreferNoSchedule")
        .filter(move |taint| !items(&spec["tolerations"]).any(|own| tolerates(own, taint)))
        .map(|taint| text(&taint["key"]))
}

/// Whether `pod` has a required anti-affinity that forbids sharing a Node with `other`.
fn repels(pod: &Value, other: &Value) -> bool {
    items(&pod["spec"]["affinity"]["podAntiAffinity"][REQUIRED]).any(|term| {
        let mut namespaces: Vec<_> = items(&term["namespaces"]).map(text).collect();
        let namespace_selector = term["namespaceSelector"].as_object();
        if namespaces.is_empty() && namespace_selector.is_none() {
            namespaces.push(namespace_of(pod));
        }
        let covers_namespace = namespaces.contains(&namespace_of(other))
            || namespace_selector.is_some_and(serde_json::Map::is_empty);
        term["topologyKey"] == "kubernetes.io/hostname"
            && covers_namespace
            && selects_labels(&term["labelSelector"], &other["metadata"]["labels"])
    })
}

fn selects_labels(selector: &Value, labels: &Value) -> bool {
    let holds = |rule: &Value| {
        let actual = &labels[text(&rule["key"])];
        let is_listed = items(&rule["values"]).any(|value| value == actual);
        match text(&rule["operator"]) {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => !actual.is_null(),
            _ => actual.is_null(),
        }
    };
    let mut required = selector["matchLabels"].as_object().into_iter().flatten();
    selector.is_object()
        && required.all(|(key, value)| labels[key] == *value)
        && items(&selector["matchExpressions"]).all(holds)
}

fn host_ports(pod: &Value) -> impl Iterator<Item = &Value> {
    items(&pod["spec"]["containers"])
        .flat_map(|container| items(&container["ports"]))
        .filter(|port| port["hostPort"].as_u64().is_some_and(|number| number > 0))
}

fn ports_conflict(first: &Value, second: &Value) -> bool {
    let is_wildcard = |port: &Value| ["", "0.0.0.0"].contains(&text(&port["hostIP"]));
    first["hostPort"] == second["hostPort"]
        && first["protocol"] == second["protocol"]
        && (is_wildcard(first) || is_wildcard(second) || first["hostIP"] == second["hostIP"])
}
