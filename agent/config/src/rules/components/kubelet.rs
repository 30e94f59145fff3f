//! Validates the `machine.kubelet` section.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Map, Value};

use super::args::{self, ComponentKind};
use super::flag_tables::{
    KUBELET_FIELDS_BY_FIRST_MINOR, MANAGED_KUBELET_FIELDS, NEW_CONFIG_KUBELET_FIELDS_BY_FIRST_MINOR,
};
use super::{fields, known, kubelet_fields, kubelet_values, sections};
use crate::document::{KubeletSection, TaintSection};
use crate::path::DocumentPath;
use crate::problem::ValueError;
use crate::report::ProblemReport;
use crate::rules::labels;
use crate::types::{CloudProvider, KubeletSettings, KubernetesVersion, Role, Taint};

pub(in crate::rules) fn validate(
    section: KubeletSection,
    cloud_provider: CloudProvider,
    at: &DocumentPath,
    role: Role,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) -> KubeletSettings {
    validate_extra_config(
        &section.extra_config,
        &at.key("extraConfig"),
        version,
        report,
    );
    for (key, value) in &section.node_labels {
        let at = at.key("nodeLabels").key(key);
        if let Err(error) =
            labels::check_key(key).and_then(|()| labels::check_node_label_allowed(key, role))
        {
            report.reject_key(&at, error);
        }
        if let Err(error) = labels::check_value(value) {
            report.reject_value(&at, error);
        }
    }
    validate_annotations(
        &section.node_annotations,
        &at.key("nodeAnnotations"),
        report,
    );
    let node_ip = match section.node_ip.as_str() {
        "" => None,
        text => validate_node_ip(text, &at.key("nodeIP"), report),
    };
    let args_at = at.key("extraArgs");
    let extra_args = args::validate_extra_args(
        section.extra_args,
        ComponentKind::Kubelet,
        &args_at,
        version,
        report,
    );
    kubelet_values::validate_values(&section.extra_config, &extra_args, at, report);
    let is_persistent = |path: &std::path::Path| path.starts_with("/var");
    args::validate_arg_files_exist(
        &extra_args,
        ComponentKind::Kubelet,
        &args_at,
        is_persistent,
        "put the file that this kubelet flag refers to under /var, the only persistent directory on a machine",
        report,
    );
    KubeletSettings {
        extra_args,
        extra_config: section.extra_config,
        labels: section.node_labels,
        annotations: section.node_annotations,
        taints: validate_taints(section.taints, &at.key("taints"), report),
        node_ip,
        cloud_provider,
    }
}

/// The API server's limit on the total size of an object's annotations, in bytes.
const MAX_ANNOTATIONS_BYTES: usize = 256 << 10;

fn validate_annotations(
    annotations: &BTreeMap<String, String>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) {
    for key in annotations.keys() {
        // Kubernetes validates annotation keys case-insensitively, and some have upper-case letters
        // in their prefix.
        if let Err(error) = labels::check_key(&key.to_ascii_lowercase()) {
            report.reject_key(&at.key(key), error);
        }
    }
    let size = |(key, value): (&String, &String)| key.len() + value.len();
    let total_bytes: usize = annotations.iter().map(size).sum();
    // Leave half of the limit for annotations from other sources.
    if total_bytes > MAX_ANNOTATIONS_BYTES / 2 {
        let error = ValueError::new(format!(
            "the annotations total {total_bytes} bytes, which is too large: they share a node's \
             limit of 256 KiB with those from other sources"
        ));
        report.reject_value(
            at,
            error.with_hint("use at most 128 KiB of node annotations"),
        );
    }
}

fn validate_node_ip(
    text: &str,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Option<IpAddr> {
    let error = match text.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() => {
            ValueError::new(format!("{ip} cannot be used as a node IP"))
        }
        Ok(ip) => return Some(ip),
        Err(_) => ValueError::new("the node IP is not an IP address"),
    };
    report.reject_value(
        at,
        error.with_hint("set the node IP to one of the machine's addresses, such as 10.0.2.15"),
    );
    None
}

fn validate_taints(
    sections: Vec<TaintSection>,
    at: &DocumentPath,
    report: &mut ProblemReport<'_>,
) -> Vec<Taint> {
    let mut seen = BTreeSet::new();
    let mut taints = Vec::with_capacity(sections.len());
    for (index, TaintSection { key, value, effect }) in sections.into_iter().enumerate() {
        let at = at.index(index);
        if let Err(error) = labels::check_key(&key) {
            report.reject_value(&at.key("key"), error);
        }
        if let Err(error) = labels::check_value(&value) {
            report.reject_value(&at.key("value"), error);
        }
        if report.is_subtree_valid(&at) && !seen.insert((key.clone(), effect.as_str())) {
            let error = ValueError::new(format!(
                "another taint has the same key and the effect {effect}"
            ));
            report.reject_value(&at, error.with_hint("remove the duplicate"));
        }
        taints.push(Taint { key, value, effect });
    }
    taints
}

fn validate_extra_config(
    config: &Map<String, Value>,
    at: &DocumentPath,
    version: Option<KubernetesVersion>,
    report: &mut ProblemReport<'_>,
) {
    for (fields, hint) in MANAGED_KUBELET_FIELDS {
        let mut value = fields.first().and_then(|field| config.get(*field));
        for field in fields.iter().skip(1) {
            value = value.and_then(|found| found.get(field));
        }
        let path = fields
            .iter()
            .fold(at.clone(), |path, field| path.key(field));
        if value.is_some() {
            report.reject_key(
                &path,
                ValueError::new("is managed by the agent and cannot be set").with_hint(*hint),
            );
        }
    }
    for (field, value) in config {
        if let Err((entry, error)) = fields::check_field_case_and_type(
            kubelet_fields::KUBELET_FIELDS,
            "kubelet",
            field,
            value,
        ) {
            let at = at.key(field);
            let at = entry.map_or(at.clone(), |entry| at.key(&entry));
            report.reject_value(&at, error);
        } else if let Some(error) = kubelet_fields::unknown_kubelet_field_error(field) {
            report.reject_unless_stored_config(&at.key(field), error);
        }
    }
    sections::reject_unknown_fields(
        kubelet_fields::KUBELET_NESTED_FIELDS,
        "kubelet",
        config,
        at,
        |_| false,
        report,
    );
    let Some(version) = version else { return };
    known::validate_feature_gates(config, at, version, report);
    let too_new = |table: &'static [(u16, &[&str])]| {
        let fields = table
            .iter()
            .flat_map(|(since, fields)| fields.iter().map(|field| (*since, *field)));
        fields.filter(|(since, field)| {
            !version.is_at_least_minor(*since) && config.contains_key(*field)
        })
    };
    let error = |since: u16| {
        let message =
            format!("kubelet {version} does not support this field (added in v1.{since})");
        ValueError::new(message).with_hint("remove the field")
    };
    for (since, field) in too_new(KUBELET_FIELDS_BY_FIRST_MINOR) {
        report.reject_key(&at.key(field), error(since));
    }
    for (since, field) in too_new(NEW_CONFIG_KUBELET_FIELDS_BY_FIRST_MINOR) {
        report.reject_unless_stored_config(&at.key(field), error(since));
    }
}
