//! Converts cluster objects into fields that can be compared.

use std::collections::{BTreeMap, BTreeSet};

use machine_config::MachineConfig;
use machine_plan::render;
use serde_json::{Value, json};

use crate::fields::{Fields, fields_of, flatten, yaml};
use crate::{Comparison, REGISTRY, support};

/// Values that the API server sets by default, each as a field path suffix and a value.
const DEFAULTS: &[(&str, &str)] = &[
    (".annotations.deprecated.daemonset.template.generation", "1"),
    (".configMap.defaultMode", "420"),
    (".dnsPolicy", "ClusterFirst"),
    (".fieldRef.apiVersion", "v1"),
    (".livenessProbe.periodSeconds", "10"),
    (".readinessProbe.failureThreshold", "3"),
    (".readinessProbe.periodSeconds", "10"),
    (".readinessProbe.successThreshold", "1"),
    (".readinessProbe.timeoutSeconds", "1"),
    (".restartPolicy", "Always"),
    (".schedulerName", "default-scheduler"),
    (".template.spec.serviceAccount", "coredns"),
    (".template.spec.serviceAccount", "kube-proxy"),
    (".terminationGracePeriodSeconds", "30"),
    (".terminationMessagePath", "/dev/termination-log"),
    (".terminationMessagePolicy", "File"),
    ("spec.clusterIPs[0]", "10.96.0.10"),
    ("spec.internalTrafficPolicy", "Cluster"),
    ("spec.ipFamilies[0]", "IPv4"),
    ("spec.ipFamilyPolicy", "SingleStack"),
    ("spec.progressDeadlineSeconds", "600"),
    ("spec.revisionHistoryLimit", "10"),
    ("spec.sessionAffinity", "None"),
    ("spec.strategy.rollingUpdate.maxSurge", "25%"),
    ("spec.type", "ClusterIP"),
    ("spec.updateStrategy.rollingUpdate.maxUnavailable", "1"),
];

/// ConfigMap keys whose values are YAML documents.
const EMBEDDED: &[&str] = &[
    "kubeconfig",
    "config.conf",
    "kubeconfig.conf",
    "kubelet",
    "ClusterConfiguration",
];

fn identity(object: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let metadata = &object["metadata"];
    let parts = [
        text(&object["kind"]),
        text(&metadata["namespace"]),
        text(&metadata["name"]),
    ];
    parts.join("/")
}

fn fields(mut object: Value) -> Fields {
    let mut fields = Fields::new();
    for key in EMBEDDED {
        if let Some(text) = object["data"][*key].as_str().map(str::to_owned) {
            flatten(&format!("data.{key}"), &yaml(&text), &mut fields);
            object["data"][*key] = Value::Null;
        }
    }
    if let Some(text) = object["data"]["Corefile"].as_str() {
        object["data"]["Corefile"] = corefile(text);
    }
    fields.extend(fields_of(&object));
    fields
}

/// Splits a Corefile's only server block by plugin. Their order does not matter, because CoreDNS
/// runs plugins in a fixed order.
fn corefile(text: &str) -> Value {
    let mut plugins: Vec<(&str, String)> = Vec::new();
    for line in text.lines() {
        let rest = line.strip_prefix("    ").unwrap_or(line);
        match plugins.last_mut() {
            Some((_, plugin)) if rest.starts_with([' ', '}']) => {
                plugin.push(' ');
                plugin.push_str(rest.trim());
            }
            _ => plugins.push((rest.split(' ').next().unwrap(), rest.to_owned())),
        }
    }
    let plugin = |(name, text)| json!({ "name": name, "text": text });
    plugins.into_iter().map(plugin).collect()
}

/// Returns every object that we create in a cluster, and the Node with our labels and taints.
fn our_objects(config: &MachineConfig) -> BTreeMap<String, Fields> {
    let marks = render::desired_node_metadata(config, &Default::default());
    let taint = |taint: &machine_config::Taint| json!({ "key": taint.key, "value": taint.value, "effect": taint.effect });
    let node = json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": { "name": config.hostname().as_str(), "labels": marks.labels },
        "spec": { "taints": marks.taints.iter().map(taint).collect::<Vec<_>>() },
    });
    let mut objects = support::objects(config);
    objects.push(node);
    let text = serde_json::to_string(&objects).unwrap();
    let objects: Vec<Value> = serde_json::from_str(&text.replace(REGISTRY, "REGISTRY")).unwrap();
    let named = objects
        .into_iter()
        .map(|object| (identity(&object), fields(object)));
    named.collect()
}

fn kubeadm_objects(text: &str) -> BTreeMap<String, Fields> {
    let documents = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    let objects = documents.map(|object| object.unwrap());
    objects
        .map(|object| (identity(&object), fields(object)))
        .collect()
}

/// Pairs kubeadm's objects with ours by kind, namespace and name. If only one side has an object,
/// that side gets the single field `(object)` and the other side gets no fields.
pub(crate) fn comparisons(text: &str, config: &MachineConfig) -> Vec<Comparison> {
    let kubeadm = kubeadm_objects(text);
    let ours = our_objects(config);
    let names: BTreeSet<&String> = kubeadm.keys().chain(ours.keys()).collect();
    let compare = |name: &String| {
        let (mut kubeadm, mut ours) = (kubeadm.get(name).cloned(), ours.get(name).cloned());
        if let (Some(kubeadm), Some(ours)) = (&mut kubeadm, &ours) {
            kubeadm.retain(|path, value| ours.contains_key(path) || !is_default(path, value));
        } else {
            let present = || Fields::from([("(object)".to_owned(), "present".to_owned())]);
            kubeadm = kubeadm.map(|_| present());
            ours = ours.map(|_| present());
        }
        Comparison {
            name: name.clone(),
            kubeadm: kubeadm.unwrap_or_default(),
            ours: ours.unwrap_or_default(),
        }
    };
    names.into_iter().map(compare).collect()
}

fn is_default(path: &str, value: &str) -> bool {
    // In kube-proxy's configuration, `false` always means that the field is unset.
    let is_unset = path.starts_with("data.config.conf") && value == "false";
    is_unset
        || DEFAULTS
            .iter()
            .any(|default| matches_default(default, path, value))
}

fn matches_default((end, default): &(&str, &str), path: &str, value: &str) -> bool {
    path.ends_with(end) && value == *default
}

/// Returns the entries of `DEFAULTS` that occur in none of these objects.
pub(crate) fn unused_defaults(texts: &[String]) -> Vec<&'static (&'static str, &'static str)> {
    let objects: Vec<Fields> = texts
        .iter()
        .flat_map(|text| kubeadm_objects(text).into_values())
        .collect();
    let has = |default| {
        objects
            .iter()
            .flatten()
            .any(|(path, value)| matches_default(default, path, value))
    };
    DEFAULTS.iter().filter(|default| !has(default)).collect()
}
