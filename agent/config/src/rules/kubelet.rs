//! Validates the `machine.kubelet` section.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Map, Value};

use super::args::{self, Program};
use super::gates::{FIELDS_SINCE, LATER_FIELDS, OWNED_FIELDS};
use super::{fields, known, kubelet_fields, kubelet_values, labels, sections};
use crate::document::{ArgSection, KubeletSection, TaintSection};
use crate::path::Path;
use crate::problem::Fault;
use crate::report::Report;
use crate::types::{Kubelet, KubernetesVersion, Role, Taint};

pub(super) fn judge(
    section: KubeletSection,
    at: &Path,
    role: Role,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) -> Kubelet {
    extra_config(
        &section.extra_config,
        &at.key("extraConfig"),
        version,
        report,
    );
    let by_flags = |arg: &ArgSection| {
        let named = ["kube-reserved", "system-reserved", "reserved-cpus"];
        named.contains(&arg.name.as_str()) && !arg.value.is_empty()
    };
    kubelet_values::judge(
        &section.extra_config,
        section.extra_args.iter().any(by_flags),
        &at.key("extraConfig"),
        report,
    );
    for (key, value) in &section.node_labels {
        let at = at.key("nodeLabels").key(key);
        if let Err(fault) = labels::key(key).and_then(|()| labels::may_be_asked_for(key, role)) {
            report.key(&at, fault);
        }
        if let Err(fault) = labels::value(value) {
            report.value(&at, fault);
        }
    }
    annotations(
        &section.node_annotations,
        &at.key("nodeAnnotations"),
        report,
    );
    let node_ip = match section.node_ip.as_str() {
        "" => None,
        text => node_ip(text, &at.key("nodeIP"), report),
    };
    let args_at = at.key("extraArgs");
    let extra_args = args::judge(
        section.extra_args,
        Program::Kubelet,
        &args_at,
        version,
        report,
    );
    let kept = |path: &std::path::Path| path.starts_with("/var");
    args::files(
        &extra_args,
        Program::Kubelet,
        &args_at,
        kept,
        "put the file under /var, the only persistent directory on a machine",
        report,
    );
    Kubelet {
        extra_args,
        extra_config: section.extra_config,
        labels: section.node_labels,
        annotations: section.node_annotations,
        taints: taints(section.taints, &at.key("taints"), report),
        node_ip,
    }
}

/// The API server's limit on the total size of an object's annotations, in bytes.
const ANNOTATIONS: usize = 256 << 10;

fn annotations(annotations: &BTreeMap<String, String>, at: &Path, report: &mut Report<'_>) {
    for key in annotations.keys() {
        // Kubernetes validates annotation keys case-insensitively, and some have upper-case letters
        // in their prefix.
        if let Err(fault) = labels::key(&key.to_ascii_lowercase()) {
            report.key(&at.key(key), fault);
        }
    }
    let size = |(key, value): (&String, &String)| key.len() + value.len();
    let all: usize = annotations.iter().map(size).sum();
    // Leave half of the limit for annotations from other sources.
    if all > ANNOTATIONS / 2 {
        let fault = Fault::new(format!(
            "the annotations total {all} bytes, and share a node's limit of 256 KiB with those from other sources"
        ));
        report.value(at, fault.hint("use at most 128 KiB"));
    }
}

fn node_ip(text: &str, at: &Path, report: &mut Report<'_>) -> Option<IpAddr> {
    let fault = match text.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() => {
            Fault::new(format!("{ip} cannot be used as a node IP"))
        }
        Ok(ip) => return Some(ip),
        Err(_) => Fault::new("is not an IP address"),
    };
    report.value(
        at,
        fault.hint("use one of the machine's addresses, such as 10.0.2.15"),
    );
    None
}

fn taints(sections: Vec<TaintSection>, at: &Path, report: &mut Report<'_>) -> Vec<Taint> {
    let mut seen = BTreeSet::new();
    let mut taints = Vec::with_capacity(sections.len());
    for (index, TaintSection { key, value, effect }) in sections.into_iter().enumerate() {
        let at = at.index(index);
        if let Err(fault) = labels::key(&key) {
            report.value(&at.key("key"), fault);
        }
        if let Err(fault) = labels::value(&value) {
            report.value(&at.key("value"), fault);
        }
        if report.whole(&at) && !seen.insert((key.clone(), effect.as_str())) {
            let fault = Fault::new(format!("another taint has the same key and the effect {effect}"));
            report.value(&at, fault.hint("remove the duplicate"));
        }
        taints.push(Taint { key, value, effect });
    }
    taints
}

fn extra_config(
    config: &Map<String, Value>,
    at: &Path,
    version: Option<KubernetesVersion>,
    report: &mut Report<'_>,
) {
    for (fields, instead) in OWNED_FIELDS {
        let mut value = fields.first().and_then(|field| config.get(*field));
        for field in fields.iter().skip(1) {
            value = value.and_then(|found| found.get(field));
        }
        let path = fields
            .iter()
            .fold(at.clone(), |path, field| path.key(field));
        if value.is_some() {
            report.key(&path, Fault::new("is managed by the agent and cannot be set").hint(*instead));
        }
    }
    for (field, value) in config {
        if let Err((entry, fault)) = fields::judge(kubelet_fields::FIELDS, "kubelet", field, value)
        {
            let at = at.key(field);
            let at = entry.map_or(at.clone(), |entry| at.key(&entry));
            report.value(&at, fault);
        } else if let Some(fault) = kubelet_fields::unknown(field) {
            report.later(&at.key(field), fault);
        }
    }
    sections::judge(
        kubelet_fields::SECTIONS,
        "kubelet",
        config,
        at,
        |_| false,
        report,
    );
    let Some(version) = version else { return };
    known::switches(config, at, version, report);
    let new = |table: &'static [(u16, &[&str])]| {
        let fields = table
            .iter()
            .flat_map(|(since, fields)| fields.iter().map(|field| (*since, *field)));
        fields.filter(|(since, field)| !version.at_least(*since) && config.contains_key(*field))
    };
    let fault = |since: u16| {
        let message = format!("kubelet {version} does not support this field (added in v1.{since})");
        Fault::new(message).hint("remove the field")
    };
    for (since, field) in new(FIELDS_SINCE) {
        report.key(&at.key(field), fault(since));
    }
    for (since, field) in new(LATER_FIELDS) {
        report.later(&at.key(field), fault(since));
    }
}
